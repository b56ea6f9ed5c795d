"""Reads the rows of JSON, CSV, TSV, Parquet and Arrow files, also compressed ones."""

import io
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import Any

from actbench.data.delimited import MAX_ROW, Fields, read_fields, read_lines, too_long
from actbench.errors import BadInput, Problem, bad_file
from actbench.files import COMPRESSED, open_text, parse_json, reject_lfs_pointer, unreadable

TEXT = (".txt", ".tokens", ".raw")  # WikiText uses the last two for plain text
JSON = (".jsonl", ".ndjson", ".json")  # C4's and Dolma's JSON lines end in .json.gz
COLUMNS = (".parquet", ".arrow")
EXTENSIONS = (*TEXT, *JSON, ".csv", ".tsv", *COLUMNS)
LONG_SUFFIXES = (".gzip", ".zstd")  # other names of .gz and .zst


class Row(dict[str, Any]):
    """A row's values by column name. `where` is its location in the file; `fault` reports a wrong number of columns.

    If two columns have the same name but different values, `repeated` holds the second value, and indexing the row by
    that name raises BadInput.
    """

    def __init__(self, names: Sequence[str], values: Sequence[Any], where: str):
        super().__init__()
        self.where = where
        self.fault = "" if len(values) == len(names) else f"{len(values)} columns instead of {len(names)}"
        self.repeated: dict[str, Any] = {}
        if len(values) > len(names):  # the values cannot be assigned to columns
            return
        for name, value in zip(names, values, strict=False):
            if self.get(name, "") == "":
                self[name] = value
            elif value not in ("", self.get(name)):
                self.repeated[name] = value

    def __getitem__(self, name: str) -> Any:
        if name in self.repeated:
            raise two_columns(name, self.where)
        return super().__getitem__(name)


def two_columns(name: str, where: str) -> BadInput:
    return BadInput(Problem(f"two columns mean {name}, and they disagree", where, hint="rename or delete one of them"))


def kind_of(path: Path) -> str:
    """Returns the file's extension, such as ".jsonl.gz", or ".txt" for an unknown one. Raises BadInput for a pipe."""
    with suppress(OSError):  # the error is reported later, when the file is opened
        if path.is_fifo():
            raise BadInput(Problem("is a pipe, which can be read only once", str(path), hint="save it as a file"))
    name = (path.stem if path.suffix.lower() in LONG_SUFFIXES else path.name).lower()
    compression = next((suffix for suffix in COMPRESSED if name.endswith(suffix)), "")
    for extension in EXTENSIONS:
        if name.endswith(extension + compression):
            return extension + compression
    return ".arrow" if name.endswith(".feather") else ".txt"


def begins_as_json(path: Path) -> bool:
    return _begins_with(path, r'\s*(\[\s*)?\{\s*"')


def begins_as_strings(path: Path) -> bool:
    return _begins_with(path, r'\s*\[\s*"')


def _begins_with(path: Path, pattern: str) -> bool:
    with open_text(path) as file:
        return re.match(pattern, file.read(1000)) is not None


def read_rows(
    path: Path, *, only: str | None = None, names: Sequence[str] = (), doubled: bool = False, titled: bool = False
) -> Iterator[Row]:
    """Yields a file's rows. A file of unknown kind is read as TSV.

    only: the name of the column to read, if the caller needs just one.
    names: the column names for a table without a header. Names read from a header are converted to lower case.
    doubled: the texts themselves contain doubled quote characters, as in the published QQP files.
    titled: the table has several columns, so a line with a single cell above the header is skipped as a title.

    Raises BadInput, with the line number, if the file cannot be read.
    """
    kind = kind_of(path)
    if kind.startswith(JSON):
        return json_rows(path, only)
    if kind.startswith(COLUMNS):  # a .parquet.gz is an ordinary Parquet file that uses gzip internally
        return _arrow_rows(path, only)
    rows = read_fields(path, is_csv=kind.startswith(".csv"), doubled=doubled, titled=titled)
    return _table_rows(path, rows, names)


class UnknownLabel(ValueError):
    """A row has a label that its task does not have."""


def parse_rows[T](path: Path, parse: Callable[[Row], T], tolerance: float = 0, **options: Any) -> tuple[list[T], int]:
    """Applies `parse` to every row, and returns the results and the number of rejected rows.

    `parse` can also index the columns by their lower-case names. Raises BadInput like `read_rows`. Also raises
    BadInput, listing the rejected rows, if their fraction exceeds `tolerance`.
    """
    parsed = []
    problems = []
    for row in read_rows(path, **options):
        row.update({name.lower(): value for name, value in row.items() if name.lower() not in row})
        try:
            parsed.append(parse(row))
        except UnknownLabel as error:
            problems.append(Problem(str(error), row.where, kind="unexpected columns"))
        except KeyError as error:
            problems.append(Problem(row.fault or f"no key {error}", row.where))
        except (ArithmeticError, AttributeError, LookupError, TypeError, ValueError) as error:
            problems.append(Problem(str(error), row.where))
    if len(problems) > tolerance * len(parsed):
        raise bad_file(problems, path)
    return parsed, len(problems)


def find_columns(row: Row, *choices: Sequence[str]) -> Sequence[str]:
    """Returns the first set of column names in `choices` that the row has. Raises BadInput naming missing columns."""
    missing_by_choice = []
    for names in choices:
        missing = [name for name in names if name not in row]
        if not missing:
            return names
        missing_by_choice.append(missing)
    if row.fault:
        raise ValueError(row.fault)
    missing = min(missing_by_choice, key=len)
    hint = f"there are: {', '.join(row)[:300]}"
    if len(row) <= 1:
        hint += "; columns are separated by tabs, in a .csv by commas"
    raise BadInput(Problem(f"no column {', '.join(missing)}", row.where, hint=hint, kind="unexpected columns"))


_SURROGATE = re.compile(r"[\ud800-\udfff]")  # JSON can hold a lone surrogate, such as half of a truncated emoji


def text_of(values: Mapping[str, Any], name: str) -> str:
    """Returns a field as text, accepting numbers too. Raises ValueError for other types and invalid Unicode."""
    value = values[name]
    if isinstance(value, bool) or not isinstance(value, str | int | float):
        raise ValueError(f"no text under {name}")
    if isinstance(value, str) and (half := _SURROGATE.search(value)):
        raise ValueError(f"'{name}' is not valid Unicode: it has half a character, {half[0]!a}")
    return str(value)


def json_rows(path: Path, only: str | None) -> Iterator[Row]:
    """Yields the objects of a JSON Lines file or a JSON array, or a single multi-line object.

    If the file is an array of strings, each string becomes a row with one column, whose name is given by `only`.
    """
    is_first = True
    lines = read_lines(path)
    for number, line in enumerate(lines, start=1):
        text = line.strip()
        if not text:
            continue
        where = f"{path}:{number}"
        if is_first and _is_incomplete_json(text):  # the file is one value over several lines
            text = _joined(line, lines, where)
        value = parse_json(text, path, number)
        if is_first and only and _is_list_of_texts(value):
            value = [{only: item} for item in value]
        if is_first and isinstance(value, dict) and value and all(map(_is_column, value.values())):
            hint = 'in pandas, save it with to_json(..., orient="records")'
            raise BadInput(Problem("holds columns, not an object for each row", where, hint=hint))
        is_first = False
        if isinstance(value, list) and value:
            for index, item in enumerate(value, start=1):
                yield _json_row(item, f"{path}: item {index}")
        else:
            yield _json_row(value, where)
    if is_first:
        raise BadInput(Problem("the file is empty", str(path)))


def _joined(first_line: str, lines: Iterable[str], where: str) -> str:
    text = io.StringIO()
    for line in chain([first_line], lines):
        text.write(line)
        if text.tell() > MAX_ROW:
            raise too_long("the JSON value", where)
    return text.getvalue().rstrip()


def _json_row(value: Any, where: str) -> Row:
    if not isinstance(value, dict):
        raise BadInput(Problem('expected an object, as in {"text": "..."}', where))
    return Row(list(value), list(value.values()), where)


def _is_incomplete_json(line: str) -> bool:
    is_open_list = line.startswith("[") and not line.endswith("]")
    return is_open_list or line.endswith(("{", "[", ",", ":"))


def _is_list_of_texts(value: Any) -> bool:
    return isinstance(value, list) and all(isinstance(item, str | None) for item in value)


def _is_column(value: Any) -> bool:
    return isinstance(value, dict) and all(map(str.isdecimal, value))


def _arrow_rows(path: Path, only: str | None) -> Iterator[Row]:
    import pyarrow

    number = 0
    try:
        with path.open("rb") as file:
            reject_lfs_pointer(file.read(100), path)
        for batch in _batches(path, only):
            columns = [column.to_pylist() for column in batch.columns]
            for values in zip(*columns, strict=True):
                number += 1
                yield Row(batch.schema.names, values, f"{path}: row {number}")
    except (pyarrow.ArrowException, UnicodeDecodeError) as error:
        raise BadInput(Problem(f"not a complete {path.suffix[1:]} file: {error}", str(path))) from None
    except OSError as error:
        raise unreadable(path, error) from None


def _batches(path: Path, only: str | None) -> Iterator[Any]:
    import pyarrow
    import pyarrow.parquet

    if kind_of(path) != ".arrow":
        with pyarrow.parquet.ParquetFile(path) as file:
            columns = [only] if only in file.schema_arrow.names else None
            yield from file.iter_batches(1024, columns=columns)
        return
    with pyarrow.memory_map(str(path)) as source:
        try:
            yield from pyarrow.ipc.open_stream(source)  # the format that `datasets` caches in
        except pyarrow.ArrowInvalid:
            file = pyarrow.ipc.open_file(source)
            yield from map(file.get_batch, range(file.num_record_batches))


def _table_rows(path: Path, rows: Iterable[Fields], names: Sequence[str]) -> Iterator[Row]:
    """Yields the rows of a CSV or TSV file, with column names from its header or, if it has none, from `names`."""
    header: list[str] = []
    headings: set[str] = set()  # the header's cells before normalisation
    for number, values in rows:
        is_first = not header
        is_repeated = len(headings) > 1 and set(values) == headings  # as in tables that were joined with `cat`
        if is_first or is_repeated:
            header = [name.strip().lower() for name in values]
            is_header = not names or names[-1] in header
            if is_header:
                headings = set(values)
                continue
            n_unnamed = len(values) - len(names)  # a first column of numbers is pandas' index
            header = [""] * n_unnamed + list(names)
            default_header = [str(column) for column in range(len(names))]  # pandas' names: 0, 1, 2
            if values[-len(names) :] == default_header:
                continue
        yield Row(header, values, f"{path}:{number}")
