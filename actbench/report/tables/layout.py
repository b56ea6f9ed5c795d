"""Fits a table into a terminal's width without dropping any characters.

A table that is too wide is narrowed in three steps. First, long leading columns, which identify a row, become a heading
above the rows that share them. Next, cells wrap between words: first in text columns, then in numeric ones. Finally,
columns that still do not fit move to further panels below.

We do not use rich's tables, because they break names and numbers across lines and are a hundred times slower.
"""

import re
import textwrap
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cache, cached_property
from itertools import zip_longest
from typing import NamedTuple

from actbench.errors import strip_control_chars

GAP = "  "  # between columns
INDENT = "  "  # of rows beneath a heading
# A text column shrinks below this many characters only after the numeric columns have wrapped. It fits "too few seeds".
NARROW = 13
# Never broken across lines: "[−0.03, −0.01]", "(95% CI)", "< 0.001", "± 0.004" and "12.3 M".
UNBROKEN = re.compile(r"\[[^\[\]]{1,30}\]|\(95% CI\)|[<>±] \d|\d (?:%|M|B|[KMG]iB|[mµ]?s|min|h|d)(?!\w)")
NO_BREAK = "\N{NO-BREAK SPACE}"

Cells = Sequence[str]


class Row(NamedTuple):
    """A row's lines of cells, and the lines of its heading. Adjacent rows may have the same heading."""

    heading: list[str]
    lines: list[Cells]


@dataclass(frozen=True)
class Panel:
    """Some of a table's columns, side by side. `head` is the row of their titles."""

    widths: list[int]
    numeric: list[bool]
    head: Row
    rows: list[Row]

    @property
    def indent(self) -> str:
        """The indentation of the rows, which is empty unless they have headings."""
        return INDENT if self.head.heading else ""


def headed_once(rows: Iterable[Row]) -> Iterator[Row]:
    """Yields the rows, and omits a row's heading if it repeats the heading of the previous row."""
    above: list[str] = []
    for row in rows:
        yield Row([], row.lines) if row.heading == above else row
        above = row.heading


def panels(headers: Cells, rows: Iterable[Cells], width: int, numeric: Sequence[bool] = ()) -> list[Panel]:
    """Returns the table in one or more panels, in which no line has more than `width` characters."""
    clean = cache(lambda cell: strip_control_chars(" ".join(cell.split())))  # most cells of a long table repeat
    lines = [list(map(clean, cells)) for cells in (headers, *rows)]
    numeric = list(numeric) or [False] * len(headers)
    columns = []
    for (title, *cells), is_numeric in zip(zip(*lines, strict=True), numeric, strict=True):
        columns.append(_Column(title, cells, is_numeric, width))
    n_names = _count_names(columns)
    n_lifted = _count_lifted(columns[:n_names], columns[n_names:], width)
    lifted, names, others = columns[:n_lifted], columns[n_lifted:n_names], columns[n_names:]
    room = width - len(INDENT) if lifted else width
    return [_panel(lifted, group, room, width) for group in _side_by_side(names, others, room)]


def aligned(headers: Cells, rows: Iterable[Cells], width: int, numeric: Sequence[bool] = ()) -> Iterator[str]:
    """Yields the lines of a table for a terminal of this width. `numeric` columns are right-aligned."""
    for number, panel in enumerate(panels(headers, rows, width, numeric)):
        if number:
            yield ""
        formats = []
        for size, is_numeric in zip(panel.widths, panel.numeric, strict=True):
            formats.append(f"{{:>{size}}}" if is_numeric else f"{{:<{size}}}")
        template = panel.indent + GAP.join(formats)
        rule = Row([], [["─" * size for size in panel.widths]])
        for row in (panel.head, rule, *headed_once(panel.rows)):
            yield from row.heading
            for cells in row.lines:
                yield template.format(*cells).rstrip()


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


@dataclass(frozen=True)
class _Column:
    title: str
    cells: list[str]
    numeric: bool
    table_width: int

    @cached_property
    def widest(self) -> int:
        """The width at which nothing wraps."""
        return max(map(len, [self.title, *self.cells]))

    @cached_property
    def narrow(self) -> int:
        """The smallest comfortable width: the title and text cells may wrap, but numbers do not."""
        longest = max(map(len, self.cells), default=0)
        return max(self.narrowest, longest if self.numeric else min(longest, NARROW))

    @property
    def tight(self) -> int:
        """Like `narrow`, but a number's confidence interval may also wrap onto its own line."""
        return self.narrowest if self.numeric else self.narrow

    @cached_property
    def narrowest(self) -> int:
        """The width of the longest word. A word wider than the table must be split, and counts as half a line."""
        lengths: set[int] = set()
        for text in {self.title, *self.cells}:
            lengths.update(map(len, _with_unbroken_numbers(text).split(" ")))
        room = self.table_width - len(INDENT)
        return max(length if length <= room else max(1, room // 2 - len(GAP)) for length in lengths)


def _count_names(columns: Sequence[_Column]) -> int:
    """Returns the number of leading columns that are needed to identify a row. Every panel repeats them."""
    for count in range(1, len(columns)):
        names = list(zip(*(column.cells for column in columns[:count]), strict=True))
        if columns[count].numeric or len(set(names)) == len(names):
            return count
    return len(columns) - 1


def _count_lifted(names: Sequence[_Column], others: Sequence[_Column], width: int) -> int:
    """Returns how many of the `names` columns move into a heading above the rows.

    None move if the table fits. Otherwise, columns move from the left until it fits, or the rest are narrow.
    """
    widths = [column.widest for column in names]
    if _total([*widths, *(column.narrow for column in others)]) <= width:
        return 0
    is_all_text = not any(column.numeric for column in others)
    if is_all_text and _total([column.narrow for column in (*names, *others)]) <= width:
        return 0  # the names wrap like the other text columns
    longest_word = max(column.narrowest for column in others)
    room = min(width // 4, width - len(INDENT + GAP) - longest_word)
    for count in range(len(names)):
        fits = len(INDENT) + _total([*widths[count:], *(column.narrow for column in others)]) <= width
        if fits or _total(widths[count:]) <= room:
            return count
    return len(names)


def _side_by_side(names: list[_Column], others: list[_Column], room: int) -> list[list[_Column]]:
    """Fills panels with the `others` from left to right. Each panel begins with the `names`."""
    if _total([column.tight for column in (*names, *others)]) <= room:
        return [[*names, *others]]
    groups = [[*names, others[0]]]
    for column in others[1:]:
        if _total([each.narrow for each in (*groups[-1], column)]) > room:
            groups.append(list(names))
        groups[-1].append(column)
    return groups


def _panel(lifted: Sequence[_Column], columns: Sequence[_Column], room: int, width: int) -> Panel:
    """Lays out `columns` in `room` characters. The `lifted` columns form headings of up to `width` characters."""
    widths = _widths(columns, room)
    wrap = cache(wrapped)
    rows = []
    for cells in zip(*([column.title, *column.cells] for column in (*lifted, *columns)), strict=True):
        names = ", ".join(filter(None, cells[: len(lifted)]))
        heading = wrap(names, width) if lifted else []
        lines: list[Cells] = list(zip_longest(*map(wrap, cells[len(lifted) :], widths, strict=True), fillvalue=""))
        rows.append(Row(heading, list(filter(any, lines)) if lifted else lines))
    return Panel(widths, [column.numeric for column in columns], rows[0], rows[1:])


def _widths(columns: Sequence[_Column], room: int) -> list[int]:
    """Narrows the widest column, a character at a time, until the columns fit."""
    widths = [min(column.widest, max(1, room)) for column in columns]
    for floors in zip(*((column.narrow, column.tight, column.narrowest) for column in columns), strict=True):
        while _total(widths) > room:
            shrinkable = [index for index, floor in enumerate(floors) if widths[index] > floor]
            if not shrinkable:
                break
            widths[max(shrinkable, key=lambda index: (widths[index], index))] -= 1
    return widths


def _total(widths: Sequence[int]) -> int:
    return sum(widths) + len(GAP) * (len(widths) - 1)


def _with_unbroken_numbers(text: str) -> str:
    return UNBROKEN.sub(lambda match: match[0].replace(" ", NO_BREAK), text)
