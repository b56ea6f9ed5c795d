"""Reads the rows of JSON, CSV, TSV, Parquet and Arrow files, also compressed ones."""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

from actbench.errors import BadInput, Problem, bad_file
from actbench.files import COMPRESSED, open_bytes, open_text, parse_json, unreadable

TEXT = (".txt", ".tokens", ".raw")  # the last two are how WikiText names its plain text
JSON = (".jsonl", ".ndjson", ".json")  # C4's and Dolma's JSON lines end in .json.gz
COLUMNS = (".parquet", ".arrow")
EXTENSIONS = (*TEXT, *JSON, ".csv", ".tsv", *COLUMNS)
LONG_SUFFIXES = (".gzip", ".zstd")  # such files are decompressed for their first bytes
MIN_QUOTED_ROWS = 3  # in a shorter table, every row may be a quotation by chance

T = TypeVar("T")
Fields = tuple[int, list[str]]  # a table's row: the number of its first line, and its fields


class Row(dict[str, Any]):
    """A row's values by column. `where` is its location in the file; `fault` reports a wrong number of columns."""

    def __init__(self, names: Sequence[str], values: Sequence[Any], where: str):
        super().__init__(zip(names, values, strict=False) if len(values) <= len(names) else ())
        self.where = where
        self.fault = "" if len(values) == len(names) else f"{len(values)} columns instead of {len(names)}"


def kind_of(path: Path) -> str:
    """Returns the file's extension if it is known, such as ".txt.gz", or else one inferred from its content.

    Raises BadInput for a file that cannot be read.
    """
    with suppress(OSError):  # which is reported when the file is opened
        if path.is_fifo():
            raise BadInput(Problem("is a pipe, which can be read only once", str(path), hint="save it as a file"))
    name = (path.stem if path.suffix.lower() in LONG_SUFFIXES else path.name).lower()
    compression = next((suffix for suffix in COMPRESSED if name.endswith(suffix)), "")
    for extension in EXTENSIONS:
        if name.endswith(extension + compression):
            return extension + compression
    with open_bytes(path) as file:
        for magic, kind in ((b"PAR1", ".parquet"), (b"ARROW1\0\0", ".arrow")):
            if file.peek(len(magic)).startswith(magic):
                return kind
    return ".jsonl" if begins_as_json(path) else ".txt"


def begins_as_json(path: Path) -> bool:
    """Returns whether a file begins as a JSON object, or a list of them, does."""
    return _begins_with(path, r'\s*(\[\s*)?\{\s*"')


def begins_as_strings(path: Path) -> bool:
    """Returns whether a file begins as a JSON list of strings does."""
    return _begins_with(path, r'\s*\[\s*"')


def _begins_with(path: Path, pattern: str) -> bool:
    with open_text(path) as file:
        return re.match(pattern, file.read(1000)) is not None


def read_rows(
    path: Path, *, only: str | None = None, names: Sequence[str] = (), doubled: bool = False
) -> Iterator[Row]:
    """Yields a file's rows. A file of unknown kind is read as TSV.

    `only` is the one column that the caller uses. `names` are the columns of a table without a header; other names are
    in lower case. For `doubled` see `_is_quoted`. Raises BadInput for a file that cannot be read, naming the line.
    """
    kind = kind_of(path)
    if kind.startswith(JSON):
        return _json_rows(path, only)
    if kind.startswith(COLUMNS):  # a .parquet.gz is compressed inside
        return _arrow_rows(path, only)
    return _table_rows(path, _fields(path, kind.startswith(".csv"), doubled), names)


def parse_rows(path: Path, parse: Callable[[Row], T], tolerance: float = 0, **options: Any) -> tuple[list[T], int]:
    """Parses every row, whose columns also have lower-case names. Returns the results and the number of bad rows.

    Raises BadInput like `read_rows`, and also, listing the rejected rows, if their fraction exceeds the tolerance.
    """
    parsed, problems = [], []
    for row in read_rows(path, **options):
        row.update({name.lower(): value for name, value in row.items() if name.lower() not in row})
        try:
            parsed.append(parse(row))
        except (ArithmeticError, AttributeError, LookupError, TypeError, ValueError) as error:
            message = (row.fault or f"no key {error}") if isinstance(error, KeyError) else str(error)
            problems.append(Problem(message, row.where))
    if len(problems) > tolerance * len(parsed):
        raise bad_file(problems, path)
    return parsed, len(problems)


def find_columns(row: Row, *choices: Sequence[str]) -> Sequence[str]:
    """Returns the first of the choices that the row has. Raises BadInput, naming the columns that are missing."""
    for names in choices:
        if all(name in row for name in names):
            return names
    if row.fault:
        raise ValueError(row.fault)
    missing = min(([name for name in names if name not in row] for names in choices), key=len)
    separated = "" if len(row) > 1 else "; columns are separated by tabs, in a .csv by commas"
    hint = f"there are: {', '.join(row)[:300]}{separated}"
    raise BadInput(Problem(f"no column {', '.join(missing)}", row.where, hint=hint))


_SURROGATE = re.compile(r"[\ud800-\udfff]")  # JSON can hold one, as of an emoji that was cut off


def text_of(values: Mapping[str, Any], name: str) -> str:
    """Returns a field as text, accepting numbers too. Raises ValueError for other types and invalid Unicode."""
    value = values[name]
    if isinstance(value, bool) or not isinstance(value, str | int | float):
        raise ValueError(f"no text under {name}")
    if isinstance(value, str) and (half := _SURROGATE.search(value)):
        raise ValueError(f"'{name}' is not valid Unicode: it has half a character, {half[0]!a}")
    return str(value)


def _json_rows(path: Path, only: str | None) -> Iterator[Row]:
    """Yields the objects of a JSON Lines file or a JSON array, or a single multi-line object.

    A file that is one array of strings has the single column `only`.
    """
    is_first = True
    with open_text(path) as file:
        for number, line in enumerate(file, start=1):
            text = line.removeprefix("\ufeff").strip()  # files joined by `cat` keep their byte-order marks
            if not text:
                continue
            if is_first and (text.endswith(("{", "[", ",", ":")) or (text[0] == "[" and text[-1] != "]")):
                text = f"{text}\n{file.read()}".rstrip()
            value, where = parse_json(text, path, number), f"{path}:{number}"
            if is_first and only and isinstance(value, list) and all(isinstance(item, str | None) for item in value):
                value = [{only: item} for item in value]
            if is_first and isinstance(value, dict) and value and all(map(_is_column, value.values())):
                hint = 'in pandas, save it with to_json(..., orient="records")'
                raise BadInput(Problem("holds columns, not an object for each row", where, hint=hint))
            is_first = False
            items = [(f"{path}: item {i}", item) for i, item in enumerate(value, 1)] if text[0] == "[" else ()
            for location, item in items or [(where, value)]:
                if not isinstance(item, dict):
                    raise BadInput(Problem('expected an object, as in {"text": "..."}', location))
                yield Row([*item], [*item.values()], location)
    if is_first:
        raise BadInput(Problem("the file is empty", str(path)))


def _is_column(value: Any) -> bool:
    return isinstance(value, dict) and all(map(str.isdecimal, value))


def _arrow_rows(path: Path, only: str | None) -> Iterator[Row]:
    import pyarrow

    number = 0
    try:
        with open_bytes(path):  # names a file of another kind
            pass
        for batch in _batches(path, only):
            for values in zip(*(column.to_pylist() for column in batch.columns), strict=True):
                number += 1
                yield Row(batch.schema.names, values, f"{path}: row {number}")
    except (pyarrow.ArrowException, UnicodeDecodeError) as error:
        raise BadInput(Problem(f"not a whole {path.suffix[1:]} file: {error}", str(path))) from None
    except OSError as error:
        raise unreadable(path, error) from None


def _batches(path: Path, only: str | None) -> Iterator[Any]:
    import pyarrow
    import pyarrow.parquet

    if kind_of(path) != ".arrow":
        with pyarrow.parquet.ParquetFile(path) as file:
            yield from file.iter_batches(1024, columns=[only] if only in file.schema_arrow.names else None)
        return
    with pyarrow.memory_map(str(path)) as source:
        try:
            yield from pyarrow.ipc.open_stream(source)  # the format that `datasets` caches in
        except pyarrow.ArrowInvalid:
            file = pyarrow.ipc.open_file(source)
            yield from map(file.get_batch, range(file.num_record_batches))


def _table_rows(path: Path, rows: Iterable[Fields], names: Sequence[str]) -> Iterator[Row]:
    """Names the fields of a CSV or TSV file by its header or, if it has none, by `names`."""
    header: list[str] = []
    for number, values in rows:
        if not header:
            header = [name.strip().lower() for name in values]
            if not names or names[-1] in header:
                continue
            header = [*[""] * (len(values) - len(names)), *names]  # a first column of numbers is pandas' index
            if values[-len(names) :] == [*map(str, range(len(names)))]:  # pandas' default column names
                continue
        yield Row(header, values, f"{path}:{number}")


def _fields(path: Path, is_csv: bool, doubled: bool) -> Iterator[Fields]:
    """Yields the rows that are not blank, without the quoting that pandas, R or a spreadsheet added to the whole file.

    In a published TSV file, quotes are literal and only a newline ends a line: GLUE's sentences contain quotes, and
    characters that a csv reader treats as line ends.
    """
    with open_text(path, "\n") as file:
        first_line = file.readline()
    has_newlines = first_line.endswith("\n")  # Excel for Mac ends lines with a carriage return alone
    lines = partial(_lines, path, "\n" if has_newlines and not is_csv else None)
    # Spreadsheets use another separator in decimal-comma locales.
    separator = max(",;\t", key=next(filter(str.strip, lines()), "").count) if is_csv else "\t"
    if declared := _SEPARATOR_LINE.fullmatch(first_line.splitlines()[0] if first_line else ""):
        separator = declared[1]
    text, is_quoted = lines(), separator != "\t" or _is_quoted(_split_quoted(lines(), separator), doubled)
    if any('\\"' in line for line in lines()):
        text, is_quoted = _without_escapes(path, lines, separator, is_quoted)
    rows = _split_quoted(text, separator) if is_quoted else enumerate((line.split(separator) for line in text), start=1)
    for number, fields in rows:
        if any("\n" in field and not _is_quoted_field(field.rstrip()) for field in fields):
            hint = 'put the field in quotes and double those inside it, as in """Hello"", he said"'
            raise BadInput(Problem("a quote opens a field but does not close it", f"{path}:{number}", hint=hint))
        if "".join(fields).strip():
            yield number, [*map(_unquoted, fields)] if is_quoted else fields


_SEPARATOR_LINE = re.compile(r'"?sep=([,;:|\t])"?[,;\t ]*', re.IGNORECASE)  # a first line that Excel obeys
_ESCAPE = re.compile(r'\\(["\\])')
_UNESCAPED = re.compile(r'"|\\[^\t\r]')  # a quote, or a backslash that escapes nothing, as in LaTeX
_OPEN_QUOTE = '"(?:[^"]|"")*+'  # only at the start of a field; elsewhere a quote is text, as in: a 5" disk
_is_quoted_field = re.compile(f'{_OPEN_QUOTE}"').fullmatch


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
    remainder = partial(lines, quote="", backslash="")
    if not is_quoted and not any(map(_UNESCAPED.search, remainder())):  # as pandas writes with QUOTE_NONE
        return lines(quote='"', backslash="\\"), False
    if (fault := _first_misquoted(_split_quoted(lines(), separator))) is None:
        return lines(), is_quoted
    if (fault_if_escaped := _first_misquoted(_split_quoted(lines(quote='""'), separator))) is None:
        if any("\\" in line for line in remainder()):  # R's write.table escapes quotes, but not backslashes
            return lines(quote='""'), True
        return lines(quote='""', backslash="\\"), True
    number, field = fault
    if is_quoted and number != fault_if_escaped[0] and re.match(r'".*\\"', field, re.DOTALL):
        message = "some quotes are escaped with a backslash, but not throughout the file"
        hint = 'save it with quotes doubled; in R: write.table(..., qmethod = "double")'
        raise BadInput(Problem(message, f"{path}:{number}", hint=hint))
    return lines(), is_quoted


def _split_quoted(lines: Iterable[str], separator: str) -> Iterator[Fields]:
    """Splits lines into rows in which a quoted field may hold separators and line ends. Fields keep their quotes."""
    between = re.escape(separator)
    split = re.compile(rf'(?:\A|{between})({_OPEN_QUOTE}"(?={between}|\Z)|[^{between}]*)').findall
    ends_in_quotes = re.compile(f'(?:(?:{_OPEN_QUOTE}"|(?!"))[^{between}]*+{between})*+{_OPEN_QUOTE}').fullmatch
    row: list[str] = []
    first = 1
    for line in lines:
        row.append(line)
        if not ends_in_quotes(line if len(row) == 1 else f'"{line}'):
            yield first, split("\n".join(row)) if '"' in line else line.split(separator)
            first, row = first + len(row), []
    if row:
        yield first, split("\n".join(row))


def _first_misquoted(rows: Iterable[Fields]) -> tuple[int, str] | None:
    """Returns the line and text of the first field that has quotes, but is not quoted as in a CSV file."""
    fields = ((number, field) for number, row in rows for field in row if '"' in field)
    return next(((number, field) for number, field in fields if not _is_quoted_field(field)), None)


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
            if not _is_quoted_field(field) or (doubled and '"' in inner and _unquoted(inner) == inner):
                return False
            if number == 0 and field is fields[0]:
                return True  # published files do not begin with a quote
            if inner and not re.search(r'["\t\r\n]', inner):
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
    return field[1:-1].replace('""', '"') if len(field) > 1 and field[0] == field[-1] == '"' else field
