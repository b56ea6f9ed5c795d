"""Starts child processes: a study's workers, and the ranks of a run on several devices.

Children use the "spawn" start method on every platform, because macOS aborts the fork of a multi-threaded process, and
CUDA fails in a forked process. Importing this file does not import torch, so a worker can set its environment first.
"""

from __future__ import annotations

import atexit
import gc
import logging
import multiprocessing
import os
import signal
import socket
import sys
import traceback
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from importlib import import_module
from multiprocessing import resource_tracker
from multiprocessing.queues import SimpleQueue
from threading import RLock
from typing import TYPE_CHECKING

from actbench.errors import ActbenchError, BadInput, Interrupted, Problem, RunFailed
from actbench.training.runtime.machine import keep_freed_memory
from actbench.training.runtime.signals import STOPPING, Stop, leave_signals_to_parent, stoppable

if TYPE_CHECKING:
    from torch.multiprocessing import ProcessContext, ProcessExitedException

    from actbench.training.runtime.hardware import Hardware

SPAWN = multiprocessing.get_context("spawn")
POLL_S = 0.2
Report = tuple[int, str]  # from a failed rank: the ActbenchError's exit code (0 for other errors), and the message


@contextmanager
def starting_children() -> Iterator[None]:
    """Protects the start-up of the processes that are started within the block. Each must call `set_up_child`.

    Until that call, a child has the stop signals blocked, because Ctrl-C would otherwise print a traceback for each
    child. A child also imports nothing from the working directory until it has this process's `sys.path`, because a
    user's file such as random.py could shadow a standard module.
    """
    safe_path = os.environ.get("PYTHONSAFEPATH", "")
    try:
        os.environ["PYTHONSAFEPATH"] = "1"
        resource_tracker.ensure_running()  # first, because it unblocks signals
        signal.pthread_sigmask(signal.SIG_BLOCK, STOPPING)
        yield
    finally:
        os.environ["PYTHONSAFEPATH"] = safe_path
        signal.pthread_sigmask(signal.SIG_UNBLOCK, STOPPING)


def set_up_child(variables: Mapping[str, str]) -> None:
    """Prepares a new process, and adds these variables to its environment."""
    from tqdm import tqdm

    leave_signals_to_parent()
    keep_freed_memory()
    os.environ.update(variables)
    # torch.compile makes a progress bar. Its default lock is a named semaphore, which a terminated process leaks.
    tqdm.set_lock(RLock())


def run_module(name: str, variables: Mapping[str, str], *arguments: object) -> None:
    """The target of a new process. Imports a module with these environment variables set, and calls its `main`."""
    set_up_child(variables)
    gc.disable()  # garbage collection takes a third of the import time of torch and Lightning
    module = import_module(name)
    gc.freeze()
    gc.enable()
    atexit.register(gc.unfreeze)  # triton prints a page of leak warnings if its objects are not collected at exit
    module.main(*arguments)


def spawn(hardware: Hardware, train: Callable[[], object]) -> None:
    """Calls `train`, which is pickled, in a new process for each device, with the variables that torchrun would set.

    Raises the error of the first process to fail, RunFailed if a process was killed, or Interrupted after a signal.
    """
    from torch.multiprocessing import ProcessExitedException, start_processes

    if hardware.nodes > 1:
        message = f"{hardware.nodes} nodes need an external launcher"
        hint = "start actbench by torchrun or srun, see docs/scaling-out.md"
        raise BadInput(Problem(message, key="hardware.nodes", hint=hint))
    logging.getLogger("torch.multiprocessing.spawn").setLevel(logging.ERROR)  # it names each process that it ends
    size = str(hardware.devices)
    variables = {"LOCAL_WORLD_SIZE": size, "WORLD_SIZE": size, "GROUP_RANK": "0"}
    variables |= {"MASTER_ADDR": "127.0.0.1", "MASTER_PORT": str(_free_port())}
    n_threads = max(1, hardware.threads // hardware.devices)
    with stoppable("stopped; --resume continues") as stop:
        with starting_children():
            reports: SimpleQueue[Report] = SPAWN.SimpleQueue()
            ranks = start_processes(_rank, (train, reports, variables, n_threads), hardware.devices, join=False)
        try:
            _wait(ranks, stop)
        except ProcessExitedException as ended:
            if stop.number is None:
                raise _error(ended, reports) from None


def _wait(ranks: ProcessContext, stop: Stop) -> None:
    """Waits for all ranks, and passes a signal on to them. If one fails, torch ends the others."""
    while stop.number is None:
        if ranks.join(POLL_S):
            return
    for process in ranks.processes:
        process.terminate()
    while not ranks.join():
        pass


def _error(ended: ProcessExitedException, reports: SimpleQueue[Report]) -> ActbenchError:
    """Why the run failed: a rank's ActbenchError, else the signal that killed a rank, else the first other error."""
    others = []
    while not reports.empty():
        code, message = reports.get()
        if code == BadInput.exit_code:
            return BadInput(message)
        if code > 128:
            return Interrupted(code - 128, message)
        if code:
            return RunFailed(message)
        others.append(message)
    if ended.signal_name:
        hint = "--resume continues from the last checkpoint"
        return RunFailed(f"process {ended.error_index} was ended by {ended.signal_name}; {hint}")
    return RunFailed(others[0] if others else str(ended))


def _rank(
    rank: int, train: Callable[[], object], reports: SimpleQueue[Report], variables: dict[str, str], n_threads: int
) -> None:
    """Trains, and reports an error to the parent. torch would pass on only its traceback."""
    from actbench.training.runtime.hardware import use_threads

    set_up_child({**variables, "LOCAL_RANK": str(rank)})
    use_threads(n_threads)
    exit_code = 0
    try:
        train()
    except ActbenchError as error:
        exit_code = error.exit_code
        reports.put((exit_code, str(error)))
    except Exception as error:
        exit_code = 1
        traceback.print_exc()
        reports.put((0, f"process {rank}: {type(error).__name__}: {error}"))
    sys.stdout.flush()
    os._exit(exit_code)  # Python's shutdown would destroy the process group, which may wait for a rank that is gone


def _free_port() -> int:
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        return int(free.getsockname()[1])
