"""Prints named values ("facts") and tables to a terminal, to files and as JSON, safely for any encoding."""

from __future__ import annotations

import codecs
import contextlib
import io
import json
import shutil
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import zip_longest
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, TextIO

import typer

from actbench.errors import strip_control_chars
from actbench.messages import log
from actbench.report.tables.layout import GAP, aligned, wrapped

if TYPE_CHECKING:
    from actbench.report.tables.table import Table

# ASCII fallbacks for characters that actbench prints and legacy encodings lack.
ASCII_FALLBACKS = dict(zip("−–—─━…×→Δ", "-----.x>d", strict=True)) | {"±": "+-"}
SCORES = ("score", "scores", "headline", "selection", "standard_errors")  # names of values between 0 and 1


def _writable(path: Path | None) -> Path | None:
    """Returns the path. Raises BadInput if its suffix is not a table format."""
    if path is not None:
        from actbench.report.tables.table import table_text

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
    """Returns the path of an additional figure or table: rank-training.svg for rank.svg and "training"."""
    return path.with_name(f"{path.stem}-{name}{path.suffix}")


def write_table(table: Table, path: Path | None) -> None:
    """Writes the table in the format that the file's suffix names; does nothing without a file."""
    if path is None:
        return
    from actbench.report.tables.table import table_text
    from actbench.store.atomic import write_text

    text = table_text(path)(table)
    path.parent.mkdir(parents=True, exist_ok=True)
    write_text(path, text)
    log.info(f"wrote {path}")


def print_tables(
    tables: Sequence[Table], figures: Sequence[Path], as_json: bool, more: Mapping[str, Any] | None = None
) -> None:
    """Reports which figures were written, and prints the tables, or everything as JSON."""
    for figure in figures:
        log.info(f"wrote {figure}")
    if as_json:
        print_json({"output": list(map(str, figures)), "tables": [table.to_json() for table in tables], **(more or {})})
    else:
        print("\n".join(table.to_text(terminal_width()) for table in tables), end="")


def terminal_width(stream: TextIO | None = None) -> int:
    """Returns the terminal's width for `stream` (default: stdout). A pipe has unlimited width, so nothing wraps."""
    return shutil.get_terminal_size().columns if (stream or sys.stdout).isatty() else sys.maxsize


def print_facts(facts: Mapping[str, Any], title: str = "", *, as_json: bool = False) -> None:
    """Prints one name and value per line, or everything as JSON."""
    if as_json:
        print_json(facts)
        return
    if title:
        print(f"\n{title}")
    width = max(map(len, facts), default=0)
    room = max(terminal_width() - width - len(GAP), 1)
    for name, value in facts.items():
        text = readable(name, value)
        # Never break a path or a run's name across lines, so that it can be copied.
        can_wrap = "\n" not in text and all(len(word) <= room for word in text.split())
        lines = wrapped(text, room) if can_wrap else [text]
        for label, line in zip_longest([name.replace("_", " ")], lines, fillvalue=""):
            print(f"{label:<{width}}{GAP}{line}")


def print_rows(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
    """Prints a table of strings."""
    print("\n".join(aligned(columns, rows, terminal_width())))


def readable(name: str, value: Any) -> str:
    """Formats a value for display: scores in percent, bytes in MiB, seconds to a tenth, and counts with separators.

    Other numbers get four decimals, or three significant digits if they are below 0.01, or no decimals from 1000 up.
    A custom activation is shown without its file's path.
    """
    if name.partition(".")[0] in SCORES:
        if isinstance(value, float):
            return f"{value:.2%}"
        if isinstance(value, Mapping):
            return ", ".join(f"{key} {readable(name, inner)}" for key, inner in value.items())
    if isinstance(value, str):
        return value.rpartition(":")[2] if name == "activation" else value
    if name.endswith("_bytes") and isinstance(value, int):
        return f"{value / 2**20:,.0f} MiB"
    if isinstance(value, bool) or value is None:
        return {True: "yes", False: "no", None: "-"}[value]
    if isinstance(value, int):
        return f"{value:,}"
    if name == "seconds" and isinstance(value, float) and value >= 0.1:
        return f"{value:,.1f}"
    if isinstance(value, float) and 0 < abs(value) < 0.01:
        return f"{value:.3g}"
    if isinstance(value, float):
        return f"{value:,.4f}" if abs(value) < 1000 else f"{value:,.0f}"
    if isinstance(value, Mapping):
        return ", ".join(f"{key} {readable(str(key), inner)}" for key, inner in value.items())
    return str(value)


class EscapingStream(io.TextIOWrapper):
    """A stream that escapes control characters, so that a name cannot inject terminal sequences."""

    def write(self, text: str) -> int:
        """Writes the text."""
        return super().write(strip_control_chars(text))


def _ascii_fallback(error: UnicodeError) -> tuple[str, int]:
    assert isinstance(error, UnicodeEncodeError)
    return "".join(
        ASCII_FALLBACKS.get(character, "?") for character in error.object[error.start : error.end]
    ), error.end


codecs.register_error("ascii_fallback", _ascii_fallback)


@contextlib.contextmanager
def escaped_output() -> Iterator[None]:
    """Escapes control characters on stdout, and replaces characters that stdout or stderr cannot encode.

    Live displays need control sequences, so they write to `sys.__stdout__`.
    """
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):  # a closed standard stream is None
            stream.reconfigure(errors="ascii_fallback")
    original = sys.stdout
    if not isinstance(original, io.TextIOWrapper):
        yield
        return
    original.flush()
    output = EscapingStream(
        original.buffer, original.encoding, "ascii_fallback", line_buffering=original.line_buffering
    )
    output.reconfigure(write_through=original.write_through)
    sys.stdout = output
    try:
        yield
    finally:
        sys.stdout = original
        output.detach()  # flushes, and leaves the stream open
