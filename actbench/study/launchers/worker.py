"""The main loop of a worker process, which runs one task after another. pool.py starts the process."""

import gc
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import replace
from multiprocessing.connection import Connection
from pathlib import Path

import torch

import actbench.training.pretrain  # noqa: F401 (imports Lightning, while the garbage collector is off)
from actbench.activations import get
from actbench.activations.custom.isolation import isolated
from actbench.activations.custom.loading import load_afresh
from actbench.errors import BadInput, Interrupted
from actbench.messages import copying_warnings
from actbench.study.launchers.pool import WorkItem
from actbench.study.tasks import perform
from actbench.training.runtime.hardware import build_compiler_headers, keep_compiled_code, use_threads
from actbench.training.runtime.machine import return_freed_memory


def main(connection: Connection, threads: int, builds_headers: bool) -> None:
    """Answers each WorkItem with a TaskResult, until the connection is closed."""
    use_threads(threads)
    recompile_limit = torch.compiler.config.recompile_limit
    if builds_headers:
        with suppress(Exception):  # a run that meets the same error reports it properly
            build_compiler_headers()
    with suppress(EOFError, ConnectionError):
        while True:
            item: WorkItem = connection.recv()
            compiled_for = _classes(item)
            load_afresh(required=True)  # if that fails, the launcher retries the task in a new worker
            keeps_code = item.keeps_code and _classes(item) == compiled_for
            keep_compiled_code(keeps_code)
            if not keeps_code:
                torch.compiler.reset()
                torch.compiler.config.recompile_limit = recompile_limit
            _perform(item, connection)
            _free_memory()


def _classes(item: WorkItem) -> list[type]:
    """Returns the classes of the user's activations, if the task is to reuse the code that was compiled for them.

    Loading a file afresh gives a new class only if the last run has changed the file's state.
    """
    with suppress(BadInput):  # the task reports it properly
        return [get(name) for name in item.activations if item.keeps_code]
    return []


@contextmanager
def _restoring_torch(item: WorkItem) -> Iterator[None]:
    """Undoes what a user's activation does to torch during the task: changed settings, patches and global hooks."""
    with suppress(ValueError), isolated() if item.activations else nullcontext():  # raised after a patch is undone
        yield


def _perform(item: WorkItem, connection: Connection) -> None:
    """Runs the task and sends its result. If the task's messages go to a log, also sends each warning as a string.

    After a signal, the process exits once the run's state is saved.
    """

    def send_warning(warning: str) -> None:
        if item.log is not None:
            with suppress(ConnectionError):  # the study has ended, and the run must still save its state
                connection.send(warning)

    try:
        with _output_to(item.log), copying_warnings(send_warning), _restoring_torch(item):
            result = perform(item.task, item.runs)
    except Interrupted as error:
        raise SystemExit(error.exit_code) from None
    connection.send(replace(result, warnings=()))


@contextmanager
def _output_to(log: Path | None) -> Iterator[None]:
    """Appends the block's stdout and stderr to `log`, including the output of C libraries."""
    if log is None:
        yield
        return
    originals = {stream: os.dup(stream.fileno()) for stream in (sys.stdout, sys.stderr)}
    with log.open("a") as file:
        for stream in originals:
            os.dup2(file.fileno(), stream.fileno())
    try:
        yield
    finally:
        for stream, original in originals.items():
            stream.flush()
            os.dup2(original, stream.fileno())
            os.close(original)


def _free_memory() -> None:
    gc.collect()  # a model has reference cycles, so it would otherwise stay in memory during the next task
    return_freed_memory()
    if torch.cuda.is_initialized():
        torch.cuda.empty_cache()
        torch.cuda.reset_peak_memory_stats()
