"""What the local launcher's processes do: one task, or one run after another from code that is compiled once.

A template is a process that compiles a model's step, and then only forks. Each run is a fresh copy of it, with the
compiled code in place. So no run sees what an earlier one did, a crash ends that run alone, and memory cannot grow.
"""

import gc
import multiprocessing
import os
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, replace
from multiprocessing.connection import Connection
from pathlib import Path

from actbench.errors import Interrupted
from actbench.messages import muted
from actbench.store import Run
from actbench.study.tasks import Task, TaskResult, perform
from actbench.training.runtime.hardware import build_compiler_headers, compiler_error, use_threads
from actbench.training.runtime.machine import return_freed_memory
from actbench.training.runtime.processes import POLL_S
from actbench.training.runtime.signals import leave_signals_to_parent, stoppable


@dataclass(frozen=True)
class Compiled:
    """A template's first message. With an `obstacle`, its code cannot be shared, and it trains nothing."""

    obstacle: str | None = None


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
    try:
        result = perform(order.task, order.runs)
        connection.send(result if order.log else replace(result, warnings=()))  # without a log, the user has seen them
    except Interrupted as error:
        raise SystemExit(error.exit_code) from None


def serve_as_template(connection: Connection, order: Order) -> None:
    """The whole life of a template: compiles for its first order, and answers each with a result until it is ended."""
    _set_up(order)
    # Under this method a lock leaves no file behind when the process is killed. The compiler's progress bar makes one.
    multiprocessing.set_start_method("fork", force=True)
    gc.freeze()  # the collector would visit all that was imported, again and again
    if obstacle := _compile(order):
        connection.send(Compiled(obstacle))
        return
    gc.collect()
    gc.freeze()  # or each run's collector would visit the compiler's objects, and so copy their pages
    return_freed_memory()
    with suppress(Interrupted, EOFError, ConnectionError):  # the study has stopped
        connection.send(Compiled())
        while True:
            connection.send(_do_in_fork(order))
            order = connection.recv()


def prepare_compiler() -> None:
    """The whole life of a process that does ahead of time what the first templates would all wait for."""
    leave_signals_to_parent()
    use_threads(1)
    multiprocessing.set_start_method("fork", force=True)  # as in a template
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


def _set_up(order: Order) -> None:
    leave_signals_to_parent()
    if order.log is not None:
        with order.log.open("a") as file:
            for stream in (sys.stdout, sys.stderr):
                stream.flush()
                os.dup2(file.fileno(), stream.fileno())
    use_threads(order.threads)
    if order.gpus:
        os.environ["CUDA_VISIBLE_DEVICES"] = ",".join(order.gpus)


def _compile(order: Order) -> str | None:
    """Compiles the step of the order's run. Returns why runs cannot be forked from this process, if they cannot."""
    from actbench.training.shared_code.warm_up import warm_up  # here, because it imports Lightning

    task = order.task
    assert task.recipe is not None
    partner = Run(order.runs / task.partner).info["hardware"] if task.partner else None
    try:
        # A fork has none of its parent's other threads, and OpenMP would wait for its own for ever. They end with the
        # thread that has started them, so the work is done in one that ends.
        with muted(), ThreadPoolExecutor(1, initializer=use_threads, initargs=(order.threads,)) as thread:
            is_stateless = thread.submit(warm_up, task.recipe, order.runs, partner).result()
    except Exception as error:  # a run that meets the same error reports it properly
        return compiler_error(error)
    return None if is_stateless else "the activation keeps a state outside of its model"


def _do_in_fork(order: Order) -> TaskResult:
    """Raises Interrupted after a signal, once the run has saved its state."""
    receiver, sender = multiprocessing.Pipe(duplex=False)
    process = multiprocessing.Process(target=do_task, args=(sender, order))
    process.start()
    with receiver, sender, stoppable("stopped") as stop:
        while process.is_alive() and stop.number is None:
            process.join(POLL_S)
        process.terminate()  # nothing happens to one that has ended
        process.join()
        return result_of(receiver.recv() if receiver.poll() else None, process.exitcode)
