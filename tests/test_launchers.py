"""Tasks on this machine, on a real Slurm and on a real Ray: signals, kills and lost nodes cost nothing but time."""

import json
import multiprocessing
import os
import pickle
import signal
import socket
import subprocess
import sys
import time
from unittest import mock

import pytest
import torch

from actbench.config import load_recipe
from actbench.errors import BadInput
from actbench.store import Run
from actbench.study.launchers import AGAIN, launcher_names, local, open_launcher
from actbench.study.tasks import Task, perform
from actbench.training.plan import plan
from actbench.training.pretrain import pretrain


@pytest.fixture
def task(tiny_recipe, tmp_path):
    """The pre-training of a tiny model with a seed, in tmp_path/runs: long enough to be disturbed."""
    never = {"every_steps": 10_000}  # but when it is stopped
    path = tiny_recipe("gpt", budget={"steps": 600}, checkpoint=never, validation=never)

    def make(seed, *changes):
        recipe = load_recipe(path, [f"seed={seed}", *changes])
        name = plan(recipe, tmp_path / "runs", lambda _: None).folder.name
        return Task(name, (name,), recipe)

    return make


def steps(folder):
    """How many steps the run has logged."""
    path = folder / "metrics.jsonl"
    lines = path.read_text().splitlines(keepends=True) if path.exists() else []
    return max((json.loads(line)["step"] for line in lines if line.endswith("\n")), default=0)


def wait_for(condition, seconds=200):
    end = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < end, "waited in vain"
        time.sleep(0.05)


def progressed(launcher, jobs, folders):
    """Waits until all runs have got ten steps further."""
    before = [steps(folder) for folder in folders]

    def further():
        outcomes = [launcher.outcome(job) for job in jobs]  # which starts those that wait for room
        assert outcomes == [None] * len(jobs), outcomes
        return all(steps(folder) > n + 9 for folder, n in zip(folders, before, strict=True))

    wait_for(further)


def outcome(launcher, job):
    """Why the job failed, or "", once it has ended."""
    reasons = []
    wait_for(lambda: reasons.append(launcher.outcome(job)) or reasons[-1] is not None)
    return reasons[-1]


def assert_saved(folder):
    assert Run(folder).status == "interrupted" and steps(folder) > 0
    assert (folder / "checkpoints" / "last.ckpt").exists()


def assert_whole(folder, task, tmp_path):
    """The run ended with the bits of one that nothing disturbed."""
    whole = pretrain(plan(task.recipe, tmp_path / "whole", lambda _: None), resume=False, say=lambda _: None)
    assert Run(folder).manifest["files"]["model.safetensors"] == whole.manifest["files"]["model.safetensors"]


STUDY = """
import pickle, sys, time
from pathlib import Path
from actbench.study.launchers.local import LocalLauncher
if __name__ == "__main__":
    task, runs = pickle.load(open(sys.argv[1], "rb"))
    launcher = LocalLauncher(runs, None)
    (job,) = launcher.submit([task])
    while launcher.outcome(job) is None:
        time.sleep(0.1)
"""


@pytest.mark.timeout(600)
def test_on_this_machine_a_signal_and_a_kill_lose_no_work(task, tmp_path):
    """SIGTERM to the jobs, then SIGKILL to the process that started them: no job outlives it."""
    runs, tasks = tmp_path / "runs", [task(seed) for seed in range(2)]
    folders = [runs / one.run_ids[0] for one in tasks]
    launcher = open_launcher("local", runs, runs / "study", {"jobs": "2"})
    progressed(launcher, launcher.submit(tasks), folders)
    launcher.stop(signal.SIGTERM)
    for folder in folders:
        assert_saved(folder)
    (tmp_path / "task.pickle").write_bytes(pickle.dumps((tasks[0], runs)))
    (tmp_path / "study.py").write_text(STUDY)
    reached = steps(folders[0])
    study = subprocess.Popen([sys.executable, tmp_path / "study.py", tmp_path / "task.pickle"])
    wait_for(lambda: steps(folders[0]) > reached + 9)
    study.kill()
    study.wait()
    wait_for(lambda: Run(folders[0]).status == "interrupted")
    assert_saved(folders[0])
    assert perform(tasks[0], runs) == ""
    assert_whole(folders[0], tasks[0], tmp_path)


def test_a_job_that_dies_is_told_with_its_signal_and_its_log(tmp_path, tiny_recipe):
    own = tmp_path / "mine.py"
    own.write_text(
        "import multiprocessing, os, signal\nfrom actbench.activations import Activation\n\n\n"
        "class Dies(Activation):\n    def compute(self, x):\n"
        "        if multiprocessing.parent_process():\n            os.kill(os.getpid(), signal.SIGKILL)\n"
        "        return x\n"
    )
    recipe = load_recipe(tiny_recipe("gpt"), [f"model.activation.name={own}:Dies"])
    launcher = open_launcher("local", tmp_path, tmp_path / "study", {"jobs": "2"})
    jobs = launcher.submit([Task("pretrain (it)", ("a",), recipe), Task("nothing", ())])
    log = tmp_path / "study" / "logs" / "pretrain-it.log"
    assert outcome(launcher, jobs[0]) == f"the process ended with signal SIGKILL (see {log})"
    assert outcome(launcher, jobs[1]) == ""


def test_each_local_job_has_its_share_of_cores_and_gpus(tiny_recipe, tmp_path, monkeypatch):
    """Its own GPUs, while they go round."""
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "4,5, 6")
    monkeypatch.setattr(torch, "get_num_threads", lambda: 9)
    launcher = local.LocalLauncher(tmp_path, tmp_path, jobs=4)
    monkeypatch.setattr(launcher._context, "Process", mock.Mock())
    two = load_recipe(tiny_recipe(), ["hardware.strategy=ddp", "hardware.devices=2"])
    jobs = launcher.submit([Task("one", ("a",)), Task("two", ("b",), two), Task("c", ("c",)), Task("d", ("d",))])
    for job in jobs:
        launcher._start(job)
    assert [job.gpus for job in jobs] == [["4"], ["5", "6"], ["4"], ["5"]]
    assert {call.kwargs["args"][4] for call in launcher._context.Process.call_args_list} == {2}, "threads"
    monkeypatch.setattr(local, "perform", lambda task, runs: os.environ["CUDA_VISIBLE_DEVICES"])
    monkeypatch.setattr(signal, "signal", lambda *_: None)  # this is not a job's process
    receiver, sender = multiprocessing.Pipe(duplex=False)
    local._work(sender, Task("x", ("a",)), tmp_path, None, 1, ["5"])
    assert receiver.recv() == "5"


@pytest.fixture
def on_slurm(slurm_cluster, tmp_path, monkeypatch):
    """Opens a launcher over tmp_path/runs; it looks at the queue often."""
    slurm = pytest.importorskip("actbench.study.launchers.slurm")
    for name, value in slurm_cluster.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(slurm, "QUEUE_S", 1.0)
    return lambda **options: open_launcher("slurm", tmp_path / "runs", tmp_path / "runs" / "study", options)


def queue(columns):
    """What squeue says of all jobs."""
    command = ["squeue", "--noheader", "--array", f"--format={columns}"]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.split()


@pytest.mark.timeout(600)
@pytest.mark.slow
def test_on_slurm_jobs_are_taken_up_requeued_and_stopped(on_slurm, task, tmp_path):
    """An administrator's requeue sends SIGTERM, as preemption does; the warning before the time is up is SIGUSR2."""
    runs, tasks = tmp_path / "runs", [task(0), task(1), task(2)]
    folders = [runs / one.run_ids[0] for one in tasks]
    first = on_slurm()
    jobs = first.submit(tasks)
    first.stop(signal.SIGTERM)  # the study's process ends; the jobs go on
    launcher = on_slurm()
    assert launcher.submit(tasks) == jobs and len(queue("%i")) == 3
    (nothing,) = launcher.submit([Task("nothing", ())])
    progressed(launcher, jobs, folders)
    subprocess.run(["scontrol", "requeue", jobs[0]], check=True)
    subprocess.run(["scancel", "--signal=USR2", *jobs[1:]], check=True)
    wait_for(lambda: {f"{job}PENDING" for job in jobs} <= set(queue("%i%T")))
    for folder in folders:
        assert_saved(folder)
    assert outcome(launcher, nothing) == ""  # which has had no room until now
    for job in jobs:
        subprocess.run(["scontrol", "update", f"JobId={job}", "StartTime=now"], check=True)
    progressed(launcher, jobs, folders)
    subprocess.run(["scancel", "--signal=KILL", jobs[1]], check=True)
    reason = outcome(launcher, jobs[1])
    assert "the job ended: " in reason and jobs[1] in reason
    launcher.stop(signal.SIGINT)
    assert queue("%i") == []
    assert_saved(folders[0])
    assert perform(tasks[0], runs) == ""
    assert_whole(folders[0], tasks[0], tmp_path)
    (job,), later = launcher.submit(tasks[:1]), on_slurm()
    assert later.submit([Task("more", (*tasks[0].run_ids, "another"))]) == [job]
    assert outcome(later, job) == AGAIN, "the job has made only one of the task's runs"
    wait_for(lambda: not queue("%i"))  # or its srun outlives the cluster
    with pytest.raises(BadInput, match="partition"):
        on_slurm(partition="gpus").submit(tasks[2:])


@pytest.mark.timeout(600)
@pytest.mark.slow
def test_on_ray_a_task_has_its_gpus_and_a_lost_node_and_ctrl_c_lose_no_work(ray_cluster, task, tmp_path):
    ray = pytest.importorskip("ray")
    one = task(0, "budget.steps=2000", "checkpoint.every_steps=10")
    folder = tmp_path / "runs" / one.run_ids[0]
    launcher = open_launcher("ray", tmp_path / "runs", tmp_path / "study", {"address": ray_cluster.address})
    (tmp_path / "study").mkdir()

    def seen(*place):
        from actbench.study.launchers import ray as worker

        worker.perform = lambda task, runs: f"GPUs {os.environ['CUDA_VISIBLE_DEVICES']}"
        return worker.do(Task("look", ()), *place)

    look = ray.remote(num_cpus=0, max_calls=1)(seen)
    assert ray.get([look.options(num_gpus=n).remote(*launcher.place) for n in (0, 1)]) == ["GPUs ", "GPUs 0"]
    jobs = launcher.submit([one])
    progressed(launcher, jobs, [folder])
    described = (folder / "run.json").read_bytes()
    ray_cluster.lose_a_node()
    wait_for(lambda: Run(folder).status == "interrupted")
    progressed(launcher, jobs, [folder])
    launcher.stop(signal.SIGINT)
    assert_saved(folder)
    assert (folder / "run.json").read_bytes() == described, "it did not start over"
    ray.shutdown()


def test_what_a_launcher_does_not_take_is_told(tmp_path, monkeypatch):
    (tmp_path / "srun").touch(mode=0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    silent = socket.socket()  # nobody listens
    silent.bind(("127.0.0.1", 0))
    nobody = {"address": f"127.0.0.1:{silent.getsockname()[1]}"}
    for name, options, message in (
        ("locl", {}, "did you mean 'local'?"),
        ("local", {"job": "2"}, "did you mean 'jobs'?"),
        ("local", {"jobs": "0"}, "--launcher-set jobs=0: jobs: input should be greater than 0"),
        ("slurm", {"partitoin": "gpus"}, "did you mean 'partition'?"),
        ("slurm", {"time": "soon"}, "--launcher-set time=soon: time: 'soon' is not a time"),
        ("slurm", {"time": "1:2:3:4"}, "is not a time"),
        ("slurm", {"keep_jobs": "perhaps"}, "keep_jobs: input should be a valid boolean, not 'perhaps'"),
        ("slurm", {"max_num_timeout": "many"}, "max_num_timeout: input should be a valid integer"),
        ("slurm", {"additional_parameters": "x"}, "additional_parameters: input should be keys and values"),
        ("ray", nobody, f"no Ray cluster at {nobody['address']}"),
        ("ray", {"jobs": "2"}, "--jobs: only the local launcher"),
        ("ray", {**nobody, "num_cpus": "two"}, "launcher-set"),
    ):
        with pytest.raises(BadInput) as caught:
            open_launcher(name, tmp_path, tmp_path / "study", options)
        assert message in str(caught.value), (name, options)
    assert launcher_names() == ["local", "ray", "slurm"]


def test_a_slurm_that_does_not_answer_is_asked_again_and_then_told(tmp_path, monkeypatch):
    slurm = pytest.importorskip("actbench.study.launchers.slurm")
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setattr(slurm, "AGAIN_S", 0.05)
    calls = tmp_path / "calls"

    def opened(does, patience):
        calls.write_text("")
        monkeypatch.setattr(slurm, "OPENING_S", patience)
        for name, script in {"srun": "", "squeue": f"echo >> {calls}\n{does}\n"}.items():
            (tmp_path / name).write_text(f"#!/bin/sh\n{script}")
            (tmp_path / name).chmod(0o755)
        return open_launcher("slurm", tmp_path / "runs", tmp_path / "runs" / "study", {})

    for does, message in (
        ("echo 'error: no config' >&2; echo 'fatal: none' >&2; exit 1", "error: no config; fatal: none"),
        ("exit 3", "squeue ended with 3"),
        ("exec sleep 60", "s in vain"),
    ):
        with pytest.raises(BadInput, match=r"--launcher slurm: Slurm does not answer: .*slurmctld") as caught:
            opened(does, 0.5)
        assert message in str(caught.value)
    assert opened(f"[ $(wc -l < {calls}) -ge 3 ] || exit 1", 30.0).states == {}
    assert calls.read_text() == "\n" * 3


def test_a_follow_up_that_a_living_job_does_in_part_is_not_submitted():
    slurm = pytest.importorskip("actbench.study.launchers.slurm")
    launcher = object.__new__(slurm.SlurmLauncher)
    launcher.living, launcher.former = set(), {("a", "b"): "7", ("c",): "8"}
    assert launcher.submit([Task("the rest", ("b",))]) == ["7"] and launcher.former == {("c",): "8"}


def test_times_are_read_as_slurm_reads_them():
    slurm = pytest.importorskip("actbench.study.launchers.slurm")
    times = {"90": 90, "1:30": 2, "2:00:00": 120, "1-0": 1440, "1-12:30": 2190, "0-0:0:1": 1, "1-2:3:4": 1564, "0": 0}
    assert {text: slurm._minutes(text) for text in times} == times
