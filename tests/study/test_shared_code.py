"""A local study reuses its workers and their compiled code, and each run is still as if it had trained alone."""

import multiprocessing
import os
import shutil
import signal
import time
from collections import Counter
from contextlib import chdir
from dataclasses import replace
from functools import partial
from pathlib import Path
from unittest import mock

import psutil
import pytest
import torch

from actbench.config import load_recipe
from actbench.errors import Diverged
from actbench.messages import log
from actbench.store import Run
from actbench.study import load_study
from actbench.study.follow_ups import ClassificationFollowUp, plan_finetuning_runs
from actbench.study.launchers import pool, run_tasks
from actbench.study.launchers.local import LocalLauncher
from actbench.study.launchers.shared_code import code_key, keys_worth_sharing, leaves_no_state, memory_group
from actbench.study.scheduler import Scheduler
from actbench.study.tasks import Task
from actbench.training import plan
from actbench.training.finetuning.finetune import finetune
from actbench.training.loop import Loop
from actbench.training.runtime import hardware
from support.pretraining import results, train
from support.studies import Here, experiment, finetuning, planned
from support.toy_finetuning import plans
from support.workers import in_workers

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
# Its first validation changes a setting of torch, and one of its functions. Both change the next run's training.
MEDDLING = """
import torch

def mine(x):
    if not torch.is_grad_enabled() and x.shape == (256, 64):
        torch.set_deterministic_debug_mode("warn")
        torch.relu = lambda x: x.clamp(min=-0.1)
    return torch.relu(x) * (1 + torch.get_deterministic_debug_mode())
"""
STATELESS = {
    "function": "import torch\nSLOPES = {'first': torch.ones(())}\ndef mine(x):\n    return x.relu() * SLOPES['first']",
    "module": """
import torch

class mine(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.slope = torch.nn.Parameter(torch.ones(()))

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        return x.relu() * self.slope
""",
}


def count_graphs(record, patch=setattr):
    def backend(graph, inputs, **options):
        with record.open("a") as file:
            file.write("x")
        return graph

    patch(torch, "compile", partial(torch.compile, backend=backend))
    patch(hardware, "has_compiler", lambda device: True)


@pytest.fixture
def graphs(tmp_path, monkeypatch):
    """Has torch trace its graphs and run them without C++. Returns a function that counts them, over all processes."""
    record = tmp_path / "graphs"
    record.touch()
    torch.compiler.reset()
    count_graphs(record, monkeypatch.setattr)
    in_workers(monkeypatch, partial(count_graphs, record))
    yield lambda: len(record.read_text())
    torch.compiler.reset()


def tasks_of(study, jobs=1):
    return Scheduler(planned(study), retry=False, jobs=jobs, on_progress=print).first_tasks()


def launcher_for(study, jobs=1):
    return LocalLauncher(study.parent / "runs", None, jobs)


def trained(study, jobs=1):
    """Trains the study, and returns its runs in its own order."""
    run_tasks(launcher_for(study, jobs), tasks_of(study), lambda task, result: [], "stopped")
    return [node.run for node in planned(study).nodes]


@pytest.mark.slow
def test_seeds_rates_and_lengths_share_one_graph(tiny_recipe, study_file, graphs):
    recipe = tiny_recipe(**SMALL, hardware=COMPILED)
    axes = {"seed": [1, 2], "model.activation.name": ["gelu", "raf"]}
    others = {"optimizer.lr": [3e-3], "budget.steps": [3], **axes, "seed": [1]}
    study = study_file(experiments=[{"recipe": "bert.yaml", "axes": each} for each in (axes, others)])
    before = set(multiprocessing.active_children())
    runs = trained(study)
    assert graphs() == 2
    assert [run.info["hardware"]["compiled"] for run in runs] == [True] * 6
    assert set(multiprocessing.active_children()) <= before
    assert results(runs[3].folder) == results(train(recipe, "seed=2", "model.activation.name=raf", runs="alone").folder)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("code", "compiling"),
    [(LEAKING, "always"), (COUNTING, "always"), (COUNTING, "never"), (MEDDLING, "never")],
    ids=["leaking", "counting", "counting-eagerly", "meddling"],
)
def test_a_users_code_leaks_nothing_into_a_run(tiny_recipe, study_file, tmp_path, graphs, attempts, code, compiling):
    (tmp_path / "mine.py").write_text(code)
    tiny_recipe("gpt", **SMALL, hardware=COMPILED | {"compile": compiling})
    made = attempts()

    def last_of(*seeds):
        shutil.rmtree(tmp_path / "runs", ignore_errors=True)
        runs = trained(study_file(baseline="mine", experiments=[experiment("gpt.yaml", ["mine.py:mine"], seeds)]))
        return results(runs[-1].folder)

    with chdir(tmp_path):
        assert last_of(1, 2) == last_of(2)
    (_, first), (_, second), (_, alone) = made()
    assert first == second != alone


@pytest.mark.slow
@pytest.mark.parametrize("kind", STATELESS)
def test_a_file_without_state_is_loaded_for_each_run_and_compiled_once(tiny_recipe, study_file, tmp_path, graphs, kind):
    note_process = f"import os\nprint(os.getpid(), file=open('{tmp_path}/loads', 'a'), flush=True)\n"
    (tmp_path / "mine.py").write_text(note_process + STATELESS[kind])
    mine = f"{tmp_path}/mine.py:mine"
    recipe = tiny_recipe("gpt", **SMALL, hardware=COMPILED)
    *_, last = trained(study_file(baseline="mine", experiments=[experiment("gpt.yaml", [mine], seeds=(1, 2, 3))]))
    assert graphs() == 1
    (n_loads,) = Counter(pid for pid in (tmp_path / "loads").read_text().split() if pid != str(os.getpid())).values()
    assert n_loads >= 3
    assert results(last.folder) == results(
        train(recipe, "seed=3", f"model.activation.name={mine}", runs="alone").folder
    )


@pytest.mark.slow
def test_a_users_code_leaks_nothing_from_one_fine_tuning_into_the_next(tiny_recipe, tmp_path):
    code = (
        "scale = [1]\ndef mine(x):\n    scale[0] += x.requires_grad and len(x) > 64\n    return x.relu() * scale[0]\n"
    )
    (tmp_path / "mine.py").write_text(code)
    parent = train(tiny_recipe(budget={"steps": 1}), f"model.activation.name={tmp_path}/mine.py:mine")
    _, second = finetune(plans(parent, tmp_path / "both", seeds=2, keep_weights=True))
    (alone,) = finetune(plans(parent, tmp_path / "alone", seeds=2, keep_weights=True)[1:])
    assert results(second.folder) == results(alone.folder)


@pytest.mark.slow
def test_a_file_that_loads_only_once_gets_a_new_worker_for_each_job(tiny_recipe, study_file, tmp_path):
    once = "import torch\nLIBRARY = torch.library.Library('once_in_a_worker', 'DEF')\n"
    (tmp_path / "mine.py").write_text(f"{once}def mine(x):\n    return x.relu()\n")
    tiny_recipe(budget={"steps": 1})
    study = study_file(
        baseline="mine", experiments=[experiment(activations=[f"{tmp_path}/mine.py:mine"], seeds=(1, 2))]
    )
    first, second = trained(study)
    assert first.is_finished and second.is_finished

    follow_up = ClassificationFollowUp.model_validate(finetuning(tmp_path, seeds=[0, 1]))
    with mock.patch("torch.library.Library"):  # this process has executed the original file
        run_ids = tuple(plan.run.id for plan in plan_finetuning_runs(first, follow_up, tmp_path / "runs"))
    task = Task("finetune", run_ids, parent=first.id, follow_up=follow_up)
    run_tasks(launcher_for(study), [task], lambda task, result: [], "stopped")
    assert all(Run(tmp_path / "runs" / run_id).is_finished for run_id in run_ids)


def wait_until(condition):
    deadline = time.monotonic() + 120
    while not (value := condition()):
        assert time.monotonic() < deadline
        time.sleep(0.01)
    return value


@pytest.mark.slow
def test_neither_a_crash_nor_a_stop_costs_a_run(tiny_recipe, study_file, tmp_path, graphs):
    recipe = tiny_recipe(**SMALL | {"budget": {"steps": 150}}, hardware=COMPILED, checkpoint={"every_steps": 1000})
    study = study_file(experiments=[experiment(activations=["gelu"], seeds=(1, 2))])
    launcher = launcher_for(study)
    crashing, stopped = launcher.submit(tasks_of(study))

    def has_begun(job):
        return launcher.outcome(job) or Run(tmp_path / "runs" / job.task.run_ids[0]).metrics()

    wait_until(lambda: has_begun(crashing))
    crashing.worker.process.kill()
    assert wait_until(lambda: launcher.outcome(crashing)).failure is None
    wait_until(lambda: has_begun(stopped))
    launcher.stop(signal.SIGINT)
    run = Run(tmp_path / "runs" / stopped.task.run_ids[0])
    assert run.status == "interrupted" and (run.folder / "checkpoints" / "last.ckpt").exists()
    assert results(trained(study)[1].folder) == results(train(recipe, "seed=2", runs="alone").folder)


def no_fault(training):
    pass


def plant_fault(record, fault):
    run = Loop.run

    def run_with_fault(self, stop):
        with record.open("a") as file:
            file.write(f"{self.recipe.seed} {os.getpid()}\n")
        fault(self)
        run(self, stop)

    Loop.run = run_with_fault


@pytest.fixture
def attempts(tmp_path, monkeypatch):
    """Has workers call `fault` as each training begins. Returns a function that lists each one's seed and process."""
    record = tmp_path / "attempts"

    def plant(fault=no_fault):
        in_workers(monkeypatch, partial(plant_fault, record, fault))
        return lambda: [tuple(map(int, line.split())) for line in record.read_text().splitlines()]

    return plant


def test_one_worker_does_unlike_tasks_and_each_has_the_bits_that_it_has_alone(
    tiny_recipe, study_file, tmp_path, attempts
):
    tiny_recipe(budget={"steps": 2})
    made = attempts()
    study = study_file(experiments=[experiment(follow_ups=[finetuning(tmp_path, keep_weights=True)])])
    before = set(multiprocessing.active_children())
    run_tasks_of(study, launcher_for(study))
    assert len(made()) == 4 and len({process for _, process in made()}) == 1
    assert set(multiprocessing.active_children()) <= before

    in_worker = {run.id: results(run.folder) for run in planned(study).finished()}
    (tmp_path / "runs").rename(tmp_path / "earlier")
    run_tasks_of(study, Here(tmp_path / "runs"), order=reversed)
    assert {run.id: results(run.folder) for run in planned(study).finished()} == in_worker


def run_tasks_of(study, launcher, order=list):
    """Trains the study with its follow-ups, and writes no report."""
    scheduler = Scheduler(planned(study), retry=False, jobs=1, on_progress=print)
    run_tasks(launcher, list(order(scheduler.first_tasks())), scheduler.ended, "stopped")


@pytest.mark.slow
def test_a_worker_stays_with_a_users_activation_and_then_runs_no_other(tiny_recipe, study_file, tmp_path, attempts):
    (tmp_path / "mine.py").write_text("def mine(x):\n    return x.relu()\n")
    tiny_recipe(budget={"steps": 2})
    made = attempts()
    pairs = experiment(
        activations=[f"{tmp_path}/mine.py:mine", "gelu"], seeds=(1, 2), follow_ups=[finetuning(tmp_path)]
    )
    study, order = study_file(experiments=[pairs]), []
    scheduler = Scheduler(planned(study), retry=False, jobs=1, on_progress=order.append)
    run_tasks(launcher_for(study), scheduler.first_tasks(), scheduler.ended, "stopped")
    assert ["mine" in ended.task.title for ended in order] == [False] * 2 + [True] * 4 + [False] * 2
    processes = [process for _, process in made()]
    assert [processes.index(process) for process in processes] == [0] * 6 + [6] * 2


@pytest.mark.slow
def test_launchers_share_workers_within_a_block(tiny_recipe, study_file, attempts):
    """As the stages of `try` do."""
    tiny_recipe(budget={"steps": 2})
    made = attempts()
    with pool.idle.keeping():
        for activation in ("gelu", "relu"):
            trained(study_file(baseline=activation, experiments=[experiment(activations=[activation])]))
    (_, first), (_, second) = made()
    assert first == second and not psutil.pid_exists(first)


def test_only_small_models_or_equal_ones_share_a_process_and_so_its_peak_memory(tiny_recipe):
    def group(*changes):
        return memory_group(load_recipe(tiny_recipe(), changes))

    assert group() == group("model.activation.name=raf", "model.n_layers=1")
    large = "batch.sequences=4096"
    assert group(large) == group(large, "seed=3")
    assert len({group(), group(large), group(large, "model.activation.name=raf")}) == 3


def fail_in_a_used_worker(earlier, training):
    earlier.append(training.recipe.seed)
    if len(earlier) > 1:
        raise RuntimeError("no threads here")


@pytest.mark.slow
def test_a_run_that_fails_in_a_used_worker_is_done_in_a_new_one(tiny_recipe, study_file, graphs, attempts):
    recipe = tiny_recipe(**SMALL, hardware=COMPILED)
    made = attempts(partial(fail_in_a_used_worker, []))
    runs = trained(study_file(experiments=[experiment(activations=["gelu"], seeds=(1, 2))]))
    seeds, processes = zip(*made(), strict=True)
    assert seeds == (1, 2, 2) and processes[0] == processes[1] != processes[2]
    assert results(runs[1].folder) == results(train(recipe, "seed=2", runs="alone").folder)


def fail_first_seed(error, training):
    if training.recipe.seed == 1:
        raise error("its own fault")


@pytest.mark.slow
@pytest.mark.parametrize(("error", "seeds"), [(Diverged, (1, 2, 3)), (ValueError, (1, 1, 2, 3))])
def test_a_run_that_is_at_fault_itself_still_fails(tiny_recipe, study_file, graphs, attempts, capsys, error, seeds):
    tiny_recipe(**SMALL, hardware=COMPILED)
    made = attempts(partial(fail_first_seed, error))
    runs = trained(study_file(experiments=[experiment(activations=["gelu"], seeds=(1, 2, 3))]))
    assert [run.manifest is not None for run in runs] == [False, True, True]
    made_seeds, processes = zip(*made(), strict=True)
    assert made_seeds == seeds and processes[0] != processes[-2] == processes[-1]
    assert "warning" not in capsys.readouterr().err


@pytest.mark.slow
def test_one_job_ends_a_model_before_it_keeps_code_for_the_next(tiny_recipe, study_file, tmp_path, graphs, capsys):
    tiny_recipe(**SMALL, hardware=COMPILED)
    short, long = experiment(), experiment()
    short["axes"] |= {"name": ["short"], "budget.steps": [2]}
    study, ended = study_file(experiments=[short, long]), []
    run_tasks(launcher_for(study), tasks_of(study), lambda task, _: ended.append(task.recipe) or [], "stopped")
    assert [recipe.total_steps for recipe in ended] == [2, 2, 6, 6] and graphs() == 3
    assert capsys.readouterr().err.count("once for all its runs") == 2


@pytest.mark.parametrize(("changes", "is_clean"), [([], True), (["logging.trackio=true"], False)])
def test_a_run_with_a_logger_is_its_workers_last(tiny_recipe, changes, is_clean):
    recipe = load_recipe(tiny_recipe(), changes)
    assert leaves_no_state(Task("a", (), recipe), recipe) == is_clean


def warn_and_wait(file, training):
    log.warning("this is slow")
    wait_until(file.exists)


@pytest.mark.slow
def test_a_warning_reaches_the_user_while_its_run_goes_on(tiny_recipe, study_file, tmp_path, attempts):
    tiny_recipe(**SMALL)
    attempts(partial(warn_and_wait, tmp_path / "heard"))
    study = study_file(experiments=[experiment(activations=["gelu"])])
    launcher = launcher_for(study)
    launcher.logs = tmp_path / "logs"
    launcher.on_warning = lambda task, warning: (tmp_path / "heard").write_text(warning)
    run_tasks(launcher, tasks_of(study), lambda task, result: [], "stopped")
    assert (tmp_path / "heard").read_text() == "this is slow" and planned(study).finished()


def stop_compiling(training):
    if training.recipe.seed == 1:
        training.compiler.fall_back("it is broken")


@pytest.mark.slow
def test_a_worker_whose_compiler_has_failed_trains_no_other_run(tiny_recipe, study_file, graphs, attempts):
    tiny_recipe(**SMALL, hardware=COMPILED)
    made = attempts(stop_compiling)
    runs = trained(study_file(experiments=[experiment(activations=["gelu"], seeds=(1, 2))]))
    assert [run.info["hardware"]["compiled"] for run in runs] == [False, True]
    assert len({process for _, process in made()}) == 2


@pytest.mark.parametrize("change", ["batch.sequences=4", "batch.length=16", "model.d_ff=48", "hardware.precision=bf16"])
def test_another_shape_or_precision_is_other_code(tiny_recipe, change):
    file = tiny_recipe()
    assert code_key(load_recipe(file, [change])) != code_key(load_recipe(file))


def prefer_bf16():
    hardware.bf16_is_faster = lambda device: True


@pytest.mark.slow
def test_compiling_pays_for_runs_together_whichever_are_finished(tiny_recipe, study_file, graphs, monkeypatch):
    monkeypatch.setattr(plan, "COMPILING_S", 8)
    monkeypatch.setattr(plan, "STEP_S", 1)  # so it takes three runs
    monkeypatch.setattr(hardware, "bf16_is_faster", lambda device: True)
    in_workers(monkeypatch, prefer_bf16)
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


@pytest.mark.parametrize(
    ("study", "jobs", "builds_headers"), [("findings", 2, [True]), ("findings", 1, []), ("reproduce", 2, [False])]
)
def test_a_worker_starts_early_on_a_spare_core_and_readies_the_compiler_for_compiled_runs(
    tmp_path, monkeypatch, study, jobs, builds_headers
):
    monkeypatch.setattr(pool.SPAWN, "Process", mock.Mock())
    monkeypatch.setattr("actbench.study.launchers.shared_code.has_compiler", lambda device: True)
    LocalLauncher(tmp_path, None, jobs).prepare([job.recipe for job in load_study(Path(study)).jobs])
    assert [call.kwargs["args"][-1] for call in pool.SPAWN.Process.call_args_list] == builds_headers


@pytest.mark.parametrize(("device", "n_keys"), [("cpu", 2), ("cuda", 2), ("mps", 0)])
def test_code_is_shared_on_each_device_that_compiles(tiny_recipe, study_file, graphs, monkeypatch, device, n_keys):
    monkeypatch.setattr("actbench.study.launchers.shared_code.has_compiler", lambda device: device != "mps")
    tiny_recipe(**SMALL, hardware=COMPILED)
    plans = [node.plan for node in planned(study_file(experiments=[experiment(seeds=(1, 2))])).nodes]
    plans = [replace(plan, hardware=replace(plan.hardware, device=device)) for plan in plans]
    assert len(keys_worth_sharing(plans)) == n_keys


@pytest.mark.slow
def test_without_a_compiler_a_study_says_once_how_much_longer_it_takes(tiny_recipe, study_file, monkeypatch, capsys):
    monkeypatch.setattr(plan, "COMPILING_S", 0)
    monkeypatch.setattr(hardware, "has_compiler", lambda device: False)
    tiny_recipe(**SMALL, hardware=COMPILED | {"compile": "auto"})
    runs = trained(study_file(experiments=[experiment(activations=["gelu"], seeds=(1, 2))]))
    assert all(run.manifest and not run.info["hardware"]["compiled"] for run in runs)
    assert capsys.readouterr().err.count("as long") == 1


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("threads", ["1", "2"])  # one graph, or one for each block
def test_real_kernels_give_a_worker_the_bits_of_a_run_alone(tiny_recipe, study_file, installed, tmp_path, threads):
    """Coefficients that are unfrozen need a second graph, which the second run must not take too early."""
    model = SMALL["model"] | {"activation": {"name": "poly_relu"}}
    recipe = tiny_recipe("gpt", model=model, hardware=COMPILED, optimizer={"activation": {"unfreeze_after": 2}})
    study = study_file(baseline="poly_relu", experiments=[{"recipe": "gpt.yaml", "axes": {"seed": [1, 2]}}])
    run = partial(installed, check=0, timeout=600, OMP_NUM_THREADS=threads)
    run("study", "run", study, "--jobs", 1)
    run("pretrain", "-r", recipe, "--set", "seed=2", "--runs", "alone")
    (alone,) = (tmp_path / "alone").glob("*-s2-*")
    assert results(tmp_path / "runs" / alone.name) == results(alone) and Run(alone).info["hardware"]["compiled"]
