"""The local launcher: parallel processes that split the cores and get dedicated GPUs if there are enough."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from multiprocessing.connection import Connection
from multiprocessing.context import ForkServerContext
from pathlib import Path
from threading import Thread
from typing import Any

from actbench.config import Recipe
from actbench.config.section import Positive, Section
from actbench.messages import log
from actbench.store import identity_hash
from actbench.study.launchers.template import Compiled, Order, do_task, prepare_compiler, result_of, serve_as_template
from actbench.study.tasks import Task, TaskResult
from actbench.training.identity import activation_tag
from actbench.training.runtime import footprint, machine
from actbench.training.runtime.hardware import choose
from actbench.training.runtime.machine import visible_gpus
from actbench.training.runtime.processes import fork_server
from actbench.training.shared_code.keys import code_key, compiles_tiny_models

# A fork server imports these once and forks a clean process per task, which has no import cost and inherits no other
# task's memory or threads.
PRELOADED = ["actbench.training.pretrain", "actbench.training.finetuning.finetune", "actbench.study.launchers.template"]
JOBS_PER_GPU = 4  # of models so small that their kernels leave it idle most of the time
SMALL_FOR_GPU = 5_000_000  # parameters


class Options(Section):
    """The options of --launcher-set."""

    jobs: Positive = 1  # how many tasks at once
    quiet: bool = False  # whether a single job also writes its messages to a log, as several jobs do


def open_launcher(runs: Path, folder: Path, options: Options) -> LocalLauncher:
    """Opens the local launcher, which has no requirements."""
    return LocalLauncher(runs, folder, options.jobs, options.quiet)


@dataclass(eq=False)
class Job:
    """A task and its log file; once started, also its process, the pipe to that, and its GPUs."""

    task: Task
    log: Path | None
    code: str | None = None  # the key of the compiled code that it shares with others. Its process is then a template
    is_compiling: bool = False  # its template has not yet begun a run
    process: Any = None
    pipe: tuple[Connection, ...] = ()  # both ends stay open here, so that a killed process is no end of file
    gpus: list[str] = field(default_factory=list)


class LocalLauncher:
    """Forks a process for each task. Where several run at once, each writes its messages to a file in `folder`/logs.

    Tasks start in their order, except that runs which share compiled code follow each other in one template.
    """

    def __init__(self, runs: Path, folder: Path | None, jobs: int = 1, quiet: bool = False):
        self.runs, self.jobs = runs, jobs
        self.logs = folder / "logs" if folder and (quiet or jobs > 1) else None
        self.queued: list[Job] = []
        self.running: list[Job] = []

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
            code = code_key(task.recipe) if task.recipe and task.shares_code else None
            jobs.append(Job(task, log_file, code))
        self.queued += jobs
        return jobs

    def outcome(self, job: Job) -> TaskResult | None:
        """Also starts a queued job as soon as a slot is free."""
        if self.queued and len(self.running) < self.jobs:
            self._start(self._next_job())
        if job.process is None:
            return None
        result = self._result_of_template(job) if job.code else self._result_of_process(job)
        if result is None:
            return None
        self._release(job)
        return replace(result, where=f"see {job.log}") if job.log and job.log.exists() else result

    def stop(self, signal_number: int) -> None:
        started = [job.process for job in self.running if job.process.pid is not None]
        for process in started:
            process.terminate()
        for process in started:
            process.join()
        self.running.clear()
        self.queued.clear()

    def _next_job(self) -> Job:
        """The first queued job whose code no template has. Only if there is none is the same code loaded twice."""
        in_templates = {job.code for job in self.running if job.code}
        return next((job for job in self.queued if job.code not in in_templates), self.queued[0])

    def _start(self, job: Job) -> None:
        jobs_on = Counter(gpu for other in self.running for gpu in other.gpus)
        devices = job.task.recipe.hardware.devices if job.task.recipe else 1
        job.gpus = sorted(visible_gpus(), key=lambda gpu: jobs_on[gpu])[:devices]
        job.pipe = self._context.Pipe()
        job.is_compiling = job.code is not None
        if job.code and all(other.code != job.code for other in self.running):
            log.info(f"compiling {_subject(job)}, once for all its runs")
        target = serve_as_template if job.code else do_task
        job.process = self._context.Process(target=target, args=(job.pipe[1], self._order(job)))
        self.queued.remove(job)
        self.running.append(job)  # before starting it, so that a signal here leaves no orphan
        job.process.start()

    def _order(self, job: Job) -> Order:
        if job.log:
            job.log.parent.mkdir(parents=True, exist_ok=True)
        return Order(job.task, self.runs, job.log, max(1, machine.threads() // self.jobs), job.gpus)

    def _result_of_process(self, job: Job) -> TaskResult | None:
        if job.process.is_alive():
            return None
        return result_of(_received(job), job.process.exitcode)

    def _result_of_template(self, job: Job) -> TaskResult | None:
        has_ended = not job.process.is_alive()  # asked first, so that its last message cannot be missed
        message = _received(job)
        if isinstance(message, Compiled):
            job.is_compiling = False
            if message.obstacle:
                self._queue_without_template(job, message.obstacle)
            return None
        if message is not None or not has_ended:
            return message
        result = result_of(None, job.process.exitcode)
        if job.is_compiling:
            self._queue_without_template(job, result.reason)
            return None
        return result

    def _queue_without_template(self, job: Job, reason: str) -> None:
        """Gives a process of its own to the job, whose template was of no use, and to all that have its code."""
        log.warning(f"the compiled code of {_subject(job)} cannot be shared, so each run starts anew: {reason}")
        for other in (job, *self._queued_like(job)):
            other.code = None
        self._release(job)
        job.process = None
        self.queued.insert(0, job)

    def _release(self, job: Job) -> None:
        """Hands the job's template on to the next run with the same code. Any other process ends here."""
        waiting = self._queued_like(job)
        if waiting and job.process.is_alive():
            successor = waiting[0]
            successor.process, successor.pipe, successor.gpus = job.process, job.pipe, job.gpus
            self.queued.remove(successor)
            self.running.append(successor)
            job.pipe[0].send(self._order(successor))
        else:
            job.process.kill()  # a template has nothing to save
            job.process.join()
            for end in job.pipe:
                end.close()
        self.running.remove(job)

    def _queued_like(self, job: Job) -> list[Job]:
        return [other for other in self.queued if job.code and other.code == job.code]


def _subject(job: Job) -> str:
    """The model and the activation of a job that shares its code."""
    assert job.task.recipe is not None
    return f"{job.task.recipe.name} with {activation_tag(job.task.recipe.model)}"


def _received(job: Job) -> Any:
    """The next message from the job's process; None if there is none yet."""
    return job.pipe[0].recv() if job.pipe[0].poll() else None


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
