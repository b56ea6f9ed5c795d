"""Launches on a Slurm cluster through submitit: pre-training as one job array, each downstream job on its own.

submitit writes each job's task, log and result to `slurm/<job id>_...` in the study's folder. Slurm's queue shows which
of these jobs are active, so a restarted study reattaches to them.
"""

import os
import re
import shlex
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any, NoReturn

from pydantic import BeforeValidator, create_model
from submitit import JobEnvironment, SlurmExecutor
from submitit.core.utils import FailedJobError, JobPaths, pickle_load
from submitit.helpers import Checkpointable, DelayedSubmission, clean_env

from actbench.config.reading.resolve import validate
from actbench.config.reading.yaml_source import Source
from actbench.config.section import Integer, Positive, Section
from actbench.errors import BadInput, Interrupted, Problem, RunFailed
from actbench.study.launchers.gpus import GpuRequest, gpus_in_sbatch
from actbench.study.tasks import Task, TaskResult, perform
from actbench.training.runtime.hardware import use_threads
from actbench.training.runtime.machine import cores

SBATCH_OPTIONS = (  # submitit's options, with the same names as in sbatch
    "account", "comment", "constraint", "cpus_per_gpu", "cpus_per_task", "exclude", "gpus_per_node", "gpus_per_task",
    "gres", "mail_type", "mail_user", "mem", "mem_per_cpu", "mem_per_gpu", "nodelist", "partition", "qos", "wckey",
)  # fmt: skip
ENDED = {
    "BOOT_FAIL", "CANCELLED", "COMPLETED", "DEADLINE", "FAILED", "NODE_FAIL", "OUT_OF_MEMORY", "PREEMPTED", "REVOKED",
    "TIMEOUT",
}  # fmt: skip
USER_SETTINGS = ("SBATCH_", "SLURM_CLUSTERS", "SLURM_CONF", "SLURM_JWT")  # prefixes of variables
MAX_ARRAY = 1000  # Slurm's default limit is 1001
POLL_S = 10.0  # queue polling interval
FIRST_TIMEOUT_S, TIMEOUT_S, RETRY_S = 20.0, 900.0, 3.0  # squeue's first and later timeouts, and its retry delay


def _minutes(value: Any) -> int:
    """Parses a time limit in sbatch's formats, and rounds it up to whole minutes. 0 means no limit.

    The formats are [days-]hours[:minutes[:seconds]], minutes, and minutes:seconds.
    """
    match = re.fullmatch(r"(?:(\d+)-)?(\d+)(?::(\d+))?(?::(\d+))?", str(value))
    if match is None:
        raise ValueError(f"'{value}' is not a time: minutes, or as in 1-12:00:00")
    days, *parts = (int(part) if part is not None else None for part in match.groups())
    if days is None and parts[2] is None:  # it begins with the minutes
        parts = [0, *parts[:2]]
    hours, minutes, seconds = (part or 0 for part in parts)
    return 24 * 60 * (days or 0) + 60 * hours + minutes + (seconds > 0)


def _lines(value: object) -> list[str]:
    """Accepts a list of lines, or a single line without a list."""
    items = value if isinstance(value, list) else [value]
    return [str(item) for item in items]


Lines = Annotated[list[str], BeforeValidator(_lines)]


class CheckedOptions(Section):
    """The options of --launcher-set that are checked here."""

    time: Annotated[int, BeforeValidator(_minutes)] = 240
    signal_delay_s: Positive = 90
    array_parallelism: Positive = 256
    max_num_timeout: Integer = 1000
    keep_jobs: bool = False
    exclusive: bool | str = False
    setup: Lines | None = None
    teardown: Lines | None = None
    srun_args: Lines | None = None
    additional_parameters: dict[str, Any] | None = None


SlurmOptions = create_model(  # type: ignore[call-overload]
    "SlurmOptions", __base__=CheckedOptions, **dict.fromkeys(SBATCH_OPTIONS, (str | None, None))
)


def open_launcher(runs: Path, folder: Path, given: Source) -> SlurmLauncher:
    """Opens the Slurm launcher. Raises BadInput if Slurm is not installed, or if its controller does not respond."""
    options = validate(given, SlurmOptions)
    values = options.model_dump(exclude={"keep_jobs", "max_num_timeout"}, exclude_none=True)
    if not options.exclusive:
        del values["exclusive"]
    # sbatch takes gpus_per_task only with a number of tasks.
    values["additional_parameters"] = {"requeue": True, "ntasks": 1, **(options.additional_parameters or {})}
    if "cpus_per_gpu" not in values:
        cpus = values.setdefault("cpus_per_task", 1)
        # Since Slurm 22.05, srun does not inherit --cpus-per-task from sbatch.
        values["srun_args"] = [f"--cpus-per-task={cpus}", *(options.srun_args or [])]
    try:
        python = shlex.join([sys.executable, *([] if _imports_from_working_folder() else ["-P"])])
        executor = SlurmExecutor(folder.resolve() / "slurm", max_num_timeout=options.max_num_timeout, python=python)
    except RuntimeError:
        raise BadInput(Problem("no Slurm on this machine: there is no srun", "--launcher slurm")) from None
    executor.update_parameters(**values, job_name=f"actbench-{folder.name}")
    gpus = gpus_in_sbatch(values | values["additional_parameters"])
    return SlurmLauncher(runs.resolve(), executor, options.keep_jobs, gpus)


def _imports_from_working_folder() -> bool:
    """Whether this process imports from the working folder, as under `python -m`.

    Jobs may import from that folder only if this process does, because a user's file such as statistics.py could
    shadow a module.
    """
    return not {"", str(Path.cwd())}.isdisjoint(sys.path)


class Work(Checkpointable):
    """A job's callable. submitit requeues a Checkpointable job, which then resumes from the saved state."""

    def __init__(self, task: Task, runs: Path):
        self.task, self.runs = task, runs

    def __call__(self) -> TaskResult:
        """Performs the task. On a signal, saves the task's state and then ends the process.

        Slurm sends SIGTERM before it reclaims the node and, at submitit's request, SIGUSR2 before the time limit. In
        either case the job goes back into the queue, unless Slurm is ending or requeuing it already.
        """
        requeue: Any = signal.getsignal(signal.SIGUSR2)  # submitit's handler

        def leave(number: int, frame: Any = None) -> NoReturn:
            signal.signal(signal.SIGTERM, signal.SIG_IGN)  # Slurm sends it more than once
            if number == signal.SIGTERM and _is_running(JobEnvironment().job_id):
                requeue(signal.SIGUSR2)
            raise SystemExit(128 + number)

        signal.signal(signal.SIGTERM, leave)  # until training installs its own handler
        signal.signal(signal.SIGUSR2, lambda number, frame: signal.raise_signal(signal.SIGTERM))
        use_threads(int(os.environ.get("SLURM_CPUS_PER_TASK", 0)) or cores())
        try:
            return perform(self.task, self.runs)
        except Interrupted as stopped:
            leave(stopped.signal_number)


@contextmanager
def _outside_this_job() -> Iterator[None]:
    """If this process runs in a Slurm job, hides that job's environment variables, which new jobs would inherit."""
    settings = {name: value for name, value in os.environ.items() if name.startswith(USER_SETTINGS)}
    with clean_env() if "SLURM_JOB_ID" in os.environ else nullcontext():
        os.environ.update(settings)
        yield


def _is_running(job: str) -> bool:
    """Whether the job is running.

    `job` must be an array task id, as in "12_3". A plain job id will not do: one job in each array shares its id with
    the array, so that id would match all of the array's jobs.
    """
    return _squeue(f"--job={job}", "--format=%T").stdout.strip() == "RUNNING"


def _squeue(*options: str, timeout: float | None = None) -> subprocess.CompletedProcess[str]:
    """Calls squeue on all partitions, hidden ones too, without the user's default filters, such as SQUEUE_PARTITION."""
    env = {name: value for name, value in os.environ.items() if not name.startswith("SQUEUE_")}
    command = ["squeue", "--noheader", "--all", *options]
    return subprocess.run(command, capture_output=True, text=True, timeout=timeout, env=env)


class SlurmLauncher:
    """Submits the tasks of each `submit` call as one job array. Jobs outlive this process, except after Ctrl-C."""

    def __init__(self, runs: Path, executor: SlurmExecutor, keep_jobs: bool, gpus: int = 0):
        self.runs, self.executor, self.keep_jobs = runs, executor, keep_jobs
        self.gpus = GpuRequest(gpus, "gpus_per_node")
        self.active: set[str] = set()  # ids of jobs whose outcome is not known
        self.partial: set[str] = set()  # reattached jobs that cover only some of their task's runs
        self.polls_ended: Counter[str] = Counter()  # consecutive polls that found a job ended
        self.states = self._queue(FIRST_TIMEOUT_S)
        self._polled_at = time.monotonic()
        self.earlier: dict[tuple[str, ...], str] = {}  # jobs of this study that another process submitted, by run ids
        for job, state in self.states.items():
            pickle = self._paths(job).submitted_pickle
            if state not in ENDED and pickle.exists():
                try:
                    self.earlier[DelayedSubmission.load(pickle).function.task.run_ids] = job
                except Exception as error:
                    problem = f"job {job} of this study was submitted by another version of actbench ({error})"
                    raise BadInput(Problem(problem, hint=f"scancel {job}, or wait for it")) from None

    def submit(self, tasks: Sequence[Task]) -> list[str]:
        """Submits the tasks. If an earlier process's job is still working on any of a task's runs, reattaches to it."""
        jobs: dict[int, str] = {}  # by task index
        for i, task in enumerate(tasks):
            run_ids = next((ids for ids in self.earlier if not set(ids).isdisjoint(task.run_ids)), None)
            if run_ids is not None:
                jobs[i] = self.earlier.pop(run_ids)
                if not set(task.run_ids) <= set(run_ids):
                    self.partial.add(jobs[i])
        new = [i for i in range(len(tasks)) if i not in jobs]
        self.gpus.check([tasks[i] for i in new], self.runs)
        for start in range(0, len(new), MAX_ARRAY):
            part = new[start : start + MAX_ARRAY]
            try:
                with _outside_this_job():
                    submitted = self.executor.submit_array([Work(tasks[i], self.runs) for i in part])
            except FailedJobError as error:
                raise BadInput(Problem(f"sbatch: {str(error).strip().splitlines()[-1]}", "--launcher slurm")) from None
            jobs |= {i: job.job_id for i, job in zip(part, submitted, strict=True)}
        self.active.update(jobs.values())
        return [jobs[i] for i in range(len(tasks))]

    def outcome(self, job: str) -> TaskResult | None:
        """Returns the job's result, or None until it has ended.

        A job without a result file counts as ended only after two polls agree, because a shared file system may show
        the file late.
        """
        paths = self._paths(job)
        if paths.result_pickle.exists():
            outcome, value = pickle_load(paths.result_pickle)  # what the job returned, or else its traceback
            result = value if outcome == "success" else TaskResult(value.strip().splitlines()[-1])
        else:
            if time.monotonic() > self._polled_at + POLL_S:
                self._poll()
            if self.polls_ended[job] < 2:
                return None
            state = self.states.get(job, "long ago")
            lines = paths.stderr.read_text(errors="replace").split("\n") if paths.stderr.exists() else []
            last = next((line.strip() for line in reversed(lines) if line.strip()), "nothing was written")
            result = TaskResult(again=True) if state == "PREEMPTED" else TaskResult(f"the job ended: {state}; {last}")
        self.active.discard(job)
        if result.failure is not None:
            return replace(result, where=f"job {job}, log: {paths.stderr}")
        return replace(result, again=result.again or job in self.partial)

    def stop(self, signal_number: int) -> None:
        """After Ctrl-C and without `keep_jobs`, makes all jobs save their state and exit. Otherwise they continue."""
        if signal_number != signal.SIGINT or self.keep_jobs or not self.active:
            return
        self._cancel("--state=PENDING")  # first, or a pending job would start when a running job ends
        self._cancel("--state=RUNNING", "--signal=INT")
        end = time.monotonic() + self.executor.parameters["signal_delay_s"]
        while time.monotonic() < end:
            self._cancel("--state=PENDING")  # jobs that were being requeued
            self._poll()
            if all(self.states.get(job, "COMPLETED") in ENDED for job in self.active):
                break
            time.sleep(0.5)
        self._cancel()
        self.active.clear()

    def _poll(self) -> None:
        try:
            self.states = self._queue(TIMEOUT_S)
        except BadInput as error:
            raise RunFailed(f"{error}; the same command reattaches to its jobs") from None
        self._polled_at = time.monotonic()
        for job in self.active:
            ended = self.states.get(job, "COMPLETED") in ENDED
            self.polls_ended[job] = self.polls_ended[job] + 1 if ended else 0

    def _queue(self, timeout_s: float) -> dict[str, str]:
        """The state of each of the user's jobs, including jobs that ended in the last few minutes.

        Raises BadInput if Slurm does not respond within `timeout_s` seconds: it may be busy or restarting.
        """
        options = ["--format=%i %T", f"--user={os.getuid()}", "--array", "--states=all"]
        end = time.monotonic() + timeout_s
        while True:
            try:
                done = _squeue(*options, timeout=end - time.monotonic())
                if not done.returncode:
                    return dict(line.split() for line in done.stdout.splitlines())
                message = "; ".join(done.stderr.strip().splitlines()) or f"squeue ended with {done.returncode}"
            except subprocess.TimeoutExpired:
                message = f"squeue timed out after {timeout_s:.0f} s"
            if time.monotonic() + RETRY_S >= end:
                hint = "`squeue` must work here: is slurmctld up, and does SLURM_CONF name its slurm.conf?"
                raise BadInput(Problem(f"Slurm does not respond: {message}", "--launcher slurm", hint=hint))
            time.sleep(RETRY_S)

    def _paths(self, job: str) -> JobPaths:
        return JobPaths(self.executor.folder, job_id=job)

    def _cancel(self, *which: str) -> None:
        subprocess.run(["scancel", "--quiet", *which, *self.active], capture_output=True)
