"""The results of a benchmark: tables for the terminal and a page, JSON data for programs, and the machine."""

from __future__ import annotations

import os
import re
import shlex
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import torch

from actbench.errors import BadInput, Problem, first_line, nearest, say
from actbench.report.table import Table, markdown, number, text
from actbench.store import environment
from actbench.store.atomic import write_json, write_text

FORMATS = (".md", ".json")
IDLE = 0.5  # below this load average the machine counts as idle


@dataclass
class Results:
    """A benchmark's results, as tables per page section and as JSON data.

    A section is named after the words that follow `actbench bench`. `how` describes the repetitions for the reader.
    Raises BadInput, before anything is measured, where one of the `output` files cannot be written.
    """

    sections: Sequence[str]
    settings: Mapping[str, Any]
    how: str
    output: Sequence[Path] = ()
    data: dict[str, Any] = field(default_factory=dict)
    tables: dict[str, list[Table]] = field(default_factory=dict)
    skipped: list[str] = field(default_factory=list)
    failed: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        """Checks the output files and records the machine's details. Warns if the machine is under load."""
        if problems := [problem for path in self.output for problem in _unwritable(path, self.sections)]:
            raise BadInput(problems)
        load = os.getloadavg()[0]
        self.machine = {
            **environment(),
            "gpu": torch.cuda.get_device_name() if torch.cuda.is_available() else None,
            "cores_used": len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count(),
            "threads": torch.get_num_threads(),
            "load_average": round(load, 2),
            "date": datetime.now(UTC).isoformat(timespec="seconds"),
            "command": f"actbench {shlex.join(sys.argv[1:])}",
        }
        if load >= IDLE:
            self.warn(f"other programs kept the machine busy in the minute before (load average {load:.2f})")

    def warn(self, reason: str) -> None:
        """Records a warning about the reliability of the measurements."""
        self.warnings.append(reason)
        say(f"warning: {reason}")

    def skip(self, reason: str) -> None:
        """Notes what cannot be measured here, and why."""
        self.skipped.append(reason)
        say(f"left out: {reason}")

    def measure(self, jobs: Mapping[str, Callable[[], Any]], summary: Callable[[Any], str]) -> list[Any]:
        """Runs the jobs and prints a summary of each result. A failure is recorded, and the other jobs continue."""
        results = []
        for n, (name, job) in enumerate(jobs.items(), start=1):
            try:
                results.append(job())
                message = summary(results[-1])
            except Exception as error:  # an activation, a peer or the compiler may raise anything
                self.failed.append(f"{name}: {type(error).__name__}: {first_line(error)}")
                message = "failed"
            say(f"[{n}/{len(jobs)}] {name}: {message}")
        return results

    def table(
        self,
        title: str,
        rows: Sequence[Mapping[str, str | None]],
        notes: Iterable[str] = (),
        *,
        texts: int = 1,
        section: str = "",
    ) -> None:
        """Adds rows of {heading: cell} as a table to `section` (or the first). The first `texts` columns are text."""
        tables = self.tables.setdefault(section or self.sections[0], [])
        if not rows:
            return
        headings = list(dict.fromkeys(heading for row in rows for heading in row))
        columns = [(text if i < texts else number)(heading, str(i)) for i, heading in enumerate(headings)]
        cells = [{"runs": (), **{str(i): row.get(heading) for i, heading in enumerate(headings)}} for row in rows]
        tables.append(Table.of("", title, columns, cells, notes))

    @property
    def notes(self) -> list[str]:
        """Skipped measurements, failures and warnings."""
        return [
            *(f"Left out: {reason}." for reason in self.skipped),
            *(f"Failed: {reason}" for reason in self.failed),
            *(f"Warning: {warning}." for warning in self.warnings),
        ]

    def to_json(self) -> dict[str, Any]:
        """JSON data; benchmarks/README.md explains its keys."""
        about = {"benchmark": self.sections[0].split()[0], "machine": self.machine, "settings": self.settings}
        return {**about, **self.data, "skipped": self.skipped, "failed": self.failed, "warnings": self.warnings}

    def to_text(self, width: int) -> str:
        """All tables for a terminal of that width."""
        tables = [table.to_text(width) for tables in self.tables.values() for table in tables]
        return "\n".join([*tables, "".join(f"- {note}\n" for note in self.notes)])

    def to_markdown(self, section: str) -> str:
        """When, where and how it was measured, and the section's tables."""
        m = self.machine
        device = m["gpu"] or f"{m['processor']}, {m['cores_used']} of {m['cores']} cores, {m['threads']} threads"
        versions = f"torch {m['libraries']['torch']}, Python {m['python']}, actbench {m['actbench']}"
        head = f"Measured on {m['date'][:10]}: {markdown(device)}; {markdown(versions)}; {self.how}, by"
        notes = [f"- {markdown(note)}\n" for note in self.notes]
        tables = [table.to_markdown() for table in self.tables[section]]
        return "\n".join([f"{head}\n\n```bash\n{m['command']}\n```\n", *tables, *notes])

    def write(self) -> None:
        """Writes the output files: .json, or the sections of a .md page, which is created if missing."""
        for path in self.output:
            if path.suffix == ".json":
                write_json(path, self.to_json())
            else:
                page = path.read_text(encoding="utf-8") if path.exists() else ""
                for section in self.tables:
                    if not self.tables[section] and _pattern(section).search(page):
                        continue  # nothing was measured, so earlier results stay
                    begin, end = marks(section)
                    page += "" if _pattern(section).search(page) else f"{begin}\n{end}\n"
                    filled = f"{begin}\n\n{self.to_markdown(section)}{end}"
                    page = _pattern(section).sub(lambda _, filled=filled: filled, page, count=1)  # type: ignore[misc]
                write_text(path, page)
            say(f"wrote {path}")


def marks(section: str) -> tuple[str, str]:
    """The marker lines that enclose the results of `actbench bench <section>` in a page."""
    return f"<!-- actbench bench {section} -->", f"<!-- end of actbench bench {section} -->"


def _pattern(section: str) -> re.Pattern[str]:
    begin, end = map(re.escape, marks(section))
    return re.compile(f"{begin}\n.*?{end}", re.DOTALL)


def _unwritable(path: Path, sections: Iterable[str]) -> Iterable[Problem]:
    """Why the results cannot be written to the file."""
    if path.suffix not in FORMATS:
        yield Problem(f"cannot write '{path.suffix}' files", str(path), hint=nearest(path.suffix, FORMATS))
    elif not path.parent.is_dir():
        yield Problem(f"no such folder: {path.parent}", str(path))
    elif path.suffix == ".md" and path.exists():
        page = path.read_text(encoding="utf-8")
        for section in sections:
            if not _pattern(section).search(page):
                hint = "put the lines {} and {} where the tables belong".format(*marks(section))
                yield Problem("has no place for the results", str(path), hint=hint)
