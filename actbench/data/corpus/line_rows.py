"""Detects a table whose rows are consecutive lines of one text, like WikiText on the hub, and rejoins the lines.

If each row were a document, every line would be followed by an end-of-text token, which doubles the perplexity of a
published model.
"""

import re
from collections.abc import Iterable, Iterator
from itertools import islice

INSPECTED_ROWS = 1000
_HEADING = re.compile(r" ?= [^=\n]+ = ?")  # of an article of WikiText


def blank_line(rows: Iterable[str]) -> str | None:
    """Returns the line that an empty row stands for, if the rows are lines of one text; None if they are documents.

    Rows count as lines if each is a single line that ends in a newline, and either some are blank or all are indented.
    Rows without newlines count as lines only if the first is a WikiText heading. Reading stops at the first row that
    rules out both cases.
    """
    lines: list[str] = []
    has_blank_rows = has_heading = False
    for row in islice(rows, INSPECTED_ROWS):
        if not row.strip():
            has_blank_rows = True
            continue
        if not lines:
            has_heading = bool(_HEADING.fullmatch(row))
        follows_a_line = not lines or has_heading or lines[-1].endswith("\n")  # the last line needs no newline
        if "\n" in row[:-1] or not follows_a_line:
            return None
        lines.append(row)
    if len(lines) < 2:
        return None
    if all(line.startswith(" ") for line in lines):
        return " \n"  # WikiText's files indent their blank lines too
    return "\n" if has_blank_rows or has_heading else None


def as_lines(rows: Iterable[str], blank: str) -> Iterator[str]:
    for row in rows:
        yield row.removesuffix("\n") + "\n" if row else blank
