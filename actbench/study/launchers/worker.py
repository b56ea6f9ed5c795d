"""What the local launcher's processes do. Compiling a small model takes as long as training it, so one process trains
an activation's six seeds in turn and compiles once. Any other task, such as a fine-tuning, gets a process of its own.
"""

import gc
import multiprocessing
import os
import signal
import sys
from contextlib import suppress
from dataclasses import dataclass, replace
from multiprocessing.connection import Connection
from pathlib import Path

from actbench.errors import Interrupted
from actbench.messages import copying_warnings
from actbench.study.tasks import Task, TaskResult, perform
from actbench.training.runtime.hardware import build_compiler_headers, keep_compiled_code, use_threads
from actbench.training.runtime.signals import leave_signals_to_parent


@dataclass(frozen=True)
class Order:
    """A task, the folder of its runs, the file for its messages, and its share of the machine."""

    task: Task
    runs: Path
    log: Path | None
    threads: int
    gpus: list[str]


def do_task(connection: Connection, order: Order) -> None:
    """The whole life of a process that does one task, and sends its result."""
    _set_up(order)
    _perform(order, connection)


def train_in_turn(connection: Connection, first: Order) -> None:
    """The whole life of a worker: it answers each order with a result, until it gets None.

    Its first run compiles the model. Each later one builds a new model and optimiser, and keeps only that code.
    """
    _set_up(first)
    _leave_no_lock_files()
    keep_compiled_code()
    gc.freeze()  # the collector would visit all that was imported, again and again
    order: Order | None = first
    with suppress(EOFError, ConnectionError):  # the study was killed
        while order is not None:
            _perform(order, connection)
            gc.collect()  # a model is in cycles of references, and would else stay in memory beside the next
            order = connection.recv()


def prepare_compiler() -> None:
    """The whole life of a process that does ahead of time what the first workers would all wait for."""
    leave_signals_to_parent()
    use_threads(1)
    _leave_no_lock_files()
    with suppress(Exception):  # a run that meets the same error reports it properly
        build_compiler_headers()


def result_of(sent: TaskResult | None, exit_code: int | None) -> TaskResult:
    """The result of a task whose process has ended, and may have sent one."""
    result = sent or TaskResult()
    if not exit_code or result.failure is not None:
        return result
    how = f"signal {signal.Signals(-exit_code).name}" if exit_code < 0 else f"exit code {exit_code}"
    hint = "; out of memory? Use fewer --jobs, or batch.accumulate" if exit_code == -signal.SIGKILL else ""
    return TaskResult(f"the process ended with {how}{hint}")


def _leave_no_lock_files() -> None:
    """Under this method a lock leaves no file behind when its process is ended. The compiler's progress bar has one."""
    multiprocessing.set_start_method("fork", force=True)


def _set_up(order: Order) -> None:
    leave_signals_to_parent()
    use_threads(order.threads)
    if order.gpus:
        os.environ["CUDA_VISIBLE_DEVICES"] = ",".join(order.gpus)


def _perform(order: Order, connection: Connection) -> None:
    """Does the task, and sends its result. If its messages go to a log, it sends each warning too, as text.

    After a signal, the process ends once the run's state is saved.
    """

    def send_warning(warning: str) -> None:
        if order.log is not None:
            with suppress(ConnectionError):  # the study was killed, and the run must still save its state
                connection.send(warning)

    if order.log is not None:
        with order.log.open("a") as file:
            for stream in (sys.stdout, sys.stderr):
                stream.flush()
                os.dup2(file.fileno(), stream.fileno())
    try:
        with copying_warnings(send_warning):
            result = perform(order.task, order.runs)
    except Interrupted as error:
        raise SystemExit(error.exit_code) from None
    connection.send(replace(result, warnings=()))
