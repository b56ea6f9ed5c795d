"""The local launcher's worker processes, and which of them may get which task.

A new process spends seconds on importing torch and Lightning, and more on its first compilation. So a worker does many
tasks, wherever an earlier task cannot change a later one's result.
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
    """What a process cannot change once it has computed something."""

    threads: int
    gpus: tuple[str, ...] = ()
    deterministic: bool = False  # cuBLAS chooses its workspace once


@dataclass(frozen=True)
class WorkItem:
    """A task, the folder of its runs, and the file for its messages."""

    task: Task
    runs: Path
    log: Path | None
    keeps_code: bool  # it uses the compiled code of the worker's last task


class Worker:
    """A process that runs worker.py."""

    def __init__(self, settings: Settings, builds_headers: bool = False):
        self.settings = settings
        self.n_tasks = 0  # that it has been given
        self.code: str | None = None  # the key of the compiled code that it holds
        self.memory_group: str | None = None  # of its last task
        variables = dict.fromkeys(THREAD_VARIABLES, str(settings.threads))
        if settings.gpus:
            variables["CUDA_VISIBLE_DEVICES"] = ",".join(settings.gpus)
        self._connection, self._other_end = SPAWN.Pipe()
        arguments = (f"{__package__}.worker", variables, self._other_end, settings.threads, builds_headers)
        self.process = SPAWN.Process(target=run_module, args=arguments)

    def start(self) -> None:
        """Returns at once, while the process imports its libraries."""
        with starting_children():
            self.process.start()
            self._other_end.close()

    def send(self, item: WorkItem) -> None:
        """Gives it a task."""
        self.n_tasks += 1
        with suppress(ConnectionError):  # it has died, which `result` reports
            self._connection.send(item)

    def result(self, on_warning: Callable[[str], None]) -> TaskResult | None:
        """The result of its task, or None until that has ended. Passes the task's warnings on."""
        is_alive = self.process.is_alive()  # asked first, so that its last message cannot be missed
        with suppress(EOFError, OSError):  # it has died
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
    """Returns when all have ended. One that is training saves its state first."""
    started = [worker for worker in workers if worker.process.pid is not None]
    for worker in started:
        worker._connection.close()
        worker.process.terminate()
    for worker in started:
        worker.process.join()


class IdleWorkers:
    """The workers that wait for a task. They are kept only within `keeping`, so none outlives a command."""

    def __init__(self) -> None:
        self.workers: list[Worker] = []
        self._depth = 0

    @contextmanager
    def keeping(self) -> Iterator[None]:
        """Keeps idle workers for all launchers of the block. The outermost such block ends them."""
        self._depth += 1
        try:
            yield
        finally:
            self._depth -= 1
            if not self._depth:
                self._end_all()

    def add(self, worker: Worker) -> None:
        """Keeps the worker for a later task, or ends it."""
        if self._depth:
            self.workers.append(worker)
        else:
            end_workers(worker)

    def take(self, fits: Callable[[Worker], bool], code: str | None) -> Worker | None:
        """A worker that fits, if possible one with this compiled code. If none fits, all end, to free their memory."""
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
