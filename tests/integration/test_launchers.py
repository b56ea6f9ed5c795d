"""Tasks run locally, on a real Slurm and on a real Ray, and survive signals, kills and lost nodes."""

import multiprocessing
import os
import re
import signal
import socket
import subprocess
import time
from unittest import mock

import pytest

from actbench import try_activations
from actbench.config import load_recipe
from actbench.store import Run
from actbench.study.launchers import local, open_launcher, pool, run_tasks
from actbench.study.tasks import Task
from actbench.training.plan import plan
from support.commands import COMMAND
from support.faults import refusal
from support.paths import ROOT

AGAIN = "again"


@pytest.fixture
def runs(tmp_path):
    return tmp_path / "runs"


@pytest.fixture
def task(tiny_recipe, runs):
    """Makes the task of a pre-training that is long enough to be disturbed, and saves only when it is stopped."""
    never = {"every_steps": 10_000}
    path = tiny_recipe("gpt", budget={"steps": 10_000}, checkpoint=never, validation=never)

    def make(*changes):
        recipe = load_recipe(path, changes)
        name = plan(recipe, runs).folder.name
        return Task(name, (name,), recipe)

    return make


def wait_for(condition, seconds=200):
    end = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < end, "timed out"
        time.sleep(0.05)


def wait_for_progress(runs, launcher=None, jobs=()):
    """Waits until each run has logged ten more rows, and checks that none has started over."""
    before = [run.metrics() for run in runs]

    def progressed():
        assert all(launcher.outcome(job) is None for job in jobs)  # this also starts queued jobs
        return all(len(run.metrics()) >= len(rows) + 10 for run, rows in zip(runs, before, strict=True))

    wait_for(progressed)
    assert all(run.metrics()[0] == rows[0] for run, rows in zip(runs, before, strict=True) if rows)


def outcome(launcher, job):
    """Waits until the job has ended, and returns why it failed."""
    while (result := launcher.outcome(job)) is None:
        time.sleep(0.05)
    return AGAIN if result.again else result.reason


def is_saved(run):
    return run.status == "interrupted" and (run.folder / "checkpoints" / "last.ckpt").exists()


def run_locally(task, runs):
    run_tasks(local.LocalLauncher(runs, None), [task], lambda task, reason: [], "stopped")


@pytest.mark.slow
def test_local_jobs_save_their_state_when_stopped_and_when_the_study_is_killed(task, runs):
    tasks = [task("seed=0"), task("seed=1")]
    trained = [Run(runs / task.title) for task in tasks]
    launcher = open_launcher("local", runs, runs / "study", {"jobs": "2"})
    wait_for_progress(trained, launcher, launcher.submit(tasks))
    launcher.stop(signal.SIGTERM)
    assert all(map(is_saved, trained))
    study = multiprocessing.get_context("spawn").Process(target=run_locally, args=(tasks[0], runs))
    study.start()
    wait_for_progress(trained[:1])
    killed_at = time.time()
    study.kill()
    wait_for(lambda: is_saved(trained[0]), seconds=30)
    assert (trained[0].folder / "checkpoints" / "last.ckpt").stat().st_mtime > killed_at - 0.1


@pytest.mark.slow
def test_a_local_job_that_dies_is_reported_with_its_signal_and_its_log(task, runs):
    launcher = open_launcher("local", runs, runs / "study", {"jobs": "2"})
    killed, refused, done = launcher.submit([task(), Task("other", ("other",), task().recipe), Task("nothing", ())])
    log = runs / "study" / "logs" / f"{killed.task.title}.log"
    wait_for(lambda: launcher.outcome(killed) or log.exists())
    killed.worker.process.kill()
    assert outcome(launcher, killed) == (
        f"the process ended with signal SIGKILL; out of memory? Use fewer --jobs, or batch.accumulate (see {log})"
    )
    assert "not other" in outcome(launcher, refused) and outcome(launcher, done) == ""


@pytest.mark.slow
def test_a_study_among_python_files_saves_its_runs_before_a_signal_to_its_group_ends_it(task, study_file, runs):
    folder = runs.parent
    for name in ("statistics.py", "random.py", "signal.py"):
        (folder / name).write_text("raise SystemExit('imported')")
    environment = {**os.environ, "PYTHONSAFEPATH": ""}
    words = [COMMAND, "study", "run", study_file(experiments=[{"recipe": "gpt.yaml", "axes": {"seed": [0]}}])]
    study, run = subprocess.Popen(words, cwd=folder, env=environment, start_new_session=True), Run(runs / task().title)
    wait_for(lambda: study.poll() is not None or run.metrics())
    os.killpg(study.pid, signal.SIGTERM)
    assert study.wait() == 128 + signal.SIGTERM and is_saved(run)


def test_each_local_job_has_its_share_of_cores_and_gpus(tiny_recipe, runs, monkeypatch):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "4,5, 6,7")
    monkeypatch.setattr("torch.cuda.device_count", lambda: 3)
    monkeypatch.setattr("torch.get_num_threads", lambda: 9)
    monkeypatch.setattr(pool.SPAWN, "Process", mock.Mock())
    launcher = local.LocalLauncher(runs, None, jobs=4)
    two = load_recipe(tiny_recipe(), ["hardware.strategy=ddp", "hardware.devices=2"])
    jobs = launcher.submit([Task("a", ()), Task("b", (), two), Task("c", ()), Task("d", ())])
    for job in jobs:
        launcher._start(job)
    variables = [call.kwargs["args"][1] for call in pool.SPAWN.Process.call_args_list]
    assert [each["CUDA_VISIBLE_DEVICES"] for each in variables] == ["4", "5,6", "4", "5"]
    assert {(each["OMP_NUM_THREADS"], each["TORCHINDUCTOR_COMPILE_THREADS"]) for each in variables} == {("2", "2")}


def slurm_command(text):
    return subprocess.run(text.split(), capture_output=True, text=True, check=True).stdout.split()


@pytest.mark.timeout(600)
@pytest.mark.slow
def test_slurm_jobs_are_reattached_requeued_and_stopped(slurm_cluster, task, runs, monkeypatch):
    """An administrator's requeue sends SIGTERM, as preemption does; the warning before the time limit is SIGUSR2."""
    monkeypatch.setattr("actbench.study.launchers.slurm.POLL_S", 1.0)
    for name, value in slurm_cluster.items():
        monkeypatch.setenv(name, value)
    arguments, queue = ("slurm", runs, runs / "study"), "squeue --noheader --array --format=%i%T"
    tasks = [task(f"seed={seed}") for seed in range(3)]
    trained = [Run(runs / task.title) for task in tasks]
    first = open_launcher(*arguments, {})
    jobs = first.submit(tasks)
    first.stop(signal.SIGTERM)  # the study's process ends; the jobs go on
    launcher = open_launcher(*arguments, {})
    assert launcher.submit(tasks) == jobs and len(slurm_command(queue)) == 3
    wait_for_progress(trained, launcher, jobs)
    slurm_command(f"scontrol requeue {jobs[0]}")
    slurm_command(f"scancel --signal=USR2 {jobs[1]} {jobs[2]}")
    wait_for(lambda: {f"{job}PENDING" for job in jobs} <= set(slurm_command(queue)))
    assert all(map(is_saved, trained))
    for job in jobs[:2]:
        slurm_command(f"scontrol update JobId={job} StartTime=now")
    wait_for_progress(trained[:2], launcher, jobs)
    slurm_command(f"scancel --signal=KILL {jobs[1]}")
    assert "the job ended: " in outcome(launcher, jobs[1])
    launcher.stop(signal.SIGINT)
    assert slurm_command(queue) == [] and is_saved(trained[0])
    short = task("budget.steps=2")
    (job,), later = launcher.submit([short]), open_launcher(*arguments, {})
    assert later.submit([Task("more", (*short.run_ids, "another"))]) == [job]
    assert outcome(later, job) == AGAIN, "the job has made only one of the task's runs"
    assert outcome(launcher, job) == "" and Run(runs / short.title).manifest
    wait_for(lambda: not slurm_command(queue))  # or its srun outlives the cluster
    assert "partition" in refusal(open_launcher(*arguments, {"partition": "gpus"}).submit, tasks)


def pairs_on_two_rungs(**where):
    """Climbs a ladder with two seeds and two steps, and returns how many pairs each rung has."""
    small = {"steps": 2, "seeds": 2, "changes": ["validation.sequences=8", "batch.sequences=2"]}
    summary = try_activations("raf", against="gelu", ladder=True, rungs=2, **small, **where)
    return [result.as_written.pairs for result in summary.results if not result.is_baseline]


@pytest.mark.slow
@pytest.mark.parametrize("option", ["gpus_per_node", "gpus_per_task"])
def test_slurm_gives_a_job_the_gpu_that_it_asks_for(slurm_cluster, runs, monkeypatch, option):
    for name, value in slurm_cluster.items():
        monkeypatch.setenv(name, value)
    launcher = open_launcher("slurm", runs, runs / "study", {option: "1", "setup": f"env >{runs}/environment"})
    (job,) = launcher.submit([Task("nothing", ())])
    assert outcome(launcher, job) == "" and "SLURM_GPUS_ON_NODE=1" in (runs / "environment").read_text()
    wait_for(lambda: not slurm_command("squeue --noheader"))


@pytest.mark.timeout(900)
@pytest.mark.slow
def test_slurm_climbs_a_ladder(slurm_cluster, runs, monkeypatch):
    monkeypatch.setattr("actbench.study.launchers.slurm.POLL_S", 1.0)
    for name, value in slurm_cluster.items():
        monkeypatch.setenv(name, value)
    assert pairs_on_two_rungs(launcher="slurm", folder=runs) == [2, 2]
    wait_for(lambda: not slurm_command("squeue --noheader"))  # or an srun outlives the cluster


@pytest.mark.timeout(900)
@pytest.mark.slow
def test_ray_climbs_a_ladder(ray_cluster, runs):
    import ray

    options = {"address": ray_cluster.address}
    assert pairs_on_two_rungs(launcher="ray", launcher_options=options, folder=runs) == [2, 2]
    ray.shutdown()


@pytest.mark.timeout(600)
@pytest.mark.slow
def test_a_ray_task_has_its_gpus_and_survives_a_lost_node_and_ctrl_c(ray_cluster, task, runs, tmp_path, capsys):
    import ray

    def visible_gpus(site):
        from actbench.study.launchers import ray as worker

        worker.perform = lambda task, runs: os.environ["CUDA_VISIBLE_DEVICES"]
        return worker.work(Task("look", ()), site)

    open_launcher("ray", runs, tmp_path, {"address": ray_cluster.address, "num_gpus": "2"})
    open_launcher("ray", runs, tmp_path, {"address": ray_cluster.address, "memory": "1e15", "accelerator_type": "T4"})
    launcher = open_launcher("ray", runs, tmp_path, {"address": ray_cluster.address})
    unmet = re.findall("no node of the cluster has (.*): the runs wait", capsys.readouterr().err)
    assert unmet == ["1 CPU and 2 GPU", "1 CPU and 1e+15 memory and 1 accelerator_type:T4"]
    look = ray.remote(num_cpus=0, max_calls=1)(visible_gpus)
    assert ray.get([look.options(num_gpus=n).remote(launcher.site) for n in (0, 1)]) == ["", "0"]
    long = task("checkpoint.every_steps=5")
    run, jobs = Run(runs / long.title), launcher.submit([long])
    wait_for_progress([run], launcher, jobs)
    ray_cluster.lose_a_node()
    wait_for(lambda: run.status == "interrupted")
    wait_for_progress([run], launcher, jobs)
    launcher.stop(signal.SIGINT)
    assert is_saved(run)
    ray.shutdown()


def test_bad_launchers_and_options_are_refused(runs):
    for name, options, message in (
        ("locl", {}, "did you mean 'local'?"),
        ("local", {"jobs": "0"}, "--launcher-set jobs=0: jobs: input should be greater than 0"),
        ("slurm", {"partitoin": "gpus"}, "did you mean 'partition'?"),
        ("slurm", {"constraint": "[a|b]"}, "constraint: "),
        ("slurm", {"time": "1:2:3:4"}, "is not a time"),
        ("slurm", {"jobs": "2"}, "--jobs: only the local launcher"),
    ):
        assert message in refusal(open_launcher, name, runs, runs, options)


def test_an_address_without_a_ray_cluster_is_refused(runs):
    pytest.importorskip("ray")
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))  # held, and never listening
        options = {"address": f"127.0.0.1:{closed.getsockname()[1]}"}
        assert "no Ray cluster at 127.0.0.1" in refusal(open_launcher, "ray", runs, runs, options)


def test_a_slurm_that_does_not_answer_is_asked_again_and_then_reported(tmp_path, monkeypatch):
    slurm = pytest.importorskip("actbench.study.launchers.slurm")
    (tmp_path / "srun").touch(mode=0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(slurm, "RETRY_S", 0)
    failed = mock.Mock(returncode=1, stderr="error: no config\nfatal: none\n")
    answers = [failed, subprocess.TimeoutExpired("squeue", 1), mock.Mock(returncode=0, stdout="7 FAILED\n"), failed]
    monkeypatch.setattr(subprocess, "run", mock.Mock(side_effect=answers))
    assert open_launcher("slurm", tmp_path, tmp_path, {}).states == {"7": "FAILED"}
    monkeypatch.setattr(slurm, "FIRST_TIMEOUT_S", 0)
    assert "does not respond: error: no config; fatal: none" in refusal(open_launcher, "slurm", tmp_path, tmp_path, {})


def test_a_slurm_job_that_makes_more_runs_than_a_task_is_reattached_to(tmp_path, monkeypatch):
    slurm = pytest.importorskip("actbench.study.launchers.slurm")
    monkeypatch.setattr(slurm.SlurmLauncher, "_queue", lambda *_: {"7": "RUNNING"})
    launcher = slurm.SlurmLauncher(tmp_path, executor := mock.Mock(folder=tmp_path), keep_jobs=False)
    slurm.DelayedSubmission(slurm.Work(Task("both", ("a", "b")), tmp_path)).dump(launcher._paths("7").submitted_pickle)
    later = slurm.SlurmLauncher(tmp_path, executor, keep_jobs=False)
    assert later.submit([Task("the rest", ("b",))]) == ["7"] and not later.partial


def test_sbatch_gets_options_as_typed_and_nothing_of_the_calling_job(tmp_path, monkeypatch):
    pytest.importorskip("submitit")
    sbatch = f'cat "$1" > {tmp_path}/script; env > {tmp_path}/env; echo Submitted batch job 8'
    for name, text in {"srun": "", "squeue": 'test -z "$SQUEUE_PARTITION"', "sbatch": sbatch}.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.chdir(tmp_path)
    variables = {"SLURM_JOB_ID": "7", "SLURM_CONF": "mine.conf", "SQUEUE_PARTITION": "other"}
    for name, value in {**variables, "PATH": f"{tmp_path}:{os.environ['PATH']}"}.items():
        monkeypatch.setenv(name, value)
    open_launcher("slurm", tmp_path, tmp_path, {"account": "0123", "exclusive": "false"}).submit([Task("a", ())])
    script, environment = ((tmp_path / name).read_text() for name in ("script", "env"))
    assert "--account=0123" in script and "exclusive" not in script and " -P " in script
    assert "#SBATCH --ntasks=1\n" in script
    assert "SLURM_JOB_ID" not in environment and "SLURM_CONF" in environment and os.environ["SLURM_JOB_ID"] == "7"


def test_times_are_read_as_slurm_reads_them():
    slurm = pytest.importorskip("actbench.study.launchers.slurm")
    times = {"90": 90, "1:30": 2, "2:00:00": 120, "1-0": 1440, "1-12:30": 2190, "0-0:0:1": 1, "1-2:3:4": 1564, "0": 0}
    assert {text: slurm.SlurmOptions(time=text).time for text in times} == times


@pytest.mark.parametrize(
    ("variable", "gpus"),
    [
        ("-1", []),
        ("", []),
        ("NoDevFiles", []),
        ("0,2,-1,1", ["0", "2"]),
        ("GPU-89ab,MIG-7f", ["GPU-89ab", "MIG-7f"]),
        ("1,0,5,2", ["1", "0"]),
    ],
)
def test_the_visible_gpus_end_at_the_first_entry_that_names_none(monkeypatch, variable, gpus):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", variable)
    monkeypatch.setattr("torch.cuda.device_count", lambda: 2)
    assert local.visible_gpus() == gpus


def test_a_job_in_a_hidden_partition_is_found(tmp_path, monkeypatch):
    pytest.importorskip("submitit")
    for name, text in {"srun": "", "squeue": 'case " $* " in *" --all "*) echo 7 RUNNING;; esac'}.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert open_launcher("slurm", tmp_path, tmp_path, {}).states == {"7": "RUNNING"}


def test_a_documented_command_for_a_cluster_asks_for_a_gpu():
    files = [
        ROOT / "README.md",
        *ROOT.glob("docs/*.md"),
        *ROOT.glob("recipes/**/*.md"),
        *ROOT.glob("recipes/**/*.yaml"),
    ]
    for file in files:
        for command in re.findall(r"actbench .*--launcher (?:slurm|ray).*", file.read_text(encoding="utf-8")):
            assert re.search(r"gpus_per_|gres=|num_gpus=", command), file
