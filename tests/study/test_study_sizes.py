"""A study over model sizes: keys that vary together, and a learning rate that is extrapolated to the largest model."""

import json
import math
from collections import Counter
from pathlib import Path
from unittest import mock

import pytest

from actbench.analysis.grids import GRID_SEED
from actbench.study import Changes, load_study, open_study, run_study
from actbench.study.selection import select
from actbench.training.pretrain import Pretraining
from support.commands import command
from support.faults import refusal
from support.studies import Here, experiment, planned

RUNS = Path("runs")
SIZE = "name, model.d_model, model.d_ff"
SIZES = [["small", 8, 16], ["medium", 16, 32], ["large", 32, 64]]
BEST = {"gelu": {"small": 4e-3, "medium": 2e-3}, "relu": {"small": 4e-3, "medium": 4e-3}}


@pytest.fixture(autouse=True)
def _recipe(tiny_recipe, write):
    tiny_recipe("gpt", budget={"steps": 1}, model={"n_layers": 1})


@pytest.fixture
def study(study_file):
    """Writes a study of GELU with these further axes."""

    def write(axes, **more):
        axes = {"model.activation.name": ["gelu"], **axes}
        return study_file(experiments=[{"recipe": "gpt.yaml", "axes": axes, **more}])

    return write


@pytest.fixture
def extrapolating(study):
    tuning = {"grid": {"optimizer.lr": [2e-3, 4e-3]}, "extend_grid": False, "extrapolate_grid": True}
    return study({SIZE: SIZES, "seed": [0, 1]}, **tuning)


def test_the_keys_of_one_axis_vary_together(study):
    recipes = [job.recipe for job in load_study(study({SIZE: SIZES, "seed": [0, 1]})).jobs]
    shapes = [[recipe.name, recipe.model.d_model, recipe.model.d_ff, recipe.seed] for recipe in recipes]
    assert shapes == [[*size, seed] for size in SIZES for seed in (0, 1)]


@pytest.mark.parametrize(
    ("axes", "grid", "words"),
    [
        ({SIZE: [SIZES[0], ["medium", 16]]}, {}, "entry 2 must be a list of 3 values"),
        ({"model.d_model, model.d_ff": [16, 32]}, {}, "entry 1 must be a list of 2 values"),
        ({"model.d_model, model.d_fff": [[16, 32]]}, {}, "d_ff'"),
        ({"model.d_model, model.d_model": [[16, 32]]}, {}, "'model.d_model' sets it too"),
        ({SIZE: SIZES, "model.d_ff": [32]}, {}, "'model.d_ff' sets it too"),
        ({SIZE: SIZES}, {"model.d_ff": [32, 64]}, "'model.d_ff' sets it too"),
        ({}, {"optimizer.lr, optimizer.weight_decay": [[1e-3, 0.1], [2e-3, 0.2]]}, "exactly one setting"),
    ],
)
def test_a_faulty_joint_axis_is_refused_with_its_line(study, axes, grid, words):
    message = refusal(load_study, study(axes, grid=grid))
    assert words in message and "study.yaml:" in message


def test_a_key_of_a_joint_axis_cannot_be_set(study):
    assert "model.d_ff" in refusal(load_study, study({SIZE: SIZES}), Changes(("model.d_ff=48",)))


def test_extrapolation_takes_three_sizes_and_a_grid_of_learning_rates(study):
    rates = {"optimizer.lr": [2e-3, 4e-3]}
    for sizes, grid in ((SIZES[:2], rates), (SIZES, {}), (SIZES, {**rates, "optimizer.weight_decay": [0.0, 0.1]})):
        assert "extrapolate_grid" in refusal(planned, study({SIZE: sizes}, grid=grid, extrapolate_grid=True))


def tuning_runs(graph):
    return Counter((node.model, node.activation) for node in graph.nodes if node.plan.recipe.seed == GRID_SEED)


def test_the_largest_model_waits_for_the_tuning_runs_of_the_others(extrapolating):
    graph = open_study(extrapolating, RUNS, changes=Changes(activations=("relu",)))
    expected = {(model, activation): 2 for model in ("small", "medium") for activation in ("gelu", "relu")}
    assert tuning_runs(graph) == tuning_runs(select(graph, ["large"])) == expected
    assert not any(graph.next_tasks(node, retry=False) for node in graph.nodes if node.model == "large")


@pytest.mark.slow
def test_each_activation_trains_at_its_own_extrapolated_rate_and_is_compared_at_it(extrapolating, monkeypatch):
    def loss(self, **_):
        recipe = self.recipe
        best = BEST[recipe.model.activation.name].get(recipe.name, 1e-3)
        return 3 + math.log(recipe.optimizer.lr / best) ** 2 + recipe.seed % 2 * best

    monkeypatch.setattr(Pretraining, "_validation_loss", loss)
    monkeypatch.setattr("actbench.report.page.sections", lambda *_: [])
    graph, launcher = open_study(extrapolating, RUNS, changes=Changes(activations=("relu",))), Here(RUNS)
    with mock.patch("actbench.report.page.write_report"):
        run_study(graph, launcher, only=["large"])
    trained = [task.recipe for task in launcher.tasks if task.recipe.seed != GRID_SEED]
    rates = {(recipe.name, recipe.model.activation.name): recipe.optimizer.lr for recipe in trained}
    size = {node.model: node.parameters for node in graph.nodes}
    doublings = math.log(size["large"] / size["medium"]) / math.log(size["medium"] / size["small"])
    assert rates == {("large", "gelu"): pytest.approx(2e-3 / 2**doublings, rel=5e-3), ("large", "relu"): 4e-3}
    (row,) = json.loads(command("runs", "test", "--json").stdout)["tables"][-1]["rows"]
    assert (row["model"], row["activation"], row["pairs"]) == ("large", "relu", 2)

    assert run_study(graph, rest := Here(RUNS)).finished == 8 + 12 and len(rest.tasks) == 8
    (sentence,) = json.loads(command("plot", "scaling", "--json").stdout)["sentences"]
    assert "the comparison in small has no verdict" in sentence, "its best learning rate is at the edge of the grid"
    assert "extrapolated" in (RUNS / "small/methods.md").read_text(encoding="utf-8")


def test_a_grid_over_the_coefficients_learning_rate_trains_gelu_once(study_file):
    def n_tuning_runs(grid):
        return tuning_runs(planned(study_file(experiments=[experiment("gpt.yaml", grid=grid)])))

    grid = {"optimizer.activation.lr": [1e-3, 1e-2, 1e-1]}
    assert n_tuning_runs(grid) == {("tiny-gpt", "raf"): 3}
