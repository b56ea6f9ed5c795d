"""Reads the rows of a CSV or TSV file with Python's csv module, after choosing its separator and quoting."""

import csv
import re
from collections.abc import Iterator
from itertools import islice
from pathlib import Path

from actbench.errors import BadInput, Problem
from actbench.files import open_text

MAX_ROW = 100_000_000  # characters in a table row or a line of JSON; limited because a row is held in memory
MAX_TITLE_LINES = 20

Fields = tuple[int, list[str]]  # a table's row: the number of its first line, and its fields

_QUOTE_INSIDE_FIELD = re.compile(r'[^\t"]"+[^\t\n"]')


def read_lines(path: Path) -> Iterator[str]:
    """Yields a file's lines. Raises BadInput for a line over MAX_ROW characters, without reading the whole line."""
    with open_text(path) as file:
        for number, line in enumerate(iter(lambda: file.readline(MAX_ROW + 1), ""), start=1):
            if len(line) > MAX_ROW:
                raise too_long("the line", f"{path}:{number}")
            yield line.removeprefix("\ufeff")  # files joined by `cat` keep their byte-order marks


def too_long(what: str, where: str) -> BadInput:
    hint = "put each document on its own line (for a JSON list: jq -c '.[]'), or save the corpus as .txt"
    return BadInput(Problem(f"{what} has more than {MAX_ROW:,} characters, the limit for one row", where, hint=hint))


def read_fields(path: Path, *, is_csv: bool, doubled: bool, titled: bool) -> Iterator[Fields]:
    """Yields the rows that are not blank, from the header on. Raises BadInput for invalid quoting.

    `doubled` and `titled` are as in `file_formats.read_rows`.
    """
    csv.field_size_limit(MAX_ROW)  # the default, 131,072 characters, is too small for many documents
    n_skipped, separator = _find_header(path, ",;\t|" if is_csv else "\t", titled)
    is_quoted = is_csv or _is_quoted_tsv(path, doubled)
    reader = csv.reader(
        islice(read_lines(path), n_skipped, None),
        delimiter=separator,
        quoting=csv.QUOTE_MINIMAL if is_quoted else csv.QUOTE_NONE,
        strict=True,
    )
    number = n_skipped + 1
    try:
        for fields in reader:
            if "".join(fields).strip():
                yield number, fields
            number = n_skipped + reader.line_num + 1
    except csv.Error as error:
        hint = 'put the field in quotes and double those inside it, as in """Hello"", he said"'
        raise BadInput(Problem(f"invalid quoting: {error}", f"{path}:{number}", hint=hint)) from None


def _find_header(path: Path, separators: str, titled: bool) -> tuple[int, str]:
    """Returns the number of lines above the header, and the header's most frequent separator."""
    min_fields = 2 if titled else 1
    for number, line in enumerate(islice(read_lines(path), MAX_TITLE_LINES)):
        separator = max(separators, key=line.count)
        fields = [field for field in next(csv.reader([line], delimiter=separator)) if field.strip()]
        if len(fields) >= min_fields and not fields[0].startswith("sep="):  # Excel's separator declaration
            return number, separator
    return 0, separators[0]


def _is_quoted_tsv(path: Path, doubled: bool) -> bool:
    """Whether a TSV file uses CSV quoting, like the output of pandas and spreadsheets. GLUE's files do not.

    CSV quoting doubles every quote character inside a field, so an undoubled one shows that the file does not use it.
    A file that begins with a quote character is assumed to use CSV quoting, because no published dataset begins so.
    """
    escaped_quote = '""""' if doubled else '""'
    for number, line in enumerate(read_lines(path)):
        if number == 0 and line.startswith('"'):
            return True
        if '"' in line and _QUOTE_INSIDE_FIELD.search(line.replace(escaped_quote, "")):
            return False
        if doubled and line.count('"') % 2:  # the published QQP has a few broken rows
            return False
    return True
