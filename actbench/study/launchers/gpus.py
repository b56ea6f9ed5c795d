"""Counts the GPUs that a cluster job requests, and checks that number against what its runs use.

A cluster gives a job only the GPUs that it requests. Without a GPU, `hardware.device: auto` silently uses the CPU.
"""

import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from actbench.errors import BadInput, Problem
from actbench.messages import log
from actbench.report.numbers import plural
from actbench.store import Run
from actbench.study.tasks import Task

GPU_OPTIONS = ("gpus", "gpus_per_node", "gpus_per_socket", "gpus_per_task")  # of sbatch, as in "2" or "a100:2"
RESOURCE_OPTIONS = ("gres", "tres_per_task")  # as in "gpu:a100:2,scratch:10G" or "gres/gpu=2"
SHARED_GPU = ("mps", "shard")  # resources that are a part of one GPU


@dataclass
class GpuRequest:
    """Each job asks for `count` GPUs. `option` is the key of --launcher-set that changes the number."""

    count: int
    option: str
    has_warned: bool = False

    def check(self, tasks: Sequence[Task], runs: Path) -> None:
        """Raises BadInput if a job requests too few GPUs for its run.

        Warns once if the jobs request no GPU, or more GPUs than they use.
        """
        tasks = [task for task in tasks if _device(task, runs) != "cpu"]
        # Downstream jobs use one GPU, but share the launcher's options with pre-training, which decides the number.
        devices = {task.recipe.name: task.recipe.hardware.devices for task in tasks if task.recipe}
        if tasks and not self.count:
            hint = f"--launcher-set {self.option}={max(devices.values(), default=1)}"
            self._warn_once(f"the jobs ask for no GPU, so expect them to run on CPUs (add {hint})")
            return
        for name in sorted(devices, key=devices.__getitem__, reverse=True):
            message = f"each job asks for {plural(self.count, 'GPU')}, but {name} trains on {devices[name]}"
            only = f"--only {name} " if len(set(devices.values())) > 1 else ""
            hint = f"use {only}--launcher-set {self.option}={devices[name]}"
            if devices[name] > self.count:
                raise BadInput(Problem(message, hint=hint))
            if devices[name] < self.count:
                self._warn_once(f"{message} ({hint})")

    def _warn_once(self, warning: str) -> None:
        if not self.has_warned:
            log.warning(warning)
        self.has_warned = True


def _device(task: Task, runs: Path) -> str:
    """The `hardware.device` of the task's recipe or, for a downstream job, of its parent run."""
    if task.recipe:
        return task.recipe.hardware.device
    if task.parent:
        return Run(runs / task.parent).recipe.hardware.device
    return "auto"


def gpus_in_sbatch(options: Mapping[str, object]) -> int:
    """Counts the GPUs that a single-task job requests, from `options` or the overriding SBATCH_* variables."""
    given = {name.replace("-", "_"): str(value) for name, value in options.items()}
    counts = []
    for name in (*GPU_OPTIONS, *RESOURCE_OPTIONS):
        value = os.environ.get(f"SBATCH_{name.upper()}") or given.get(name)
        if value:
            prefix = "gpu:" if name in GPU_OPTIONS else ""
            counts.append(sum(_gpus_in_resource(prefix + entry) for entry in value.split(",")))
    return max(counts, default=0)


def _gpus_in_resource(resource: str) -> int:
    """Returns the number of GPUs in a Slurm resource, written as name[:type][:count]."""
    fields = re.split("[:=]", re.sub("^gres[/:]", "", resource))
    if fields[0] in SHARED_GPU:
        return 1
    if fields[0] != "gpu":
        return 0
    return int(fields[-1]) if fields[-1].isdecimal() else 1
