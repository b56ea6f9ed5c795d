"""Reads the rows of JSON, CSV, TSV, Parquet and Arrow files, also compressed ones."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

from actbench.errors import BadInput, Problem, bad_file
from actbench.files import PACKED, open_bytes, open_text, parse_json, unreadable

TEXT = (".txt", ".tokens", ".raw")  # the last two are how WikiText names its plain text
JSON = (".jsonl", ".ndjson", ".json")  # C4's and Dolma's JSON lines end in .json.gz
COLUMNS = (".parquet", ".arrow")
ENDINGS = (*TEXT, *JSON, ".csv", ".tsv", *COLUMNS)

T = TypeVar("T")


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
    name = path.name.lower()
    packed = next((ending for ending in PACKED if name.endswith(ending)), "")
    if ending := next((ending for ending in ENDINGS if name.removesuffix(packed).endswith(ending)), ""):
        return ending + packed
    with open_bytes(path) as file:
        if file.peek(4).startswith(b"PAR1"):
            return ".parquet"
    with open_text(path) as text:
        return ".jsonl" if re.match(r'\s*(\[\s*)?\{\s*"', text.read(1000)) else ".txt"


def read_rows(
    path: Path, *, only: str | None = None, names: Sequence[str] = (), doubled: bool = False
) -> Iterator[Row]:
    """Yields a file's rows. A file of unknown kind is read as TSV.

    `only` is the one column that the caller uses. `names` are the columns of a table without a header; other names are
    in lower case. For `doubled` see `_is_quoted`. Raises BadInput for a file that cannot be read, naming the line.
    """
    kind = kind_of(path)
    if kind.startswith(JSON):
        return _json_rows(path)
    if kind in COLUMNS:
        return _arrow_rows(path, only)
    return _table_rows(path, names, "," if kind.startswith(".csv") else "\t", doubled)


def parse_rows(path: Path, parse: Callable[[Row], T], tolerance: float = 0, **options: Any) -> tuple[list[T], int]:
    """Parses every row; returns the results and how many rows `parse` refused.

    Raises BadInput like `read_rows`, and also, listing the rejected rows, if their fraction exceeds the tolerance.
    """
    parsed, problems = [], []
    for row in read_rows(path, **options):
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


def text_of(values: Mapping[str, Any], name: str) -> str:
    """Returns a field as text, accepting numbers too. Raises ValueError for any other type."""
    value = values[name]
    if isinstance(value, bool) or not isinstance(value, str | int | float):
        raise ValueError(f"no text under {name}")
    return str(value)


def _json_rows(path: Path) -> Iterator[Row]:
    """Yields the objects of a JSON Lines file or a JSON array, or a single multi-line object."""
    is_first = True
    with open_text(path) as file:
        for number, line in enumerate(file, start=1):
            text = line.removeprefix("\ufeff").strip()  # files joined by `cat` keep their byte-order marks
            if not text:
                continue
            if is_first and (text.endswith(("{", "[", ",")) or (text[0] == "[" and text[-1] != "]")):
                text = f"{text}\n{file.read()}".rstrip()
            is_first, value, where = False, parse_json(text, path, number), f"{path}:{number}"
            items = [(f"{path}: item {i}", item) for i, item in enumerate(value, 1)] if text[0] == "[" else ()
            for place, item in items or [(where, value)]:
                if not isinstance(item, dict):
                    raise BadInput(Problem('expected an object, as in {"text": "..."}', place))
                yield Row([*item], [*item.values()], place)
    if is_first:
        raise BadInput(Problem("the file is empty", str(path)))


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

    if path.suffix.lower() != ".arrow":
        with pyarrow.parquet.ParquetFile(path) as file:
            yield from file.iter_batches(1024, columns=[only] if only in file.schema_arrow.names else None)
        return
    with pyarrow.memory_map(str(path)) as source:
        try:
            yield from pyarrow.ipc.open_stream(source)  # the format that `datasets` caches in
        except pyarrow.ArrowInvalid:
            file = pyarrow.ipc.open_file(source)
            yield from map(file.get_batch, range(file.num_record_batches))


def _table_rows(path: Path, names: Sequence[str], separator: str, doubled: bool) -> Iterator[Row]:
    """Yields the rows of a CSV or TSV file.

    In a published TSV file, quotes are literal and only a newline ends a line: GLUE's sentences contain quotes, and
    characters that a csv reader treats as line ends. Quoting added by pandas or a spreadsheet is removed.
    """
    with open_text(path, "\n") as file:
        has_newlines = file.readline().endswith("\n")  # Excel for Mac ends lines with a carriage return alone
    lines = partial(_lines, path, "\n" if separator == "\t" and has_newlines else None)
    if separator == ",":
        first = next((line for _, line in lines() if line.strip()), "")
        separator = max(",;\t", key=first.count)  # spreadsheets use another separator in decimal-comma locales
    split = re.compile(rf'(?:\A|{separator})("(?:[^"]|"")*+"(?={separator}|\Z)|[^{separator}]*)').findall
    is_quoted = separator != "\t" or _is_quoted(_joined(lines(), separator), split, doubled)
    is_escaped = not is_quoted and _is_escaped(lines())
    header: list[str] = []
    for number, line in _joined(lines(), separator) if is_quoted else lines():
        if not line.replace(separator, "").strip():
            continue
        if is_escaped:
            line = re.sub(r'\\(["\\])', r"\1", line)
        values = [_unquoted(text) for text in split(line)] if is_quoted else line.split(separator)
        if not header:
            header = [name.strip().lower() for name in values]
            if not names or names[-1] in header:
                continue
            header = [*[""] * (len(values) - len(names)), *names]  # a first column of numbers is pandas' index
            if values[-len(names) :] == [*map(str, range(len(names)))]:  # pandas' default column names
                continue
        yield Row(header, values, f"{path}:{number}")


def _lines(path: Path, newline: str | None) -> Iterator[tuple[int, str]]:
    """Yields the number and text of each line; `newline` as in `open`."""
    with open_text(path, newline) as file:
        yield from ((number, line.rstrip("\r\n")) for number, line in enumerate(file, start=1))


def _joined(lines: Iterable[tuple[int, str]], separator: str) -> Iterator[tuple[int, str]]:
    """Joins lines that a quoted field spans, and yields each row with the number of its first line."""
    opened = '"(?:[^"]|"")*+'  # only at the start of a field; elsewhere a quote is text, as in: a 5" disk
    field = f'(?:{opened}"|(?!"))[^{separator}]*+'
    ends_in_quotes = re.compile(f"(?:{field}{separator})*+{opened}").fullmatch
    parts: list[str] = []
    first = 0
    for number, line in lines:
        first = first if parts else number
        parts.append(line)
        if not ends_in_quotes(line if number == first else f'"{line}'):
            yield first, "\n".join(parts)
            parts = []
    if parts:
        yield first, "\n".join(parts)


def _is_quoted(lines: Iterable[tuple[int, str]], split: Callable[[str], list[str]], doubled: bool) -> bool:
    """Returns whether a TSV file's quotes are CSV-style quoting, either of all fields or of those that need it.

    Fields with quotes or line ends need it; spreadsheets also quote fields with a comma. `doubled` is for a published
    file whose fields already have doubled quotes, so that a re-exported copy is quoted twice.
    """
    texts = (text for _, line in lines for text in (split(line) if '"' in line else [line]))
    has_quotes = has_bare_comma = has_quoted_comma = False
    for number, text in enumerate(texts):
        if '"' not in text:
            has_bare_comma = has_bare_comma or "," in text
            continue
        inner = _unquoted(text)
        if text != '"' + inner.replace('"', '""') + '"' or (doubled and '"' in inner and _unquoted(inner) == inner):
            return False
        if number == 0:
            return True  # published files do not begin with a quote
        if inner and not re.search(r'["\t\r\n]', inner):
            if "," not in inner:
                return False
            has_quoted_comma = True
        has_quotes = True
    return has_quotes and not (has_bare_comma and has_quoted_comma)


def _is_escaped(lines: Iterable[tuple[int, str]]) -> bool:
    """Returns whether a file has quotes and a backslash before each, as pandas writes them with QUOTE_NONE."""
    escaped = (line.count('"') == line.count('\\"') for _, line in lines if '"' in line)
    return next(escaped, False) and all(escaped)


def _unquoted(column: str) -> str:
    return column[1:-1].replace('""', '"') if len(column) > 1 and column[0] == column[-1] == '"' else column
