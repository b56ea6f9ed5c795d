"""The local launcher: parallel processes that split the cores and get dedicated GPUs if there are enough."""

import re
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import cached_property, partial
from pathlib import Path

from actbench.config import Recipe
from actbench.config.reading.resolve import validate
from actbench.config.reading.yaml_source import Source
from actbench.config.section import Positive, Section
from actbench.messages import log
from actbench.store import Run, identity_hash
from actbench.study.launchers.pool import Settings, Worker, WorkItem, end_workers, idle
from actbench.study.launchers.shared_code import (
    code_key,
    compiles_tiny_models,
    leaves_no_state,
    memory_group,
    users_activations,
)
from actbench.study.tasks import Task, TaskResult
from actbench.training.identity import activation_tag
from actbench.training.runtime import footprint, machine
from actbench.training.runtime.hardware import choose
from actbench.training.runtime.machine import visible_gpus

JOBS_PER_GPU = 4  # for models so small that one job leaves the GPU idle most of the time
SMALL_FOR_GPU = 5_000_000  # parameters


class LocalOptions(Section):
    """The options of --launcher-set."""

    jobs: Positive = 1  # how many tasks at once
    quiet: bool = True  # write messages to log files even if `jobs` is 1; parallel jobs always do


def open_launcher(runs: Path, folder: Path, given: Source) -> LocalLauncher:
    options = validate(given, LocalOptions)
    return LocalLauncher(runs, folder, options.jobs, options.quiet)


@dataclass(eq=False)
class Job:
    """A task and its log file; once started, also its worker."""

    task: Task
    log: Path | None
    recipe: Recipe | None  # the task's recipe or, for a downstream job, that of its parent run
    code: str | None = None  # the key of the compiled code that it shares with other jobs
    is_retry: bool = False  # it has failed once, and now gets a new process
    worker: Worker | None = None
    started_at: float = 0.0

    @property
    def model(self) -> str | None:
        return self.recipe.name if self.recipe else None

    @cached_property
    def activations(self) -> frozenset[str]:
        return users_activations(self.recipe) if self.recipe else frozenset()


class LocalLauncher:
    """Runs `jobs` tasks at a time in worker processes.

    Each task writes its messages to a file in `folder`/logs, and its warnings also go to `on_warning` immediately. With
    a single job and without `quiet`, messages go to the terminal instead.

    Tasks start in the given order, except that runs which share compiled code or a user's activation follow each other
    in one worker.
    """

    def __init__(self, runs: Path, folder: Path | None, jobs: int = 1, quiet: bool = False):
        self.runs, self.jobs = runs, jobs
        self.logs = folder / "logs" if folder and (quiet or jobs > 1) else None
        self.queued: list[Job] = []
        self.running: list[Job] = []
        self.on_warning: Callable[[Task, str], None] = lambda task, warning: log.warning(warning)
        self.announced: set[str] = set()  # the keys of the code that has been compiled

    def prepare(self, recipes: Sequence[Recipe]) -> None:
        """Starts the first worker in the background, so that it is ready when planning ends. Does not block."""
        if self.jobs > 1 and recipes:
            worker = Worker(self._settings(recipes[0]), builds_headers=compiles_tiny_models(recipes))
            worker.start()
            idle.add(worker)

    def submit(self, tasks: Sequence[Task]) -> list[Job]:
        jobs = []
        for task in tasks:
            log_file = self.logs / log_name(task) if self.logs else None
            recipe = Run(self.runs / task.parent).recipe if task.parent else task.recipe
            job = Job(task, log_file, recipe)
            if task.shares_code and recipe and leaves_no_state(task, recipe):
                job.code = code_key(recipe)
            jobs.append(job)
        self.queued += jobs
        return jobs

    def outcome(self, job: Job) -> TaskResult | None:
        """Returns the job's result, or None until it has ended. Also starts a queued job if there is capacity."""
        if self.queued and len(self.running) < self.jobs:
            self._start(self._next_job())
        worker = job.worker
        if worker is None:
            return None
        result = worker.result(partial(self.on_warning, job.task))
        if result is None:
            return None

        result = replace(result, seconds=time.monotonic() - job.started_at)
        self.running.remove(job)
        if result.failure is None and self._leaves_worker_reusable(job):
            if job.activations:
                worker.activations |= {job.activations, users_activations(self._runs(job)[0].recipe)}
            idle.add(worker)
            if self.queued:  # at once, because the caller may spend seconds on this result
                self._start(self._successor(job) or self._next_job(worker))
        else:
            end_workers(worker)
        if result.failure is not None and self._deserves_retry(job, worker):
            job.code = job.worker = None
            job.is_retry = True
            self.queued.insert(0, job)
            return None
        return replace(result, where=f"see {job.log}") if job.log and job.log.exists() else result

    def stop(self, signal_number: int) -> None:
        end_workers(*(job.worker for job in self.running if job.worker))
        self.running.clear()
        self.queued.clear()

    def _next_job(self, worker: Worker | None = None) -> Job:
        """Returns the job to start next, in `worker` if that one has just become free.

        This is the first queued job whose compiled code is not already loaded in a running worker, if there is one.
        But a worker is tied to the first user's activation that it runs. So among the jobs of that model and stage, a
        tied worker stays with its activation, and any other takes the built-in activations first.
        """
        in_workers = {job.code for job in self.running if job.code}
        free = [job for job in self.queued if job.code not in in_workers] or self.queued
        wanted = (worker and worker.activations) or {frozenset()}
        stage = free[0].model, bool(free[0].task.parent)
        alike = (job for job in free if (job.model, bool(job.task.parent)) == stage)
        return next((job for job in alike if job.activations in wanted), free[0])

    def _successor(self, job: Job) -> Job | None:
        """Returns the next queued job that can reuse the compiled code of `job`, if there is one.

        Returns None if the queued job belongs to another model, while runs of `job`'s own model still wait for a
        worker. Without this rule, the short runs that give an early result would wait for the long runs.
        """
        same_code = next((other for other in self.queued if job.code and other.code == job.code), None)
        if same_code is None:
            return None
        in_workers = {other.code for other in (job, *self.running) if other.code}
        waiting = {other.model for other in self.queued if other.task.recipe and other.code not in in_workers}
        return same_code if same_code.model == job.model or job.model not in waiting else None

    def _start(self, job: Job) -> None:
        settings = self._settings(job.recipe, is_follow_up=bool(job.task.parent))
        group = memory_group(job.task.recipe) if job.task.recipe else None

        def fits(worker: Worker) -> bool:
            is_reusable = not job.is_retry and group in (None, worker.memory_group) and worker.may_run(job.activations)
            return worker.settings == settings and (worker.n_tasks == 0 or is_reusable)

        job.worker = worker = idle.take(fits, job.code) or Worker(settings)
        job.started_at = time.monotonic()
        self.queued.remove(job)
        self.running.append(job)  # before starting it, so that a signal here leaves no orphan
        if worker.process.pid is None:
            worker.start()
        if job.code and job.recipe and job.code not in self.announced:
            self.announced.add(job.code)
            log.info(f"compiling {job.model} with {activation_tag(job.recipe.model)}, once for all its runs")
        if job.log:
            job.log.parent.mkdir(parents=True, exist_ok=True)
        keeps_code = job.code is not None and job.code == worker.code
        worker.code, worker.memory_group = job.code, group
        worker.send(WorkItem(job.task, self.runs, job.log, keeps_code, job.activations))

    def _settings(self, recipe: Recipe | None, is_follow_up: bool = False) -> Settings:
        """A job's share of the cores, and the GPUs that have the fewest jobs."""
        jobs_on = Counter(gpu for job in self.running if job.worker for gpu in job.worker.settings.gpus)
        devices = recipe.hardware.devices if recipe and not is_follow_up else 1
        gpus = sorted(visible_gpus(), key=lambda gpu: jobs_on[gpu])[:devices]
        threads = max(1, machine.threads() // self.jobs)
        return Settings(threads, tuple(gpus), deterministic=bool(recipe and recipe.hardware.deterministic))

    def _runs(self, job: Job) -> list[Run]:
        return [Run(self.runs / run_id) for run_id in job.task.run_ids]

    def _leaves_worker_reusable(self, job: Job) -> bool:
        """Whether the job's worker can take another task.

        After any error the worker's state is unknown, so it is not reused. This includes a compiler error that the run
        has survived.
        """
        if job.recipe and not leaves_no_state(job.task, job.recipe):
            return False
        return all(
            run.is_finished and not run.info.get("hardware", {}).get("compile_failed") for run in self._runs(job)
        )

    def _deserves_retry(self, job: Job, worker: Worker) -> bool:
        """Whether sharing a process or compiled code may have caused the job's failure. A divergence would recur."""
        has_shared = worker.n_tasks > 1 or job.code is not None
        return has_shared and not any(run.diverged for run in self._runs(job))


def log_name(task: Task) -> str:
    """The name of a task's log: its title without characters that a shell would need quotes for.

    If that changes more than spaces and brackets, a hash keeps the name unique.
    """
    words = re.sub(r"[()]|,(?= )", "", task.title).replace(" ", "-")
    name = re.sub(r"[^\w.,+=#:-]", "_", words)
    return f"{name}.log" if name == words else f"{name}-{identity_hash({'title': task.title})}.log"


def default_jobs(recipes: Sequence[Recipe]) -> int:
    """Returns how many runs of these recipes to train at once: one per core or GPU, as far as memory allows.

    Raises BadInput if a recipe asks for a device that is missing.
    """
    return max(1, min(_runs_that_fit(recipe) for recipe in recipes))


def _runs_that_fit(recipe: Recipe) -> int:
    """Returns how many runs of the recipe fit at once. A run has one process per device; small models share a GPU."""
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
