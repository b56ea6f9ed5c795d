"""Facts and tables on a terminal, in files and as JSON."""

from __future__ import annotations

import json
import shutil
import sys
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from actbench.errors import say

if TYPE_CHECKING:
    from actbench.report.table import Table


def _writable(path: Path | None) -> Path | None:
    """Returns the path. Raises BadInput if its suffix is not a table format."""
    if path is not None:
        from actbench.report.table import table_text

        table_text(path)
    return path


TableOption = Annotated[
    Path | None,
    typer.Option(
        "--table", metavar="FILE", help="Write the table as a .csv, .md or .tex file too.", callback=_writable
    ),
]
TableOutputOption = Annotated[
    Path | None,
    typer.Option("-o", "--output", metavar="FILE", help="Write a .csv, .md or .tex file instead.", callback=_writable),
]


def print_json(data: Any) -> None:
    """Prints the one JSON object of a `--json` call on stdout."""
    print(json.dumps(data))


def beside(path: Path, name: str) -> Path:
    """FILE-name: where a second figure or table goes."""
    return path.with_name(f"{path.stem}-{name}{path.suffix}")


def write_table(table: Table, path: Path | None) -> None:
    """Writes the table in the format that the file's suffix names; does nothing without a file."""
    if path is None:
        return
    from actbench.report.table import table_text
    from actbench.store.atomic import write_text

    text = table_text(path)(table)
    path.parent.mkdir(parents=True, exist_ok=True)
    write_text(path, text)
    say(f"wrote {path}")


def print_tables(
    tables: Sequence[Table], figures: Sequence[Path], as_json: bool, more: Mapping[str, Any] | None = None
) -> None:
    """Reports which figures were written, and prints the tables, or everything as JSON."""
    for figure in figures:
        say(f"wrote {figure}")
    if as_json:
        print_json({"output": list(map(str, figures)), "tables": [table.to_json() for table in tables], **(more or {})})
    else:
        print("\n".join(table.to_text(terminal_width()) for table in tables), end="")


def terminal_width() -> int:
    """The terminal's width; unlimited on a pipe, so nothing is truncated or wrapped."""
    return shutil.get_terminal_size().columns if sys.stdout.isatty() else sys.maxsize


def print_facts(facts: Mapping[str, Any], title: str = "", *, as_json: bool = False) -> None:
    """Prints one name and value per line, or everything as JSON."""
    if as_json:
        print_json(facts)
        return
    if title:
        print(f"\n{title}")
    width = max(map(len, facts), default=0)
    for name, value in facts.items():
        print(f"{name.replace('_', ' '):<{width}}  {readable(name, value)}")


def print_rows(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
    """Prints a table of texts."""
    from actbench.report.table import aligned

    print("\n".join(aligned(columns, rows, terminal_width())))


def readable(name: str, value: Any) -> str:
    """Formats a value for display: bytes in MiB, counts with separators, others to four decimals or three digits.

    A custom activation is shown without its file's path.
    """
    if isinstance(value, str):
        return value.rpartition(":")[2] if name == "activation" else value
    if name.endswith("_bytes") and isinstance(value, int):
        return f"{value / 2**20:,.0f} MiB"
    if isinstance(value, bool) or value is None:
        return {True: "yes", False: "no", None: "-"}[value]
    if isinstance(value, int):
        return f"{value:,}"
    if isinstance(value, float) and 0 < abs(value) < 0.01:
        return f"{value:.3g}"
    if isinstance(value, float):
        return f"{value:,.4f}" if abs(value) < 1000 else f"{value:,.0f}"
    if isinstance(value, Mapping):
        return ", ".join(f"{key} {readable(str(key), inner)}" for key, inner in value.items())
    return str(value)
