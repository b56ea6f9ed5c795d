"""Fits a table into a terminal's width without dropping any characters.

In a table that is too wide, long names of rows become headings above them, and text wraps between words. Columns
that still do not fit continue in panels below, which repeat the rows' names.

We do not use rich's tables, because they break names and numbers across lines and are a hundred times slower.
"""

import re
import textwrap
from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from itertools import zip_longest
from typing import NamedTuple

from actbench.errors import strip_control_chars

GAP = "  "  # between columns
INDENT = "  "  # of rows beneath a heading
# Cells up to these lengths are not wrapped. They fit "too few seeds", and a difference with its interval and unit.
SHORT_TEXT, SHORT_NUMBER = 13, 32
# Never broken across lines: "[−0.03, −0.01]", "(95% CI)", "< 0.001", "± 0.004" and "12.3 M".
UNBROKEN = re.compile(r"\[[^\[\]]{1,30}\]|\(95% CI\)|[<>±] \d|\d (?:%|M|B|[KMG]iB|[mµ]?s|min|h|d)(?!\w)")
NO_BREAK = "\N{NO-BREAK SPACE}"

Cells = Sequence[str]


def aligned(headers: Cells, rows: Iterable[Cells], width: int, numeric: Sequence[bool] = ()) -> Iterator[str]:
    """Yields the lines of a table for a terminal of this width. `numeric` columns are right-aligned."""
    clean = cache(lambda cell: strip_control_chars(" ".join(cell.split())))  # most cells of a long table repeat
    lines = [list(map(clean, cells)) for cells in (headers, *rows)]
    columns = list(map(_column, zip(*lines, strict=True), numeric or [False] * len(headers), strict=True))
    n_names = _count_names(columns)
    names, others = columns[:n_names], columns[n_names:]
    lifted = []
    while _needs_heading(names, others, width):
        lifted.append(names.pop(0).cells)
    headings = [", ".join(filter(None, cells)) for cells in zip(*lifted, strict=True)]
    room = width - len(INDENT) if headings else width
    panel = [*names, others[0]]
    for column in others[1:]:
        if _total([each.narrow for each in (*panel, column)]) > room:
            yield from (*_panel_lines(panel, headings, room), "")
            panel = list(names)
        panel.append(column)
    yield from _panel_lines(panel, headings, room)


def bullets(sentences: Iterable[str], width: int) -> Iterator[str]:
    """Yields the lines of a bulleted list, such as the notes beneath a table."""
    for sentence in sentences:
        yield from wrapped(f"- {strip_control_chars(' '.join(sentence.split()))}", width, INDENT)


def wrapped(text: str, width: int, indent: str = "") -> list[str]:
    """Breaks text between words; only a word longer than the line is split. Lines after the first are indented."""
    if len(text) <= width:
        return [text]
    lines = textwrap.wrap(_with_unbroken_numbers(text), width, subsequent_indent=indent, break_on_hyphens=False)
    return [line.replace(NO_BREAK, " ") for line in lines]


class _Column(NamedTuple):
    """A column's title and cells. Nothing wraps at the width `widest`, and only long cells do at `narrow`."""

    cells: Cells
    is_numeric: bool
    widest: int
    narrow: int


def _column(cells: Cells, is_numeric: bool) -> _Column:
    longest_word = max(len(word) for cell in set(cells) for word in _with_unbroken_numbers(cell).split(" "))
    unwrapped = min(max(map(len, cells[1:]), default=0), SHORT_NUMBER if is_numeric else SHORT_TEXT)
    return _Column(cells, is_numeric, max(map(len, cells)), max(longest_word, unwrapped))


def _count_names(columns: Sequence[_Column]) -> int:
    """Returns the number of leading columns that are needed to identify a row. Every panel repeats them."""
    for count in range(1, len(columns)):
        names = list(zip(*(column.cells[1:] for column in columns[:count]), strict=True))
        if columns[count].is_numeric or len(set(names)) == len(names):
            return count
    return len(columns) - 1


def _needs_heading(names: Sequence[_Column], others: Sequence[_Column], width: int) -> bool:
    """Whether the table is too wide, and its names take more than a quarter of the line."""
    widths = [name.widest for name in names]
    return _total(widths) > width // 4 and _total([*widths, *(other.narrow for other in others)]) > width


def _panel_lines(columns: Sequence[_Column], headings: Cells, room: int) -> Iterator[str]:
    """Lays out the columns in `room` characters. A heading is printed once above the rows that share it."""
    widths = _widths(columns, room)
    formats = [f"{{:{'>' if column.is_numeric else '<'}{size}}}" for column, size in zip(columns, widths, strict=True)]
    template = (INDENT if headings else "") + GAP.join(formats)
    wrap = cache(wrapped)
    for number, cells in enumerate(zip(*(column.cells for column in columns), strict=True)):
        if headings and (number == 0 or headings[number] != headings[number - 1]):
            yield from wrap(headings[number], room + len(INDENT))
        for parts in zip_longest(*map(wrap, cells, widths, strict=True), fillvalue=""):
            yield template.format(*parts).rstrip()
        if number == 0:
            yield template.format(*("─" * size for size in widths))


def _widths(columns: Sequence[_Column], room: int) -> list[int]:
    """Narrows the widest column, a character at a time, until the columns fit. Words are split as a last resort."""
    widths = [min(column.widest, max(1, room)) for column in columns]
    while _total(widths) > room and max(widths) > 1:
        index = max(range(len(widths)), key=lambda index: (widths[index] > columns[index].narrow, widths[index], index))
        widths[index] -= 1
    return widths


def _total(widths: Sequence[int]) -> int:
    return sum(widths) + len(GAP) * (len(widths) - 1)


def _with_unbroken_numbers(text: str) -> str:
    return UNBROKEN.sub(lambda match: match[0].replace(" ", NO_BREAK), text)
