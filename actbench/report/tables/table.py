"""Tables that are defined once and rendered for the terminal, HTML, Markdown, LaTeX, CSV and JSON."""

import csv
import io
import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypedDict

from actbench.errors import BadInput, Problem, strip_control_chars, unknown_name_hint
from actbench.files import csv_cell
from actbench.report.numbers import NOTHING, Bold, with_interval
from actbench.report.tables.latex import latex_table
from actbench.report.tables.layout import aligned, bullets, wrapped
from actbench.store.index import flat

Key = str | Callable[[Mapping[str, Any]], Any]


def value_at(row: Mapping[str, Any], key: Key) -> Any:
    """Returns the row's value at a dotted key, None if it has none; a callable key is applied to the row."""
    if callable(key):
        return key(row)
    value: Any = row
    for part in key.split("."):
        value = None if value is None else value.get(part)
    return value


@dataclass(frozen=True)
class Column:
    """A table column. `key` selects its value in a row and defaults to `title`, and `show` formats the value.

    A value of None is shown as a dash. `numeric` columns are right-aligned.
    """

    title: str
    numeric: bool
    key: Key
    show: Callable[[Any], str]

    def cell(self, row: Mapping[str, Any]) -> str:
        value = value_at(row, self.key or self.title)
        return NOTHING if value is None else self.show(value)


def text(title: str, key: Key = "", show: Callable[[Any], str] = str) -> Column:
    return Column(title, False, key, show)


def number(title: str, key: Key = "", show: Callable[[Any], str] = str) -> Column:
    return Column(title, True, key, show)


def estimate(title: str, key: Key, value: str, digits: int, sign: str = "", interval: str = "interval_95") -> Column:
    """A column of numbers with intervals. `key` selects a mapping, in which `value` and `interval` are their keys."""
    return number(title, key, lambda nested: with_interval(nested[value], nested[interval], digits, sign))


@dataclass(frozen=True)
class Row:
    """A row's formatted cells, its unrounded values, and the ids of the runs they come from."""

    cells: tuple[str, ...]
    values: dict[str, object]
    runs: tuple[str, ...]


class TableData(TypedDict):
    """A table as JSON data. The keys of a row depend on the table."""

    title: str
    rows: list[dict[str, Any]]
    notes: list[str]


@dataclass(frozen=True)
class Table:
    """A table with a title and notes. Cells and notes are plain text, which each output format escapes.

    `name` is the stem of the table's file names. If `detail` is true, the HTML page shows the table collapsed.
    """

    title: str
    columns: tuple[Column, ...]
    rows: tuple[Row, ...]
    notes: tuple[str, ...]
    name: str
    detail: bool
    exported: tuple[Row, ...] = ()  # the rows for CSV and JSON, if they differ from the displayed rows

    @classmethod
    def of(
        cls,
        name: str,
        title: str,
        columns: Sequence[Column],
        rows: Iterable[Mapping[str, Any]],
        notes: Iterable[str] = (),
        detail: bool = False,
    ) -> Table:
        """Makes a table from rows of JSON data, with run ids under `runs`. Keys that begin with _ are not exported."""
        formatted = []
        for row in rows:
            cells = tuple(column.cell(row) for column in columns)
            exported = {key: value for key, value in row.items() if key != "runs" and not key.startswith("_")}
            formatted.append(Row(cells, exported, tuple(row.get("runs", ()))))
        return cls(title, tuple(columns), tuple(formatted), tuple(notes), name, detail)

    def to_text(self, width: int = 120) -> str:
        """Returns the table as text for a terminal. Nothing is left out, however small `width` is."""
        numeric = [column.numeric for column in self.columns]
        lines = aligned([column.title for column in self.columns], (row.cells for row in self.rows), width, numeric)
        title, notes = wrapped(strip_control_chars(self.title), width), bullets(self.notes, width)
        return _paragraphs(title, lines, notes)

    def to_json(self) -> TableData:
        """JSON data: each row's unrounded values, with the runs they come from."""
        rows = [{**row.values, "runs": list(row.runs)} for row in self.exported or self.rows]
        return {"title": self.title, "rows": rows, "notes": list(self.notes)}

    def to_markdown(self) -> str:
        """The table as GitHub's Markdown, notes beneath it."""
        headers = [markdown(column.title) for column in self.columns]
        rules = ["---:" if column.numeric else "---" for column in self.columns]
        rows = [headers, rules, *(map(_markdown_cell, row.cells) for row in self.rows)]
        lines = [f"| {' | '.join(cells)} |" for cells in rows]
        return _paragraphs([f"**{markdown(self.title)}**"], lines, [f"- {markdown(note)}" for note in self.notes])

    def to_latex(self) -> str:
        """A floating table that fits a page. It needs the packages booktabs and graphicx."""
        lines = [[column.title for column in self.columns], *(row.cells for row in self.rows)]
        return latex_table(self.name, self.title, lines, [column.numeric for column in self.columns], self.notes)

    def to_csv(self) -> str:
        """The rows, unrounded. Nested values have dotted names, and a row's runs are in the last column."""
        rows = [{**dict(_flat(row.values)), "runs": " ".join(row.runs)} for row in self.exported or self.rows]
        keys = dict.fromkeys(key for row in rows for key in row if key != "runs")
        # A key can be None in some rows and nested in others. Only its nested keys then become columns.
        headers = [key for key in keys if not any(other.startswith(f"{key}.") for other in keys)]
        file = io.StringIO()
        writer = csv.writer(file, lineterminator="\n")
        writer.writerow(map(csv_cell, [*headers, "runs"]))
        for row in rows:
            writer.writerow(csv_cell(row.get(header)) for header in [*headers, "runs"])
        return file.getvalue()


def table_text(path: Path) -> Callable[[Table], str]:
    """Returns the function that renders a table in the format of the path's suffix. Raises BadInput if unknown."""
    writers = {".csv": Table.to_csv, ".md": Table.to_markdown, ".tex": Table.to_latex}
    if path.suffix in writers:
        return writers[path.suffix]
    hint = unknown_name_hint(path.suffix, list(writers))
    raise BadInput(Problem(f"cannot write a table as '{path.suffix}'", where=str(path), hint=hint))


def markdown(text: str) -> str:
    """Escapes text for Markdown and puts it on one line."""
    return re.sub(r"([\\`*_\[\]<>#|~&$])", r"\\\1", strip_control_chars(" ".join(text.split())))


def _markdown_cell(cell: str) -> str:
    return f"**{markdown(cell)}**" if isinstance(cell, Bold) else markdown(cell)


def _paragraphs(*paragraphs: Iterable[str]) -> str:
    return "\n\n".join(filter(None, map("\n".join, paragraphs))) + "\n"


def _flat(values: Mapping[str, object]) -> Iterator[tuple[str, Any]]:
    for name, value in flat(values):
        if "interval" in name.rpartition(".")[2]:
            low, high = value or (None, None)
            yield from ((f"{name}.low", low), (f"{name}.high", high))
        elif value != {}:
            yield name, json.dumps(value) if isinstance(value, list | tuple) else value
