"""Launches on an existing Ray cluster: each task is a Ray task in a fresh process, retried when its node is lost."""

import logging
import math
import os
import signal
import socket
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from actbench.config.reading.resolve import validate
from actbench.config.reading.yaml_source import Source
from actbench.config.section import Section
from actbench.errors import BadInput, Interrupted, Problem
from actbench.messages import log
from actbench.study.launchers.gpus import GpuRequest
from actbench.study.tasks import Task, TaskResult, perform
from actbench.training.runtime.hardware import use_threads
from actbench.training.runtime.signals import Stop

os.environ.setdefault("RAY_NUM_REDIS_GET_RETRIES", "1")  # Ray reads it on import; by default it tries for 15 minutes
import ray

Number = int | float


class RayOptions(Section):
    """The options of --launcher-set, with Ray's names. A task waits until a node has these resources free."""

    address: str = "auto"
    num_cpus: Number = 1
    num_gpus: Number = 0
    max_retries: int = 3
    memory: Number | None = None
    resources: dict[str, Number] | None = None
    accelerator_type: str | None = None
    scheduling_strategy: str | None = None


class Site(NamedTuple):
    """The settings that a Ray worker inherits from the process that runs the study."""

    runs: Path
    study_folder: Path
    working_folder: Path
    environment: dict[str, str]
    threads: int


def open_launcher(runs: Path, folder: Path, given: Source) -> RayLauncher:
    """Connects to the cluster at `address`. Raises BadInput if there is none, or if Ray rejects the options."""
    options = validate(given, RayOptions)
    address, needs = options.address, options.model_dump(exclude={"address"}, exclude_none=True)
    host, colon, port = address.rpartition(":")
    try:
        remote = ray.remote(**needs, max_calls=1)(work)
        if colon and port.isdecimal() and "://" not in address:  # Ray itself takes a minute to time out
            socket.create_connection((host, int(port)), timeout=10).close()
        # `try` opens one launcher to time a few steps, and a second one to train.
        ray.init(address, ignore_reinit_error=True, log_to_driver=False, logging_level=logging.ERROR)
    except (OSError, RuntimeError, TypeError, ValueError) as error:
        hint = "`ray start --head` starts one, --launcher-set address=HOST:PORT names one"
        raise BadInput(Problem(f"no Ray cluster at {address}: {error}", "--launcher ray", hint=hint)) from None
    _warn_if_no_node_fits(options)
    settings = {name: value for name, value in os.environ.items() if name.startswith("ACTBENCH_")}
    site = Site(runs.resolve(), folder.resolve(), Path.cwd(), settings, int(options.num_cpus) or 1)
    return RayLauncher(remote, site, options.num_gpus)


def _warn_if_no_node_fits(options: RayOptions) -> None:
    wanted = {"CPU": options.num_cpus, "GPU": options.num_gpus, "memory": options.memory or 0}
    wanted |= options.resources or {}
    if options.accelerator_type:
        wanted[f"accelerator_type:{options.accelerator_type}"] = 1

    def fits(resources: dict[str, Number]) -> bool:
        return all(resources.get(name, 0) >= amount for name, amount in wanted.items())

    if not any(fits(node["Resources"]) for node in ray.nodes() if node["Alive"]):
        listed = " and ".join(f"{amount:g} {name}" for name, amount in wanted.items() if amount)
        log.warning(f"no node of the cluster has {listed}: the runs wait until one joins")


def work(task: Task, site: Site) -> TaskResult:
    """Runs the task in a Ray worker, in the study's working folder and on the GPUs that Ray assigned to it.

    On SIGTERM (node shutdown) the process saves its state and exits, so that Ray retries the task elsewhere.
    """
    Stop.repeats = True
    for path in (site.study_folder, site.working_folder):
        if not path.is_dir():
            return TaskResult(f"{path} is missing on {socket.gethostname()}: all nodes must share it")
    gpus = ray.get_runtime_context().get_accelerator_ids()["GPU"]  # Ray leaves GPUs visible to CPU-only tasks
    os.environ.update(site.environment, CUDA_VISIBLE_DEVICES=",".join(gpus))
    os.chdir(site.working_folder)
    use_threads(site.threads)
    try:
        return perform(task, site.runs)
    except Interrupted as stopped:
        if stopped.signal_number == signal.SIGTERM:
            os._exit(stopped.exit_code)
        raise


class RayLauncher:
    """Hands every task to Ray, which starts it when a node is free. A job is Ray's reference to its result."""

    def __init__(self, remote: Any, site: Site, gpus: Number = 0):
        self.remote, self.site = remote, site
        self.gpus = GpuRequest(math.ceil(gpus), "num_gpus")  # a task with a fraction of a GPU sees one GPU
        self.active: set[Any] = set()

    def submit(self, tasks: Sequence[Task]) -> list[Any]:
        self.gpus.check(tasks, self.site.runs)
        self.site.study_folder.mkdir(parents=True, exist_ok=True)
        jobs = [self.remote.options(name=task.title).remote(task, self.site) for task in tasks]
        self.active.update(jobs)
        return jobs

    def outcome(self, job: Any) -> TaskResult | None:
        if not ray.wait([job], timeout=0)[0]:
            return None
        self.active.discard(job)
        try:
            return ray.get(job)
        except ray.exceptions.RayError as error:
            return TaskResult(str(error).strip().splitlines()[-1])

    def stop(self, signal_number: int) -> None:
        """Cancels all jobs; a worker receives this as a Ctrl-C."""
        for job in self.active:
            ray.cancel(job, recursive=False)
        while self.active and len(ray.wait(list(self.active), num_returns=len(self.active), timeout=0)[1]):
            time.sleep(0.1)  # poll in Python: Ray's blocking wait mishandles signals
        self.active.clear()
