"""A local study compiles once for all seeds, rates and lengths, and each run is still as if it had trained alone."""

import multiprocessing
import signal
import time
from functools import partial
from pathlib import Path
from unittest import mock

import psutil
import pytest
import torch

from actbench.store import Run
from actbench.study import load_study
from actbench.study.launchers import run_tasks
from actbench.study.launchers.local import LocalLauncher
from actbench.study.scheduler import Scheduler
from actbench.training import plan
from actbench.training.runtime import hardware
from actbench.training.shared_code.keys import can_fork, keys_worth_sharing
from support.pretraining import results, train
from support.studies import experiment, planned

pytestmark = pytest.mark.skipif(
    not can_fork(), reason="runs are forked from a template only on Linux, and without a GPU"
)

SMALL = {"model": {"n_layers": 1, "dropout": 0.0}, "budget": {"steps": 6}}
COMPILED = {"compile": "always", "device": "cpu", "precision": "fp32"}
# Its first validation changes it for the rest of the process.
LEAKING = """
import torch

slope = torch.ones(())

def mine(x):
    if not torch.is_grad_enabled() and x.shape == (256, 64):
        slope.fill_(2.0)
    return torch.relu(x) * slope
"""
# Each step of training changes it.
COUNTING = """
import torch

steps = 0

@torch.compiler.disable
def mine(x):
    global steps
    steps += x.requires_grad and x.shape == (256, 64)
    return torch.relu(x) + 0.01 * steps
"""


@pytest.fixture
def graphs(tmp_path, monkeypatch):
    """Has torch trace its graphs and run them without C++. Returns a function that counts them, over all processes."""
    record = tmp_path / "graphs"
    record.touch()

    def backend(graph, inputs, **options):
        with record.open("a") as file:
            file.write("x")
        return graph

    torch.compiler.reset()
    monkeypatch.setattr(torch, "compile", partial(torch.compile, backend=backend))
    monkeypatch.setattr(hardware, "has_compiler", lambda device: True)
    yield lambda: len(record.read_text())
    torch.compiler.reset()


def tasks_of(study, jobs=1):
    return Scheduler(planned(study), retry=False, jobs=jobs, on_progress=print).first_tasks()


def launcher_for(study, jobs=1):
    launcher = LocalLauncher(study.parent / "runs", None, jobs)
    launcher._context = multiprocessing.get_context("fork")  # so that the jobs have this test's compiler
    return launcher


def trained(study, jobs=1):
    """Trains the study, and returns its runs in its own order."""
    run_tasks(launcher_for(study, jobs), tasks_of(study), lambda task, result: [], "stopped")
    return [node.run for node in planned(study).nodes]


def test_seeds_rates_and_lengths_share_one_graph(tiny_recipe, study_file, graphs):
    recipe = tiny_recipe(**SMALL, hardware=COMPILED)
    axes = {"seed": [1, 2], "model.activation.name": ["gelu", "raf"]}
    others = {"name": ["other"], "optimizer.lr": [3e-3], "budget.steps": [3], **axes, "seed": [1]}
    study = study_file(experiments=[{"recipe": "bert.yaml", "axes": each} for each in (axes, others)])
    before = set(multiprocessing.active_children())
    runs = trained(study)
    assert graphs() == 2
    assert [run.info["hardware"]["compiled"] for run in runs] == [True] * 6
    assert set(multiprocessing.active_children()) <= before
    assert results(runs[3].folder) == results(train(recipe, "seed=2", "model.activation.name=raf", runs="alone").folder)


@pytest.mark.parametrize(("code", "is_shared"), [(LEAKING, True), (COUNTING, False)], ids=["leaking", "counting"])
def test_a_users_code_leaks_nothing_into_a_run(tiny_recipe, study_file, tmp_path, graphs, capsys, code, is_shared):
    (tmp_path / "mine.py").write_text(code)
    mine = f"{tmp_path}/mine.py:mine"
    recipe = tiny_recipe("gpt", **SMALL, hardware=COMPILED)
    _, second = trained(study_file(baseline="mine", experiments=[experiment("gpt.yaml", [mine], seeds=(1, 2))]))
    assert (graphs() == 1) == is_shared
    assert capsys.readouterr().err.count("cannot be shared") == (not is_shared)
    alone = train(recipe, "seed=2", f"model.activation.name={mine}", runs="alone")
    assert results(second.folder) == results(alone.folder)


def wait_until(condition):
    deadline = time.monotonic() + 120
    while not (value := condition()):
        assert time.monotonic() < deadline
        time.sleep(0.01)
    return value


def test_a_crash_costs_one_run_and_a_stop_none(tiny_recipe, study_file, tmp_path, graphs):
    recipe = tiny_recipe(**SMALL | {"budget": {"steps": 150}}, hardware=COMPILED, checkpoint={"every_steps": 1000})
    study = study_file(experiments=[experiment(activations=["gelu"], seeds=(1, 2))])
    launcher = launcher_for(study)
    crashing, stopped = launcher.submit(tasks_of(study))

    def has_begun(job):
        return launcher.outcome(job) or Run(tmp_path / "runs" / job.task.run_ids[0]).metrics()

    wait_until(lambda: has_begun(crashing))
    (fork,) = psutil.Process(crashing.process.pid).children()
    fork.kill()
    assert "SIGKILL" in wait_until(lambda: launcher.outcome(crashing)).failure
    wait_until(lambda: has_begun(stopped))
    launcher.stop(signal.SIGINT)
    run = Run(tmp_path / "runs" / stopped.task.run_ids[0])
    assert graphs() == 1 and run.status == "interrupted" and (run.folder / "checkpoints" / "last.ckpt").exists()
    assert results(trained(study)[1].folder) == results(train(recipe, "seed=2", runs="alone").folder)


def test_compiling_pays_for_runs_together_whichever_are_finished(tiny_recipe, study_file, graphs, monkeypatch):
    monkeypatch.setattr(plan, "COMPILING_S", 8)
    monkeypatch.setattr(plan, "STEP_S", 1)  # so it takes three runs
    monkeypatch.setattr(hardware, "bf16_is_faster", lambda device: True)
    tiny_recipe(**SMALL, hardware={"compile": "auto", "device": "cpu"})
    two_seeds = study_file(experiments=[experiment(seeds=(1, 2))])
    assert not any(task.shares_code for task in tasks_of(two_seeds))

    study = study_file(experiments=[experiment(seeds=(1,)), experiment(activations=["gelu"], seeds=(2, 3))])
    tasks = tasks_of(study)
    assert [task.shares_code for task in tasks] == [True] * 4  # RAF's only run too, like its pair
    assert not any(task.shares_code for task in tasks_of(study, jobs=None))  # on a cluster
    run_tasks(launcher_for(study), tasks[2:], lambda task, result: [], "stopped")
    used = [run.info["hardware"] for run in planned(study).finished()]
    assert [(each["compiled"], each["precision"]) for each in used] == [
        (True, "fp32")
    ] * 2  # the precision of one alone
    assert [task.shares_code for task in tasks_of(study)] == [True] * 2


@pytest.mark.parametrize(("study", "jobs", "processes"), [("findings", 2, 1), ("findings", 1, 0), ("reproduce", 2, 0)])
def test_the_compiler_is_readied_only_on_a_spare_core_and_for_compiled_runs(tmp_path, study, jobs, processes):
    launcher = LocalLauncher(tmp_path, None, jobs)
    launcher._context = mock.Mock()
    with mock.patch("actbench.training.shared_code.keys.has_compiler", return_value=True):
        launcher.prepare([job.recipe for job in load_study(Path(study)).jobs])
    assert launcher._context.Process.call_count == processes


def test_no_run_is_forked_beside_a_gpu(tiny_recipe, study_file, graphs):
    tiny_recipe(**SMALL, hardware=COMPILED)
    plans = [node.plan for node in planned(study_file(experiments=[experiment(seeds=(1, 2))])).nodes]
    assert len(keys_worth_sharing(plans)) == 2
    with mock.patch("torch.accelerator.device_count", return_value=1):
        assert not keys_worth_sharing(plans)


def test_without_a_compiler_a_study_says_once_how_much_longer_it_takes(tiny_recipe, study_file, monkeypatch, capsys):
    monkeypatch.setattr(plan, "COMPILING_S", 0)
    monkeypatch.setattr(hardware, "has_compiler", lambda device: False)
    tiny_recipe(**SMALL, hardware=COMPILED | {"compile": "auto"})
    runs = trained(study_file(experiments=[experiment(activations=["gelu"], seeds=(1, 2))]))
    assert all(run.manifest and not run.info["hardware"]["compiled"] for run in runs)
    assert capsys.readouterr().err.count("as long") == 1


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.xdist_group("both cores")
@pytest.mark.parametrize("threads", ["1", "2"])  # one graph, or one for each block
def test_forks_use_real_kernels_and_compile_more(tiny_recipe, study_file, installed, tmp_path, threads):
    """Coefficients that are unfrozen need a graph that the template does not have."""
    model = SMALL["model"] | {"activation": {"name": "poly_relu"}}
    recipe = tiny_recipe("gpt", model=model, hardware=COMPILED, optimizer={"activation": {"unfreeze_after": 2}})
    study = study_file(baseline="poly_relu", experiments=[{"recipe": "gpt.yaml", "axes": {"seed": [1, 2]}}])
    run = partial(installed, check=0, timeout=600, OMP_NUM_THREADS=threads)
    assert "cannot be shared" not in run("study", "run", study, "--jobs", 1).stderr
    run("pretrain", "-r", recipe, "--set", "seed=2", "--runs", "alone")
    (alone,) = (tmp_path / "alone").glob("*-s2-*")
    assert results(tmp_path / "runs" / alone.name) == results(alone) and Run(alone).info["hardware"]["compiled"]
