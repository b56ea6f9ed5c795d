"""Recognises a table whose rows are the lines of one text, as those of WikiText on the hub, and joins them again.

Read as documents, each line would be followed by an end-of-text token, which doubles a published model's perplexity.
"""

import re
from collections.abc import Iterable, Iterator
from itertools import islice

JUDGED_ROWS = 1000
_HEADING = re.compile(r" ?= [^=\n]+ = ?")  # of an article of WikiText


def blank_line(rows: Iterable[str]) -> str | None:
    """Returns the line that an empty row stands for, if the rows are lines of one text; None if they are documents.

    They are lines if each is a single line with its line end, and some are blank or all are indented. Rows without line
    ends are lines only if they begin with a heading of WikiText. Reading stops at the first row that rules both out.
    """
    lines: list[str] = []
    has_blank_rows = has_heading = False
    for row in islice(rows, JUDGED_ROWS):
        if not row.strip():
            has_blank_rows = True
            continue
        if not lines:
            has_heading = bool(_HEADING.fullmatch(row))
        follows_a_line = not lines or has_heading or lines[-1].endswith("\n")  # a text's last line needs no end
        if "\n" in row[:-1] or not follows_a_line:
            return None
        lines.append(row)
    if len(lines) < 2:
        return None
    if all(line.startswith(" ") for line in lines):
        return " \n"  # WikiText's files indent their blank lines too
    return "\n" if has_blank_rows or has_heading else None


def as_lines(rows: Iterable[str], blank: str) -> Iterator[str]:
    """Yields each row with a line end."""
    for row in rows:
        yield row.removesuffix("\n") + "\n" if row else blank
