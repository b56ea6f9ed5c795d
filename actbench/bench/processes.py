"""Runs the two sides of a comparison in alternation, each in a separate process."""

from __future__ import annotations

import math
import os
import signal
import sys
import time
import traceback
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from importlib import import_module
from multiprocessing import get_context
from multiprocessing.connection import Connection
from typing import Any, NamedTuple

from actbench.bench.comparison import Measured
from actbench.errors import first_line
from actbench.training.memory import peak_memory_bytes

WARM_UP = 2  # steps of each side that are not timed; the first one compiles


class SideFailed(Exception):
    """A side ended before it was done. The message says why."""


class Turn(NamedTuple):
    """The seconds that a side's steps took, and its process's peak memory so far."""

    seconds: float
    peak_bytes: int


class Gate:
    """A side calls `step_done` after each of its steps, and waits there while the other side works."""

    def __init__(self, pipe: Connection):
        self._pipe = pipe
        self._steps = 1.0  # until the next turn ends; the first step begins at once
        self._began = time.perf_counter()

    def follow_optimizers(self) -> None:
        """Counts every optimiser step in this process, which works with any training loop."""
        from torch.optim.optimizer import register_optimizer_step_post_hook

        register_optimizer_step_post_hook(lambda *_: self.step_done())

    def step_done(self) -> None:
        """Counts a step. After the last one of a turn, reports the turn and waits for the next."""
        self._steps -= 1
        if self._steps > 0:
            return
        torch = sys.modules.get("torch")
        on_gpu = torch is not None and torch.cuda.is_available()
        if torch is not None and on_gpu:
            torch.cuda.synchronize()
        self._pipe.send(Turn(time.perf_counter() - self._began, peak_memory_bytes("cuda" if on_gpu else "cpu")))
        self._steps = self._pipe.recv()
        self._began = time.perf_counter()


class Side:
    """A process that calls `function`, "module:name", with a gate and the arguments."""

    def __init__(self, function: str, arguments: dict[str, Any]):
        context = get_context("spawn")
        self._pipe, pipe = context.Pipe()
        self._process = context.Process(target=_work, args=(pipe, function, arguments))
        self._process.start()
        pipe.close()

    def turn(self, steps: int | None = None) -> Turn:
        """Runs `steps` steps; with None, waits for the first step. Raises SideFailed."""
        answer = self._answer(steps)
        if not isinstance(answer, Turn):
            raise SideFailed("the side finished without doing the steps that it was told to do")
        return answer

    def finish(self) -> Any:
        """Runs the remaining steps and returns the function's result. Raises SideFailed."""
        report = self._answer(math.inf)
        self._process.join(timeout=10)  # lets its libraries release their resources
        return report

    def _answer(self, steps: float | None) -> Any:
        try:
            if steps is not None:
                self._pipe.send(steps)
            answer = self._pipe.recv()
        except (EOFError, OSError):
            self._process.join()
            raise SideFailed(f"the process ended with exit code {self._process.exitcode}") from None
        if isinstance(answer, SideFailed):
            raise answer
        return answer

    def close(self) -> None:
        """Kills the process and its children."""
        with suppress(ProcessLookupError, TypeError):
            os.killpg(self._process.pid, signal.SIGKILL)  # type: ignore[arg-type]
        self._process.kill()
        self._process.join()


def _work(pipe: Connection, function: str, arguments: dict[str, Any]) -> None:
    os.setsid()  # Ctrl-C reaches only the parent, which then kills this process group
    null_fd = os.open(os.devnull, os.O_WRONLY)  # keep library output off the parent's terminal
    os.dup2(null_fd, 1)
    os.dup2(null_fd, 2)
    module, _, name = function.partition(":")
    try:
        answer = getattr(import_module(module), name)(Gate(pipe), **arguments)
    except Exception as error:
        frame = traceback.extract_tb(error.__traceback__)[-1]
        answer = SideFailed(f"{type(error).__name__}: {first_line(error)} ({frame.name}, line {frame.lineno})")
    pipe.send(answer)


def run_side(function: str, **arguments: Any) -> Any:
    """Calls a step-counting function in a separate process and returns its result. Raises SideFailed."""
    with closing(Side(function, arguments)) as side:
        side.turn()
        return side.finish()


@dataclass(frozen=True)
class MeasuredSide(Measured):
    """Adds the seconds to the end of the first step, including process start-up, and the function's result."""

    first_step_seconds: float
    report: Any


def take_turns(*functions: tuple[str, dict[str, Any]], rounds: int, steps: int) -> list[MeasuredSide]:
    """Starts the functions with their arguments, one after the other. Each then runs `steps` steps per round.

    Raises SideFailed.
    """
    with ExitStack() as running:
        sides, first_steps = [], []
        for function, arguments in functions:
            began = time.perf_counter()
            sides.append(running.enter_context(closing(Side(function, arguments))))
            sides[-1].turn()
            first_steps.append(time.perf_counter() - began)
        for side in sides:
            side.turn(WARM_UP - 1)
        turns = [[side.turn(steps) for side in sides] for _ in range(rounds)]
        reports = [side.finish() for side in sides]
    return [
        MeasuredSide([turn.seconds for turn in side_turns], side_turns[-1].peak_bytes, first_step, report)
        for side_turns, first_step, report in zip(zip(*turns, strict=True), first_steps, reports, strict=True)
    ]
