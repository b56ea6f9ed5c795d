"""The local launcher: parallel processes that split the cores and get dedicated GPUs if there are enough."""

from __future__ import annotations

import os
import re
import signal
import sys
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from multiprocessing.connection import Connection
from multiprocessing.context import ForkServerContext
from pathlib import Path
from typing import Any

from actbench.config import Recipe
from actbench.config.section import Positive, Section
from actbench.errors import Interrupted
from actbench.store import identity_hash
from actbench.study.tasks import Task, TaskResult, perform
from actbench.training.runtime import footprint, machine
from actbench.training.runtime.hardware import choose, use_threads
from actbench.training.runtime.machine import visible_gpus
from actbench.training.runtime.processes import fork_server
from actbench.training.runtime.signals import leave_signals_to_parent

# A fork server imports these once and forks a clean process per task, which has no import cost and inherits no other
# task's memory, threads or compiled code.
PRELOADED = ["actbench.training.pretrain", "actbench.training.finetuning.finetune", "actbench.study.tasks"]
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
    """A task and its log file; once started, also its process, the pipe for its result, and its GPUs."""

    task: Task
    log: Path | None
    process: Any = None
    pipe: tuple[Connection, ...] = ()  # both ends stay open here, so that a killed process is no end of file
    gpus: list[str] = field(default_factory=list)


class LocalLauncher:
    """Forks a process for each task. Where several run at once, each writes its messages to a file in `folder`/logs."""

    def __init__(self, runs: Path, folder: Path | None, jobs: int = 1, quiet: bool = False):
        self.runs, self.jobs = runs, jobs
        self.logs = folder / "logs" if folder and (quiet or jobs > 1) else None
        self.running: list[Job] = []

    @cached_property
    def _context(self) -> ForkServerContext:
        return fork_server(PRELOADED)

    def submit(self, tasks: Sequence[Task]) -> list[Job]:
        if self.logs is None:
            return [Job(task, log=None) for task in tasks]
        return [Job(task, self.logs / log_name(task)) for task in tasks]

    def outcome(self, job: Job) -> TaskResult | None:
        """Also starts a queued job as soon as a slot is free."""
        if job.process is None and len(self.running) < self.jobs:
            self._start(job)
        if job.process is None or job.process.is_alive():
            return None
        self.running.remove(job)
        with job.pipe[0] as receiver, job.pipe[1]:
            result = receiver.recv() if receiver.poll() else TaskResult()
        code = job.process.exitcode
        if code and result.failure is None:
            how = f"signal {signal.Signals(-code).name}" if code < 0 else f"exit code {code}"
            hint = "; out of memory? Use fewer --jobs, or batch.accumulate" if code == -signal.SIGKILL else ""
            result = TaskResult(f"the process ended with {how}{hint}")
        return replace(result, where=f"see {job.log}") if job.log and job.log.exists() else result

    def stop(self, signal_number: int) -> None:
        started = [job.process for job in self.running if job.process.pid is not None]
        for process in started:
            process.terminate()
        for process in started:
            process.join()
        self.running.clear()

    def _start(self, job: Job) -> None:
        if job.log:
            job.log.parent.mkdir(parents=True, exist_ok=True)
        jobs_on = Counter(gpu for other in self.running for gpu in other.gpus)
        devices = job.task.recipe.hardware.devices if job.task.recipe else 1
        job.gpus = sorted(visible_gpus(), key=lambda gpu: jobs_on[gpu])[:devices]
        job.pipe = self._context.Pipe(duplex=False)
        threads = max(1, machine.threads() // self.jobs)
        arguments = (job.pipe[1], job.task, self.runs, job.log, threads, job.gpus)
        job.process = self._context.Process(target=_work, args=arguments)
        self.running.append(job)  # before starting it, so that a signal here leaves no orphan
        job.process.start()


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


def _work(sender: Connection, task: Task, runs: Path, log: Path | None, threads: int, gpus: list[str]) -> None:
    leave_signals_to_parent()
    if log is not None:
        with log.open("a") as file:
            for stream in (sys.stdout, sys.stderr):
                stream.flush()
                os.dup2(file.fileno(), stream.fileno())
    use_threads(threads)
    if gpus:
        os.environ["CUDA_VISIBLE_DEVICES"] = ",".join(gpus)
    try:
        result = perform(task, runs)
        sender.send(result if log else replace(result, warnings=()))  # without a log, the user has seen them
    except Interrupted as error:
        raise SystemExit(error.exit_code) from None
