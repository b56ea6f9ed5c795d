"""A learnable activation's two learning rates are tuned one after the other."""

import math
from pathlib import Path

import pytest

from actbench.analysis.grids import GRID_SEED
from actbench.analysis.tuning import is_extrapolated
from actbench.study import open_study
from actbench.study.estimate import estimate
from actbench.study.scheduler import Scheduler
from actbench.study.tasks import TaskResult
from support import fake_runs
from support.studies import experiment

RUNS = Path("runs")
GRID = {"optimizer.lr": [1e-3, 2e-3, 4e-3], "optimizer.activation.lr": [1e-2, 2e-2, 4e-2]}
SIZES = {"name, model.d_model, model.d_ff": [["small", 8, 16], ["medium", 16, 32], ["large", 32, 64]]}


@pytest.fixture(autouse=True)
def _recipe(tiny_recipe, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    tiny_recipe("gpt", budget={"steps": 3}, model={"n_layers": 1})


def rates(recipe):
    return recipe.optimizer.lr, recipe.optimizer.activation.lr


def pretend_to_train(graph, best):
    """Follows the scheduler with made-up runs, whose loss is lowest at the two rates in `best[model]`.

    Returns the recipes in the order of training, and the total number of tasks after each one.
    """
    ends = []
    scheduler = Scheduler(graph, False, None, ends.append)
    tasks = scheduler.first_tasks()
    for task in tasks:
        pairs = zip(rates(task.recipe), best.get(task.recipe.name, (1, 1)), strict=True)
        loss = 3 + sum(math.log(lr / at_best) ** 2 for lr, at_best in pairs)
        (node,) = (node for node in scheduler.graph.nodes if node.run.id == task.run_ids[0])
        fake_runs.finish(node.plan, loss)
        tasks += scheduler.ended(task, TaskResult())
    return [task.recipe for task in tasks], [end.total for end in ends]


def test_the_cost_of_two_learning_rates_is_a_sum_and_the_plan_knows_it(study_file):
    tuned = experiment("gpt.yaml", ["raf"], seeds=[0, 1], grid=GRID)
    graph = open_study(study_file(experiments=[tuned], baseline="raf", exchange_rate=True), RUNS)
    plan = estimate(graph)
    recipes, totals = pretend_to_train(graph, {"tiny-gpt": (2e-3, 2e-2)})
    assert list(map(rates, recipes[:5])) == [(1e-3, 2e-2), (2e-3, 2e-2), (4e-3, 2e-2), (2e-3, 1e-2), (2e-3, 4e-2)]
    assert [recipe.seed for recipe in recipes] == [GRID_SEED] * 5 + [0, 1, 0, 1]
    assert set(totals) == {plan["runs"]} == {9}
    assert plan["tokens"] == sum(recipe.total_steps * recipe.tokens_per_step for recipe in recipes)
    assert any("the grid is extended" in note for note in plan["basis"])


def test_each_learning_rate_is_extended_and_interpolated(study_file):
    tuned = experiment("gpt.yaml", ["raf"], grid=GRID, interpolate_grid=True)
    graph = open_study(study_file(experiments=[tuned], baseline="raf"), RUNS)
    recipes, totals = pretend_to_train(graph, {"tiny-gpt": (7e-3, 9e-3)})
    *tuning, final = map(rates, recipes)
    assert tuning[3:] == [(8e-3, 2e-2), (1.6e-2, 2e-2), (8e-3, 1e-2), (8e-3, 4e-2), (8e-3, 5e-3)]
    assert final == (7e-3, 9e-3) and totals[-1] == len(recipes)


def test_both_learning_rates_carry_over_to_the_largest_model(study_file):
    tuned = experiment("gpt.yaml", ["raf"], grid=GRID, interpolate_grid=True, extrapolate_grid=True)
    tuned["axes"] |= SIZES
    graph = open_study(study_file(experiments=[tuned], baseline="raf"), RUNS)
    recipes, _ = pretend_to_train(graph, {"small": (2.5e-3, 2.6e-2), "medium": (2e-3, 1.6e-2)})
    (large,) = (recipe for recipe in recipes if recipe.name == "large")
    size = {node.model: node.parameters for node in graph.nodes}
    steps = math.log(size["large"] / size["medium"]) / math.log(size["medium"] / size["small"])
    assert rates(large) == pytest.approx((2e-3 * (2 / 2.5) ** steps, 1.6e-2 * (1.6 / 2.6) ** steps), rel=5e-3)
    done = graph.extended()
    assert is_extrapolated(done.nodes[-1].run, done.grids), "the methods paragraph finds that from the runs alone"


def test_other_keys_are_tried_in_all_combinations_with_the_models_learning_rate(study_file):
    tuned = experiment("gpt.yaml", ["raf"], grid=GRID | {"optimizer.weight_decay": [0.0, 0.1]})
    graph = open_study(study_file(experiments=[tuned], baseline="raf"), RUNS)
    recipes, _ = pretend_to_train(graph, {"tiny-gpt": (4e-3, 2e-2)})
    assert len(recipes) == 3 * 2 + 2 + 1 and rates(recipes[-1]) == (4e-3, 2e-2)
