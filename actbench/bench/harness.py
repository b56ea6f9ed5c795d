"""Timing, memory measurement and result tables for all benchmarks.

A "side" is one of the implementations being compared. Their timings are interleaved, so that background load affects
all sides equally.
"""

import json
import math
import os
import shlex
import signal
import sys
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from itertools import accumulate
from multiprocessing import get_context
from pathlib import Path
from statistics import median, quantiles
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

import torch
from torch.profiler import ProfilerActivity, profile

from actbench.bench.sides import Turn, serve
from actbench.errors import Problem, RunFailed, first_line, unknown_name_hint
from actbench.messages import log
from actbench.report.tables.table import Table, markdown, number, text
from actbench.store import environment
from actbench.store.cuda import has_cuda
from actbench.training.runtime.hardware import now
from actbench.training.runtime.machine import cores
from actbench.training.runtime.signals import interruptible

Json = dict[str, Any]
Work = Callable[[], object]

WARM_UP = 3  # untimed calls of each side; the first one compiles
PROCESS_WARM_UP = 2  # untimed steps of each side in a subprocess; fewer, since such steps take longer
MIN_SECONDS = 0.005  # seconds; shorter work is repeated within a round
IDLE_LOAD = 0.5  # below this load average the machine counts as idle


@dataclass(frozen=True)
class Measured:
    """One side's time per round and its peak memory. The other fields are set only for a side in a subprocess."""

    seconds: list[float]
    memory_bytes: int
    first_step_seconds: float | None = None  # from the start of the process
    report: Json = field(default_factory=dict)  # the return value of the side's function


class CostRatios:
    """Ratios candidate / baseline. The time ratio is the median of the ratios within each round."""

    def __init__(self, baseline: Measured, candidate: Measured):
        self.baseline, self.candidate = baseline, candidate
        ratios = [c / b for b, c in zip(baseline.seconds, candidate.seconds, strict=True)]
        self.time_ratio, self.time_quartiles = median(ratios), quartiles(ratios)
        self.memory_ratio = candidate.memory_bytes / max(1, baseline.memory_bytes)


def quartiles(values: Sequence[float]) -> list[float]:
    """Returns the first and third quartiles of at least two values."""
    return quantiles(values, n=4, method="inclusive")[::2]


def with_quartiles(value: float, ends: Sequence[float], scale: float = 1.0) -> str:
    """A value with its quartiles, as in "1.08 [1.05, 1.11]"."""
    return f"{scale * value:.2f} [{scale * ends[0]:.2f}, {scale * ends[1]:.2f}]"


def take_turns(*sides: Work, rounds: int, device: str) -> list[Measured]:
    """Warms up each side and measures its peak tensor memory, then times the sides alternately for `rounds` rounds."""

    def seconds(work: Work, calls: int) -> float:
        began = now(device)
        for _ in range(calls):
            work()
        return (now(device) - began) / calls

    for work in sides * WARM_UP:
        work()
    measured = [Measured([], profiled(work, device)[1]) for work in sides]
    calls = [math.ceil(MIN_SECONDS / max(1e-9, seconds(work, 1))) for work in sides]
    for _ in range(rounds):
        for side, work, n in zip(measured, sides, calls, strict=True):
            side.seconds.append(seconds(work, n))
    return measured


def profiled(work: Work, device: str, *, kernels: bool = False) -> tuple[profile, int]:
    """Calls `work` under torch's profiler. Returns the profile, and the peak bytes of the tensors that it allocated.

    `kernels` also records shapes and a GPU's kernels, which may slow down later work.
    """
    os.environ.setdefault("KINETO_LOG_LEVEL", "99")  # silences the profiler, which reads it on first use
    if device == "cuda":
        torch.cuda.reset_peak_memory_stats()
        before = torch.cuda.memory_allocated()
        with profile(activities=None if kernels else [ProfilerActivity.CPU]) as recorded:
            work()
        return recorded, torch.cuda.max_memory_allocated() - before
    with profile(activities=[ProfilerActivity.CPU], profile_memory=True, record_shapes=kernels) as recorded:
        work()
    with TemporaryDirectory() as folder:  # recorded.events() reports only each kernel's net allocation
        recorded.export_chrome_trace(f"{folder}/trace.json")
        trace = json.loads(Path(folder, "trace.json").read_bytes())["traceEvents"]
    events = sorted((event for event in trace if event.get("name") == "[memory]"), key=lambda event: event["ts"])
    return recorded, max(accumulate(event["args"]["Bytes"] for event in events), default=0)


class SideProcess:
    """Runs `function` ("module:name") in a subprocess, offline and with this process's number of threads."""

    def __init__(self, function: str, arguments: Json):
        threads = str(torch.get_num_threads())
        context = get_context("spawn")
        self.pipe, other_end = context.Pipe()
        self.process = context.Process(target=serve, args=(other_end, function, arguments))
        with patch.dict(os.environ, OMP_NUM_THREADS=threads, RAYON_NUM_THREADS=threads, HF_HUB_OFFLINE="1"):
            self.process.start()  # it inherits the variables, which libraries read on import
        other_end.close()

    def run(self, steps: float = math.inf) -> Any:
        """Runs `steps` steps and returns their measurements as a Turn.

        By default, runs the function to its end and returns its result instead. Raises RunFailed if the side fails.
        """
        try:
            self.pipe.send(steps)
            answer = self.pipe.recv()
        except EOFError, OSError:
            self.process.join()
            raise RunFailed(f"the process ended with exit code {self.process.exitcode}") from None
        if isinstance(answer, RunFailed):
            raise answer
        if steps == math.inf:
            self.process.join(timeout=10)  # lets its libraries release their resources
        elif not isinstance(answer, Turn):
            raise RunFailed("the side finished with too few steps")
        return answer

    def close(self) -> None:
        assert self.process.pid
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.kill()  # it may not have its own process group yet
        self.process.join()


def run_in_process(function: str, **arguments: Any) -> Any:
    """Runs one side to its end and returns its result. Raises RunFailed."""
    with closing(SideProcess(function, arguments)) as process:
        return process.run()


def take_turns_in_processes(
    *sides: tuple[str, Json], rounds: int, steps: int = 1, warm_up: int = PROCESS_WARM_UP
) -> list[Measured]:
    """Runs each (function, arguments) in a subprocess, alternating every `steps` steps. Raises RunFailed on failure."""
    with ExitStack() as stack:
        processes, first_steps = [], []
        for side in sides:
            began = time.perf_counter()
            processes.append(stack.enter_context(closing(SideProcess(*side))))
            processes[-1].run(1)
            first_steps.append(time.perf_counter() - began)
        for process in processes:
            process.run(warm_up - 1)
        by_round = [[process.run(steps) for process in processes] for _ in range(rounds)]
        return [
            Measured([turn.seconds for turn in turns], turns[-1].peak_bytes, first_step, process.run())
            for process, first_step, *turns in zip(processes, first_steps, *by_round, strict=True)
        ]


def unknown(noun: str, words: Iterable[str], known: Collection[str], option: str = "") -> list[Problem]:
    return [Problem(f"unknown {noun} '{w}'", option, hint=unknown_name_hint(w, known)) for w in words if w not in known]


class Results:
    """A benchmark's results: JSON `data` (see benchmarks/README.md), and `tables` keyed by section of a Markdown page.

    `method` is a short description of the measurement, shown above the tables.
    """

    def __init__(self, benchmark: str, settings: Json, method: str):
        load = os.getloadavg()[0]
        machine = {
            **environment(),
            "gpu": torch.cuda.get_device_name() if has_cuda() else None,
            "cores_used": cores(),
            "threads": torch.get_num_threads(),
            "load_average": round(load, 2),
            "date": datetime.now(UTC).isoformat(timespec="seconds"),
            "command": f"actbench {shlex.join(sys.argv[1:])}",
        }
        self.data: Json = {"benchmark": benchmark, "machine": machine, "settings": settings}
        self.data |= {"skipped": [], "failed": [], "warnings": []}
        self.method = method
        self.tables: dict[str, list[Table]] = {}
        self.notes: list[str] = []
        if load >= IDLE_LOAD:
            self.note("warnings", f"other programs kept the machine busy in the last minute (load average {load:.2f})")

    def note(self, kind: str, reason: str) -> None:
        """Adds the reason to the list "skipped", "failed" or "warnings", and prints it."""
        self.data[kind].append(reason)
        self.notes.append(f"{kind.removesuffix('s')}: {reason}")
        if kind == "warnings":
            log.warning(reason)
        else:
            log.info(self.notes[-1])

    def measure(self, jobs: Mapping[str, Callable[[], Any]], summary: Callable[[Any], str]) -> list[Any]:
        """Runs the jobs and prints a summary of each result. A failure is noted, and the other jobs continue."""
        results = []
        with interruptible("stopped"):
            for n, (name, job) in enumerate(jobs.items(), start=1):
                try:
                    results.append(job())
                    log.info(f"[{n}/{len(jobs)}] {name}: {summary(results[-1])}")
                except Exception as error:  # an activation, a peer or the compiler may raise anything
                    self.note("failed", f"{name}: {type(error).__name__}: {first_line(error)}")
        return results

    def table(self, title: str, rows: Sequence[Mapping[str, str]], *notes: str, section: str = "") -> None:
        """Adds rows of {heading: cell} to a section, which is by default named after the benchmark."""
        if rows:
            columns = [(number if cell[:1].isdigit() else text)(heading) for heading, cell in rows[0].items()]
            table = Table.of("", title, columns, rows, notes)
            self.tables.setdefault(section or self.data["benchmark"], []).append(table)

    def to_text(self, width: int) -> str:
        tables = [table.to_text(width) for tables in self.tables.values() for table in tables]
        return "\n".join([*tables, "".join(f"- {note}\n" for note in self.notes)])

    def fill(self, page: str) -> str:
        """Returns the Markdown page with each measured section replaced or appended, and all other text unchanged."""
        m = self.data["machine"]
        device = m["gpu"] or f"{m['processor']}, {m['cores_used']} of {m['cores']} cores, {m['threads']} threads"
        versions = f"torch {m['libraries']['torch']}, Python {m['python']}, actbench {m['actbench']}"
        head = markdown(f"Measured on {m['date'][:10]}: {device}; {versions}; {self.method}, by")
        notes = [f"- {markdown(note)}\n" for note in self.notes]
        for section, tables in self.tables.items():
            begin, end = f"<!-- actbench bench {section} -->", f"<!-- end of actbench bench {section} -->"
            body = "\n".join([f"{head}\n\n```bash\n{m['command']}\n```\n", *(t.to_markdown() for t in tables), *notes])
            before, has_begin, rest = page.rpartition(f"{begin}\n")  # ignores a marker that is quoted in a sentence
            _, has_end, after = rest.partition(end)
            if not (has_begin and has_end):
                before, after = page, "\n"
            page = f"{before}{begin}\n\n{body}{end}{after}"
        return page
