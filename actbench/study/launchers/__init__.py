"""Launchers run a study's tasks on this machine, on Slurm or on Ray. Each is a module with an `open_launcher`.

A task is one pre-training run or one downstream job. A launcher submits tasks, reports which have ended, and stops
them. `run_tasks` waits for the tasks of any launcher.
"""

import importlib
import signal
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Protocol

from actbench.config.reading.resolve import apply_overrides
from actbench.config.reading.yaml_source import Source
from actbench.errors import BadInput, Problem, unknown_name_hint
from actbench.study.launchers.pool import idle
from actbench.study.tasks import Task, TaskResult
from actbench.training.runtime.signals import Signalled, interruptible

LAUNCHERS = ("local", "ray", "slurm")


class Launcher(Protocol):
    """Runs tasks in parallel, one job each. The status of a task's runs is read from the store."""

    def submit(self, tasks: Sequence[Task]) -> Sequence[Any]:
        """Starts or queues the tasks, and returns a job handle for each without waiting."""

    def outcome(self, job: Any) -> TaskResult | None:
        """Returns the job's result, or None until the job has ended."""

    def stop(self, signal_number: int) -> None:
        """Stops all jobs, and returns when each has saved its state and ended. Queued jobs never start."""


def run_tasks(
    launcher: Launcher, tasks: Sequence[Task], ended: Callable[[Task, TaskResult], Sequence[Task]], stopped: str
) -> None:
    """Runs the tasks. As each one ends, calls `ended(task, result)` and submits the tasks that it returns.

    After a signal, waits until all jobs have saved their state and ended, then raises Interrupted with the message
    `stopped`.
    """
    with idle.keeping(), interruptible(stopped):
        try:
            jobs = dict(zip(launcher.submit(tasks), tasks, strict=True)) if tasks else {}
            while jobs:
                for job in list(jobs):
                    result = launcher.outcome(job)
                    if result is not None:
                        task = jobs.pop(job)
                        following = [task] if result.again else ended(task, result)
                        if following:
                            jobs.update(zip(launcher.submit(following), following, strict=True))
                time.sleep(0.05 + len(jobs) / 2000)  # polling cluster jobs reads files on a shared disk
        except BaseException as error:
            launcher.stop(error.number if isinstance(error, Signalled) else signal.SIGTERM)
            raise


def open_launcher(name: str, runs: Path, folder: Path, options: Mapping[str, str]) -> Launcher:
    """Opens the launcher `name` for the runs' folder `runs`. Its own files go to the study's `folder`.

    Raises BadInput for an unknown name or option, or if the launcher's requirements are missing.
    """
    if name not in LAUNCHERS:
        raise BadInput(Problem(f"unknown launcher '{name}'", "--launcher", hint=unknown_name_hint(name, LAUNCHERS)))
    try:
        module = importlib.import_module(f"{__name__}.{name}")
    except ModuleNotFoundError as error:
        message, hint = f"{error.name} is not installed", f"pip install {error.name}"
        raise BadInput(Problem(message, f"--launcher {name}", hint=hint)) from None
    if "jobs" in options and name != "local":
        raise BadInput(
            Problem("only the local launcher has this option", "--jobs", hint="on a cluster, use --launcher-set")
        )
    source = apply_overrides(Source({}), [f"{key}={text}" for key, text in options.items()], "--launcher-set")
    launcher: Launcher = module.open_launcher(runs, folder, source)
    return launcher
