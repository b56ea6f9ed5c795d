"""The local launcher: parallel processes that split the cores and get dedicated GPUs if there are enough."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from multiprocessing.connection import Connection
from multiprocessing.context import ForkServerContext
from pathlib import Path
from threading import Thread
from typing import Any

from actbench.config import Recipe
from actbench.config.reading.resolve import validate
from actbench.config.reading.yaml_source import Source
from actbench.config.section import Positive, Section
from actbench.messages import log
from actbench.store import Run, identity_hash
from actbench.study.launchers.shared_code import can_train_in_turn, code_key, compiles_tiny_models
from actbench.study.launchers.worker import Order, do_task, prepare_compiler, result_of, train_in_turn
from actbench.study.tasks import Task, TaskResult
from actbench.training.identity import activation_tag
from actbench.training.runtime import footprint, machine
from actbench.training.runtime.hardware import choose
from actbench.training.runtime.machine import visible_gpus
from actbench.training.runtime.processes import fork_server

# A fork server imports these once and forks a clean process per task, which has no import cost and inherits no other
# task's memory or threads.
PRELOADED = ["actbench.training.pretrain", "actbench.training.finetuning.finetune", "actbench.study.launchers.worker"]
JOBS_PER_GPU = 4  # of models so small that their kernels leave it idle most of the time
SMALL_FOR_GPU = 5_000_000  # parameters


class LocalOptions(Section):
    """The options of --launcher-set."""

    jobs: Positive = 1  # how many tasks at once
    quiet: bool = True  # whether a single job writes its messages to a log, as several jobs do


def open_launcher(runs: Path, folder: Path, given: Source) -> LocalLauncher:
    """Opens the local launcher, which has no requirements."""
    options = validate(given, LocalOptions)
    return LocalLauncher(runs, folder, options.jobs, options.quiet)


@dataclass(eq=False)
class Job:
    """A task and its log file; once started, also its process, the pipe to that, and its GPUs."""

    task: Task
    log: Path | None
    code: str | None = None  # the key of the compiled code that it shares with others. Its process is then a worker
    failure_in_worker: str | None = None  # why it is done once more, in a process of its own
    sent: TaskResult | None = None  # by its process, which may not have ended yet
    process: Any = None
    pipe: tuple[Connection, ...] = ()  # both ends stay open here, so that a killed process is no end of file
    gpus: list[str] = field(default_factory=list)

    @property
    def model(self) -> str | None:
        """The name of a pre-training's recipe."""
        return self.task.recipe.name if self.task.recipe else None


class LocalLauncher:
    """Forks a process for each task. It writes its messages to a file in `folder`/logs, unless it is the only job
    and not `quiet`. Its warnings then go to `on_warning` too, at once.

    Tasks start in their order, except that runs which share compiled code follow each other in one worker.
    """

    def __init__(self, runs: Path, folder: Path | None, jobs: int = 1, quiet: bool = False):
        self.runs, self.jobs = runs, jobs
        self.logs = folder / "logs" if folder and (quiet or jobs > 1) else None
        self.queued: list[Job] = []
        self.running: list[Job] = []
        self.on_warning: Callable[[Task, str], None] = lambda task, warning: log.warning(warning)
        self.announced: set[str] = set()  # the keys of the code that has been compiled
        self.has_workers = True  # until a run has failed in one, and succeeded alone

    @cached_property
    def _context(self) -> ForkServerContext:
        return fork_server(PRELOADED)

    def prepare(self, recipes: Sequence[Recipe]) -> None:
        """Readies the compiler for these runs on a second core, while the first plans them. Returns at once."""
        if self.jobs > 1 and compiles_tiny_models(recipes):
            process = self._context.Process(target=prepare_compiler, daemon=True)
            Thread(target=process.start).start()  # which waits for the fork server's imports

    def submit(self, tasks: Sequence[Task]) -> list[Job]:
        jobs = []
        for task in tasks:
            log_file = self.logs / log_name(task) if self.logs else None
            jobs.append(Job(task, log_file, self._shared_code(task)))
        self.queued += jobs
        return jobs

    def outcome(self, job: Job) -> TaskResult | None:
        """Also starts a queued job as soon as a slot is free."""
        if self.queued and len(self.running) < self.jobs:
            self._start(self._next_job())
        if job.process is None:
            return None
        result = self._result(job)
        if result is None:
            return None
        self._release(job, result)
        if result.failure is not None and job.code and not self._run(job).diverged:
            self._queue_alone(job, result.failure)
            return None
        if result.failure is None and job.failure_in_worker is not None:
            self._stop_sharing(job)
        return replace(result, where=f"see {job.log}") if job.log and job.log.exists() else result

    def stop(self, signal_number: int) -> None:
        started = [job.process for job in self.running if job.process.pid is not None]
        for process in started:
            process.terminate()
        for process in started:
            process.join()
        self.running.clear()
        self.queued.clear()

    def _shared_code(self, task: Task) -> str | None:
        """The key of the task's compiled code; None if it gets a process of its own."""
        if self.has_workers and task.shares_code and task.recipe and can_train_in_turn(task.recipe):
            return code_key(task.recipe)
        return None

    def _next_job(self) -> Job:
        """The first queued job whose code no worker has. Only if there is none is the same code loaded twice."""
        in_workers = {job.code for job in self.running if job.code}
        return next((job for job in self.queued if job.code not in in_workers), self.queued[0])

    def _start(self, job: Job) -> None:
        jobs_on = Counter(gpu for other in self.running for gpu in other.gpus)
        devices = job.task.recipe.hardware.devices if job.task.recipe else 1
        job.gpus = sorted(visible_gpus(), key=lambda gpu: jobs_on[gpu])[:devices]
        job.pipe = self._context.Pipe()
        if job.code and job.code not in self.announced:
            self.announced.add(job.code)
            log.info(f"compiling {_subject(job)}, once for all its runs")
        target = train_in_turn if job.code else do_task
        job.process = self._context.Process(target=target, args=(job.pipe[1], self._order(job)))
        self.queued.remove(job)
        self.running.append(job)  # before starting it, so that a signal here leaves no orphan
        job.process.start()

    def _order(self, job: Job) -> Order:
        if job.log:
            job.log.parent.mkdir(parents=True, exist_ok=True)
        return Order(job.task, self.runs, job.log, max(1, machine.threads() // self.jobs), job.gpus)

    def _result(self, job: Job) -> TaskResult | None:
        """None until the job's process has ended or, if it is a worker, has sent a result."""
        has_ended = not job.process.is_alive()  # asked first, so that its last message cannot be missed
        while job.pipe[0].poll():
            message = job.pipe[0].recv()
            if isinstance(message, TaskResult):
                job.sent = message
            else:
                self.on_warning(job.task, message)
        if has_ended:
            return result_of(job.sent, job.process.exitcode)
        return job.sent if job.code else None

    def _run(self, job: Job) -> Run:
        """The run of a pre-training."""
        return Run(self.runs / job.task.run_ids[0])

    def _release(self, job: Job, result: TaskResult) -> None:
        """Hands the job's worker on to the next run with the same code. Any other process ends here."""
        successor = self._successor(job)
        if successor and self._leaves_worker_sound(job, result):
            successor.process, successor.pipe, successor.gpus = job.process, job.pipe, job.gpus
            self.queued.remove(successor)
            self.running.append(successor)
            job.pipe[0].send(self._order(successor))
        else:
            job.pipe[0].send(None)
            job.process.join()
            for end in job.pipe:
                end.close()
        self.running.remove(job)

    def _successor(self, job: Job) -> Job | None:
        """The next run with the job's code, unless that is another model's while runs of this one lack a worker.

        A first look would otherwise wait for its model's long runs.
        """
        alike = [other for other in self.queued if job.code and other.code == job.code]
        if not alike:
            return None
        in_workers = {other.code for other in self.running if other.code}
        waiting = {other.model for other in self.queued if other.code not in in_workers}
        return alike[0] if alike[0].model == job.model or job.model not in waiting else None

    def _leaves_worker_sound(self, job: Job, result: TaskResult) -> bool:
        """After an error, also one of the compiler that the run has survived, the worker's state is not known."""
        if result.failure is not None or not job.process.is_alive():
            return False
        run = self._run(job)
        return run.manifest is not None and run.info["hardware"]["compiled"]

    def _queue_alone(self, job: Job, failure: str) -> None:
        """A speed-up must not cost a result. So a run that has failed in a worker is next, in a process of its own."""
        job.code = job.process = job.sent = None
        job.failure_in_worker = failure
        self.queued.insert(0, job)

    def _stop_sharing(self, job: Job) -> None:
        """The job has succeeded alone, so its worker was at fault. The runs are still compiled, and keep their bits."""
        if self.has_workers:
            log.warning(
                f"{_subject(job)} failed with shared code and succeeded alone, so each run now gets a process of "
                f"its own: {job.failure_in_worker}"
            )
        self.has_workers = False
        for other in self.queued:
            other.code = None


def _subject(job: Job) -> str:
    """The model and the activation of a job that shares its code."""
    assert job.task.recipe is not None
    return f"{job.task.recipe.name} with {activation_tag(job.task.recipe.model)}"


def log_name(task: Task) -> str:
    """The name of a task's log: its title without characters that a shell would need quotes for.

    If that changes more than spaces and brackets, a hash keeps the name unique.
    """
    words = re.sub(r"[()]|,(?= )", "", task.title).replace(" ", "-")
    name = re.sub(r"[^\w.,+=#:-]", "_", words)
    return f"{name}.log" if name == words else f"{name}-{identity_hash({'title': task.title})}.log"


def default_jobs(recipes: Sequence[Recipe]) -> int:
    """How many runs of these recipes to train at once: one on each core or GPU, as far as memory allows.

    Raises BadInput if a recipe asks for a device that is missing.
    """
    return max(1, min(_runs_that_fit(recipe) for recipe in recipes))


def _runs_that_fit(recipe: Recipe) -> int:
    """A run has a process for each of its devices. Small models share a GPU."""
    device = choose(recipe.hardware, recipe.model.d_model).device
    if device == "mps":
        return 1
    on_device = int(footprint.device_bytes(device) / footprint.memory_bytes(recipe, "fp32", device=device))
    if device == "cpu":
        processes = min(machine.threads(), on_device)
    else:
        gpus = len(visible_gpus())
        sharing = JOBS_PER_GPU if footprint.parameters(recipe) <= SMALL_FOR_GPU else 1
        on_each = max(1, min(sharing, machine.threads() // gpus, on_device))
        in_main_memory = int(footprint.device_bytes("cpu") / footprint.host_bytes(recipe))
        processes = min(gpus * on_each, in_main_memory)
    return processes // recipe.hardware.devices
