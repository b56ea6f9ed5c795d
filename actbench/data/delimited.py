"""Splits a CSV or TSV file into rows of fields, and works out from the whole file how it is quoted.

Python's csv module must be told the dialect. These files come from pandas, R, spreadsheets and published data sets, and
each of these treats quotes and backslashes in its own way.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path

from actbench.errors import BadInput, Problem
from actbench.files import MAX_ROW, open_text, too_long

MIN_QUOTED_ROWS = 3  # in a shorter table, every row may be a quotation by chance

Fields = tuple[int, list[str]]  # a table's row: the number of its first line, and its fields

_SEPARATOR_LINE = re.compile(r'"?sep=([,;:|\t])"?[,;\t ]*', re.IGNORECASE)  # a first line that Excel obeys
_ESCAPE = re.compile(r'\\(["\\])')
_UNESCAPED = re.compile(r'"|\\[^\t\r]')  # a quote, or a backslash that escapes nothing, as in LaTeX
_OPEN_QUOTE = '"(?:[^"]|"")*+'  # only at the start of a field; elsewhere a quote is text, as in: a 5" disk
_is_quoted_field = re.compile(f'{_OPEN_QUOTE}"').fullmatch


def read_fields(path: Path, *, is_csv: bool, doubled: bool) -> Iterator[Fields]:
    """Yields the rows that are not blank, without the quoting that pandas, R or a spreadsheet added to the whole file.

    In a published TSV file, quotes are literal and only a newline ends a line: GLUE's sentences contain quotes, and
    characters that a csv reader treats as line ends. For `doubled` see `_is_quoted`.
    """
    with open_text(path, "\n") as file:
        first_line = file.readline()
    has_newlines = first_line.endswith("\n")  # Excel for Mac ends lines with a carriage return alone
    line_end = "\n" if has_newlines and not is_csv else None  # None: any
    lines = partial(_lines, path, line_end)  # each call reads the file anew

    separator = _declared_separator(first_line)
    if separator is None:
        separator = _commonest_separator(lines()) if is_csv else "\t"
    is_quoted = separator != "\t" or _is_quoted(_split_quoted(lines(), separator), doubled)
    text = lines()
    if any('\\"' in line for line in lines()):
        text, is_quoted = _without_escapes(path, lines, separator, is_quoted)

    split = _split_quoted if is_quoted else _split_plain
    for number, fields in split(text, separator):
        if any("\n" in field and not _is_quoted_field(field.rstrip()) for field in fields):
            hint = 'put the field in quotes and double those inside it, as in """Hello"", he said"'
            if sum(map(len, fields)) + len(fields) >= MAX_ROW:
                raise too_long("the row, in which a quote may lack its partner,", f"{path}:{number}")
            raise BadInput(Problem("a quote opens a field but does not close it", f"{path}:{number}", hint=hint))
        if not "".join(fields).strip():
            continue
        if is_quoted:
            fields = [_unquoted(field) for field in fields]
        yield number, fields


def _declared_separator(first_line: str) -> str | None:
    if not first_line:
        return None
    match = _SEPARATOR_LINE.fullmatch(first_line.splitlines()[0])
    return match[1] if match else None


def _commonest_separator(lines: Iterable[str]) -> str:
    """Looks at the first line that is not blank. Where decimals have a comma, spreadsheets use another separator."""
    header = next(filter(str.strip, lines), "")
    return max(",;\t", key=header.count)


def _lines(path: Path, newline: str | None, quote: str = r"\"", backslash: str = r"\\") -> Iterator[str]:
    """Yields the lines, with `quote` in place of each escaped quote and `backslash` of each escaped backslash.

    A line that declares the separator is yielded as a blank one.
    """
    with open_text(path, newline) as file:
        for number, line in enumerate(file):
            text = line.rstrip("\r\n")
            if number == 0 and _SEPARATOR_LINE.fullmatch(text):
                text = ""
            yield _ESCAPE.sub(lambda match: quote if match[1] == '"' else backslash, text)


def _without_escapes(
    path: Path, lines: Callable[..., Iterator[str]], separator: str, is_quoted: bool
) -> tuple[Iterator[str], bool]:
    """Returns the lines of a file that has a backslash before a quote, and whether their fields are quoted.

    Such backslashes are escapes only if the whole file agrees; LaTeX and Windows paths keep theirs.
    Raises BadInput for a quoted file that is invalid both with escapes and without.
    """
    escapes_removed = partial(lines, quote="", backslash="")
    if not is_quoted and not any(map(_UNESCAPED.search, escapes_removed())):  # as pandas writes with QUOTE_NONE
        return lines(quote='"', backslash="\\"), False
    fault = _first_misquoted(_split_quoted(lines(), separator))
    if fault is None:  # the file is valid if the backslashes are text
        return lines(), is_quoted
    fault_if_escaped = _first_misquoted(_split_quoted(lines(quote='""'), separator))
    if fault_if_escaped is None:
        if any("\\" in line for line in escapes_removed()):  # R's write.table escapes quotes, but not backslashes
            return lines(quote='""'), True
        return lines(quote='""', backslash="\\"), True
    number, field = fault
    if is_quoted and number != fault_if_escaped[0] and re.match(r'".*\\"', field, re.DOTALL):
        message = "some quotes are escaped with a backslash, but not throughout the file"
        hint = 'save it with quotes doubled; in R: write.table(..., qmethod = "double")'
        raise BadInput(Problem(message, f"{path}:{number}", hint=hint))
    return lines(), is_quoted


def _split_plain(lines: Iterable[str], separator: str) -> Iterator[Fields]:
    for number, line in enumerate(lines, start=1):
        yield number, line.split(separator)


def _split_quoted(lines: Iterable[str], separator: str) -> Iterator[Fields]:
    """Splits lines into rows in which a quoted field may hold separators and line ends. Fields keep their quotes."""
    between = re.escape(separator)
    quoted_field = rf'{_OPEN_QUOTE}"(?={between}|\Z)'
    plain_field = f"[^{between}]*"
    split = re.compile(rf"(?:\A|{between})({quoted_field}|{plain_field})").findall
    finished_field = f'(?:{_OPEN_QUOTE}"|(?!"))[^{between}]*+{between}'
    ends_in_quotes = re.compile(f"(?:{finished_field})*+{_OPEN_QUOTE}").fullmatch

    row: list[str] = []  # its lines so far
    number = 1  # of its first line
    length = 0
    for line in lines:
        begins_in_quotes = bool(row)
        row.append(line)
        length = (length if begins_in_quotes else 0) + len(line) + 1
        if ends_in_quotes(f'"{line}' if begins_in_quotes else line):
            if length > MAX_ROW:  # the quote counts as never closed, rather than the rest of the file being held
                break
            continue
        if '"' in line:
            yield number, split("\n".join(row))
        else:
            yield number, line.split(separator)
        number += len(row)
        row = []
    if row:
        yield number, split("\n".join(row))


def _first_misquoted(rows: Iterable[Fields]) -> tuple[int, str] | None:
    """Returns the line and text of the first field that has quotes, but is not quoted as in a CSV file."""
    for number, fields in rows:
        for field in fields:
            if '"' in field and not _is_quoted_field(field):
                return number, field
    return None


def _is_quoted(rows: Iterable[Fields], doubled: bool) -> bool:
    """Returns whether a TSV file's quotes are CSV-style quoting, either of all texts or of those that need it.

    Fields with quotes or line ends need it; spreadsheets also quote fields with a comma. `doubled` is for a published
    file whose fields already have doubled quotes, so that a re-exported copy is quoted twice.
    """
    has_bare_comma = has_quoted_comma = has_needless_quotes = has_unquoted_row = False
    quoted_rows = 0
    for number, fields in enumerate(fields for _, fields in rows if fields != [""]):
        quoted = [field for field in fields if '"' in field]
        for field in quoted:
            inner = _unquoted(field)
            is_quoted_only_once = doubled and '"' in inner and _unquoted(inner) == inner  # as it is published
            if not _is_quoted_field(field) or is_quoted_only_once:
                return False
            if number == 0 and field is fields[0]:
                return True  # published files do not begin with a quote
            needs_quotes = not inner or re.search(r'["\t\r\n]', inner)
            if not needs_quotes:
                has_quoted_comma |= "," in inner
                has_needless_quotes |= "," not in inner
        quoted_rows += bool(quoted)
        has_bare_comma |= any("," in field for field in fields if '"' not in field)
        has_unquoted_row |= number > 0 and not quoted and any(fields)  # a header may be plain
        if has_needless_quotes and has_unquoted_row:
            return False
    if quoted_rows >= MIN_QUOTED_ROWS and not has_unquoted_row:
        return True
    return quoted_rows > 0 and not has_needless_quotes and not (has_bare_comma and has_quoted_comma)


def _unquoted(field: str) -> str:
    if len(field) > 1 and field[0] == field[-1] == '"':
        return field[1:-1].replace('""', '"')
    return field
