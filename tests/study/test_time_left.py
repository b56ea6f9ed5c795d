"""The time left in a study's progress lines, on a simulated machine."""

from pathlib import Path

import pytest

from actbench.study import open_study
from actbench.study.launchers import run_tasks
from actbench.study.launchers.local import LocalLauncher
from actbench.study.pace import Pace
from actbench.study.scheduler import Scheduler
from actbench.study.tasks import Task, TaskResult
from actbench.training.runtime.footprint import flops_per_step
from support import fake_runs
from support.studies import experiment

RUNS = Path("runs")
SIZE = "name, model.d_model, model.d_ff, budget.steps"
SIZES = [["small", 8, 32, 100], ["medium", 32, 128, 300], ["large", 96, 384, 900]]
START_S, COMPILE_S = 6, 30


@pytest.fixture(autouse=True)
def _recipe(tiny_recipe, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    tiny_recipe("gpt", model={"n_layers": 1})


def simulate(graph, jobs=1):
    """Returns the end of each task, and its seconds. A step has a fixed cost besides its FLOPs."""
    ends, durations, compiled = [], [], set()
    unit = flops_per_step(graph.nodes[len(graph.nodes) // 2].plan.recipe)
    scheduler = Scheduler(graph, False, jobs, ends.append)
    tasks = scheduler.first_tasks()
    for task in tasks:
        recipe = task.recipe
        step_s = 0.02 * (1 + flops_per_step(recipe) / unit)
        code = (recipe.name, recipe.model.activation.name)
        durations.append(START_S + COMPILE_S * (code not in compiled) + recipe.total_steps * step_s)
        compiled.add(code)
        (node,) = (node for node in scheduler.graph.nodes if node.run.id == task.run_ids[0])
        fake_runs.finish(node.plan, tokens_per_second=recipe.tokens_per_step / step_s)
        tasks += scheduler.ended(task, TaskResult(seconds=durations[-1]))
    return ends, durations


def test_the_time_left_is_right_for_a_size_that_has_not_started(study_file):
    sizes = experiment("gpt.yaml", ["gelu", "relu"], seeds=range(3))
    sizes["axes"][SIZE] = SIZES
    ends, durations = simulate(open_study(study_file(experiments=[sizes]), RUNS))
    for n_ended in range(4, len(ends)):  # from the first run of the second size
        assert ends[n_ended - 1].seconds_left == pytest.approx(sum(durations[n_ended:]), rel=0.01)
    assert ends[-1].seconds_left is None and str(ends[-2]).endswith(" left")


def test_with_one_timed_size_half_of_a_step_is_taken_to_grow_with_its_flops(study_file):
    sizes = experiment("gpt.yaml", ["gelu", "relu"], seeds=range(3))
    sizes["axes"][SIZE] = SIZES[1:]
    ends, durations = simulate(open_study(study_file(experiments=[sizes]), RUNS))
    assert ends[1].seconds_left == pytest.approx(sum(durations[2:]), rel=0.01)


def test_the_time_left_counts_the_runs_that_wait_for_tuning_and_parallel_jobs(study_file):
    grid = {"optimizer.lr": [1e-3, 2e-3], "optimizer.activation.lr": [1e-2, 2e-2, 4e-2]}
    tuned = experiment("gpt.yaml", ["raf"], seeds=range(4), grid=grid, extend_grid=False)
    ends, durations = simulate(open_study(study_file(experiments=[tuned], baseline="raf"), RUNS), jobs=2)
    assert ends[1].seconds_left == pytest.approx(sum(durations[2:]) / 2, rel=0.01)
    assert ends[-2].seconds_left == pytest.approx(durations[-1], rel=0.01), "the last run has no second job's help"


def test_downstream_jobs_are_timed_apart():
    pace = Pace()
    assert pace.seconds_of_follow_ups(4, jobs=2) is None
    for seconds in (10, 14):
        pace.add(Task("eval", ("run",)), None, seconds)
    assert pace.seconds_of_follow_ups(4, jobs=2) == 24 and pace.seconds_of_runs([], jobs=2) is None


@pytest.mark.slow
def test_the_local_launcher_times_its_tasks(study_file):
    graph = open_study(study_file(experiments=[experiment("gpt.yaml", ["gelu"])]), RUNS)
    (node,), results = graph.nodes, []
    tasks = graph.next_tasks(node, retry=False)
    run_tasks(LocalLauncher(RUNS, None), tasks, lambda _, result: results.append(result) or [], "stopped")
    assert results[0].seconds > node.run.summary["seconds"]
