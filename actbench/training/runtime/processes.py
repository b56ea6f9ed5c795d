"""Starts and monitors a run's local processes, one per device. If one fails, all are stopped.

They are forked from a server that has preloaded their imports. The parent process does not train; it forwards signals.
"""

import multiprocessing
import os
import signal
import socket
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Sequence
from multiprocessing import forkserver, resource_tracker
from multiprocessing.connection import Connection, wait
from multiprocessing.context import ForkServerContext
from multiprocessing.process import BaseProcess
from multiprocessing.queues import SimpleQueue
from pathlib import Path

from actbench.errors import ActbenchError, BadInput, Interrupted, Problem, RunFailed
from actbench.training.runtime.hardware import Hardware, use_threads
from actbench.training.runtime.machine import keep_freed_memory
from actbench.training.runtime.signals import STOPPING, leave_signals_to_parent, stoppable

POLL_S = 0.2
GRACE_S = 30.0  # for the others to end as well, once one has failed
MAX_SOCKET_FOLDER = 60  # characters: the whole path of the server's socket may have about 100
PRELOADED = ["actbench.training.pretrain"]
Report = tuple[int, str]  # of a process that failed: the exit code of an ActbenchError, else 0, and its message


def spawn(hardware: Hardware, train: Callable[[], object]) -> None:
    """Calls `train`, which is pickled, in a new process for each device, with the variables that torchrun would set.

    Raises the error of the first of them to fail, RunFailed if one was killed, Interrupted after a signal.
    """
    if hardware.nodes > 1:
        message = f"{hardware.nodes} nodes need an external launcher"
        hint = "start actbench by torchrun or srun, see docs/scaling-out.md"
        raise BadInput(Problem(message, key="hardware.nodes", hint=hint))
    context = fork_server(PRELOADED)
    reports: SimpleQueue[Report] = context.SimpleQueue()
    size = str(hardware.devices)
    n_threads = max(1, hardware.threads // hardware.devices)
    variables = {**os.environ, "LOCAL_WORLD_SIZE": size, "WORLD_SIZE": size, "GROUP_RANK": "0"}
    variables |= {"MASTER_ADDR": "127.0.0.1", "MASTER_PORT": str(_free_port())}
    processes = []
    for rank in range(hardware.devices):
        streams = [Connection(os.dup(number), readable=False) for number in (1, 2)]
        arguments = (train, reports, streams, {**variables, "LOCAL_RANK": str(rank)}, n_threads)
        processes.append(context.Process(target=_worker, args=arguments, name=f"process {rank} of {size}"))
    try:
        with stoppable("stopped; --resume continues") as stop:
            for worker in processes:
                worker.start()
            failed = _watch(processes, lambda: stop.number is not None)
            if failed and stop.number is None:
                raise _error(failed, _drain(reports))
    finally:
        for worker in processes:
            if worker.is_alive():
                worker.kill()
                worker.join()


def _drain(queue: SimpleQueue[Report]) -> list[Report]:
    reports = []
    while not queue.empty():
        reports.append(queue.get())
    return reports


def fork_server(preloaded: list[str]) -> ForkServerContext:
    """Starts the server that forks processes with these modules imported. Each must call `leave_signals_to_parent`.

    The server has signals blocked: it must survive those that a cluster or terminal sends to the group.
    """
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(preloaded)
    folder = tempfile.gettempdir()
    safe_path = os.environ.get("PYTHONSAFEPATH", "")
    try:
        tempfile.tempdir = folder if len(folder) <= MAX_SOCKET_FOLDER else "/tmp"
        os.environ["PYTHONSAFEPATH"] = safe_path if imports_from_working_folder() else "1"
        resource_tracker.ensure_running()  # first, because it unblocks signals
        signal.pthread_sigmask(signal.SIG_BLOCK, STOPPING)
        forkserver.ensure_running()
    finally:
        tempfile.tempdir = folder
        os.environ["PYTHONSAFEPATH"] = safe_path
        signal.pthread_sigmask(signal.SIG_UNBLOCK, STOPPING)
    return context


def imports_from_working_folder() -> bool:
    """Whether this process imports from the working folder, as under `python -m`.

    If it does not, its jobs must not either: a user's statistics.py may lie there.
    """
    return not {"", str(Path.cwd())}.isdisjoint(sys.path)


def _watch(processes: Sequence[BaseProcess], is_stopped: Callable[[], bool]) -> list[BaseProcess]:
    """Waits for all processes to exit, and returns those that failed on their own, in order.

    After a failure or `is_stopped`, the rest get SIGTERM. After a failure, any that do not exit are killed.
    """
    failed: list[BaseProcess] = []
    is_terminated = False
    deadline = float("inf")
    while True:
        alive = [process for process in processes if process.exitcode is None]
        if not alive:
            return failed
        wait([process.sentinel for process in alive], timeout=POLL_S)
        for process in alive:
            code = process.exitcode  # negative after a signal, which may have been ours
            if code and not (is_terminated and code < 0):
                failed.append(process)
        if (failed or is_stopped()) and not is_terminated:
            is_terminated = True
            for process in alive:
                process.terminate()
        if failed:
            deadline = min(deadline, time.monotonic() + GRACE_S)
        if time.monotonic() > deadline:
            for process in alive:
                process.kill()


def _error(failed: Sequence[BaseProcess], reports: Sequence[Report]) -> ActbenchError:
    """Why the run failed: an ActbenchError of a process, else which one was killed, else the first other error."""
    for code, message in reports:
        if code == BadInput.exit_code:
            return BadInput(message)
        if code:
            return Interrupted(code - 128, message) if code > 128 else RunFailed(message)
    for process in failed:
        if process.exitcode is not None and process.exitcode < 0:
            name = signal.Signals(-process.exitcode).name
            return RunFailed(f"{process.name} was ended by {name}; --resume continues from the last checkpoint")
    if reports:
        _, message = reports[0]
        return RunFailed(message)
    return RunFailed(f"{failed[0].name} exited without an error message")


def _worker(
    train: Callable[[], object],
    reports: SimpleQueue[Report],
    streams: list[Connection],
    environment: dict[str, str],
    n_threads: int,
) -> None:
    """Takes on the parent's output and environment, which the fork server may not have, trains, and reports errors."""
    for number, stream in enumerate(streams, start=1):
        os.dup2(stream.fileno(), number)
    os.environ.clear()
    os.environ.update(environment)
    leave_signals_to_parent()
    keep_freed_memory()
    use_threads(n_threads)
    try:
        train()
    except ActbenchError as error:
        reports.put((error.exit_code, str(error)))
        raise SystemExit(error.exit_code) from None
    except Exception as error:
        traceback.print_exc()
        reports.put((0, f"{multiprocessing.current_process().name}: {type(error).__name__}: {error}"))
        raise SystemExit(1) from None


def _free_port() -> int:
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        return int(free.getsockname()[1])
