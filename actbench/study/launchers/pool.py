"""The local launcher's worker processes, and the rules for reusing them.

A new process takes seconds to import torch and Lightning, and longer for its first compilation. So a worker is reused
for many tasks, as long as an earlier task cannot change a later task's result.
"""

import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from actbench.study.tasks import Task, TaskResult
from actbench.training.runtime.processes import SPAWN, run_module, starting_children

THREAD_VARIABLES = ("OMP_NUM_THREADS", "TORCHINDUCTOR_COMPILE_THREADS")  # libraries read them on import


@dataclass(frozen=True)
class Settings:
    """The settings that a worker process cannot change after its first computation."""

    threads: int
    gpus: tuple[str, ...] = ()
    deterministic: bool = False  # cuBLAS chooses its workspace once


@dataclass(frozen=True)
class WorkItem:
    """A task, the folder of its runs, and the file for its messages."""

    task: Task
    runs: Path
    log: Path | None
    keeps_code: bool  # the task reuses the compiled code of the worker's previous task
    activations: frozenset[str]  # the task's `users_activations`


class Worker:
    """A process that runs worker.py."""

    def __init__(self, settings: Settings, builds_headers: bool = False):
        self.settings = settings
        self.n_tasks = 0  # the number of tasks sent so far
        self.code: str | None = None  # the key of the compiled code that it holds
        self.memory_group: str | None = None  # the `memory_group` of the last task
        # The `users_activations` that it has run, as typed and as the runs record them. They may have changed a
        # library's settings, so the worker runs no other activation.
        self.activations: set[frozenset[str]] = set()
        variables = dict.fromkeys(THREAD_VARIABLES, str(settings.threads))
        if settings.gpus:
            variables["CUDA_VISIBLE_DEVICES"] = ",".join(settings.gpus)
        self._connection, self._other_end = SPAWN.Pipe()
        arguments = (f"{__package__}.worker", variables, self._other_end, settings.threads, builds_headers)
        self.process = SPAWN.Process(target=run_module, args=arguments)

    def may_run(self, activations: frozenset[str]) -> bool:
        return not self.activations or activations in self.activations

    def start(self) -> None:
        """Starts the process, without waiting for it to import its libraries."""
        with starting_children():
            self.process.start()
            self._other_end.close()

    def send(self, item: WorkItem) -> None:
        self.n_tasks += 1
        with suppress(ConnectionError):  # the process has died, which `result` reports
            self._connection.send(item)

    def result(self, on_warning: Callable[[str], None]) -> TaskResult | None:
        """Returns the result of the current task, or None until it has ended. Forwards warnings to `on_warning`."""
        is_alive = self.process.is_alive()  # checked first, so that the last message cannot be missed
        with suppress(EOFError, OSError):  # the process has died
            while self._connection.poll():
                message = self._connection.recv()
                if isinstance(message, TaskResult):
                    return message
                on_warning(message)
        return None if is_alive else TaskResult(_why_ended(self.process.exitcode or 0))


def _why_ended(exit_code: int) -> str:
    if exit_code >= 0:
        return f"the process ended with exit code {exit_code}"
    hint = "; out of memory? Use fewer --jobs, or batch.accumulate" if exit_code == -signal.SIGKILL else ""
    return f"the process ended with signal {signal.Signals(-exit_code).name}{hint}"


def end_workers(*workers: Worker) -> None:
    """Terminates the workers and waits for them. A worker that is training saves its state first."""
    started = [worker for worker in workers if worker.process.pid is not None]
    for worker in started:
        worker._connection.close()
        worker.process.terminate()
    for worker in started:
        worker.process.join()


class IdleWorkers:
    """The workers that wait for a task. They are kept only inside a `keeping` block, so none outlives a command."""

    def __init__(self) -> None:
        self.workers: list[Worker] = []
        self._depth = 0

    @contextmanager
    def keeping(self) -> Iterator[None]:
        """Keeps idle workers alive for all launchers in the block. Leaving the outermost such block ends them."""
        self._depth += 1
        try:
            yield
        finally:
            self._depth -= 1
            if not self._depth:
                self._end_all()

    def add(self, worker: Worker) -> None:
        """Keeps the worker for a later task. Outside a `keeping` block, ends it instead."""
        if self._depth:
            self.workers.append(worker)
        else:
            end_workers(worker)

    def take(self, fits: Callable[[Worker], bool], code: str | None) -> Worker | None:
        """Removes and returns a worker that `fits`, preferring one that holds the compiled `code`.

        If no worker fits, ends all idle workers to free their memory, and returns None.
        """
        fitting = [worker for worker in self.workers if fits(worker) and worker.process.is_alive()]
        if not fitting:
            self._end_all()
            return None
        worker = max(fitting, key=lambda worker: worker.code == code)
        self.workers.remove(worker)
        return worker

    def _end_all(self) -> None:
        end_workers(*self.workers)
        self.workers.clear()


idle = IdleWorkers()
