"""The usual trial takes a first look, and its verdict from long runs of only the forms that it needs."""

import json
import shlex
import shutil
from collections import Counter
from pathlib import Path
from random import Random

import pytest

from actbench import try_activations
from actbench.config import load_recipe
from actbench.store import list_runs
from actbench.study.launchers.local import LocalLauncher
from actbench.training.pretrain import Pretraining
from actbench.trial import settings
from support.commands import command
from support.faults import refusal
from support.studies import Here

NAN = float("nan")
TO_GELU = {  # at the first look and in the long runs, as written and at GELU's scale
    "gelu": ((0, 0), (0, 0)),
    "relu": ((0.02, 0.02), (-0.01, -0.01)),
    "silu": ((-0.03, -0.03), (0.001, 0.001)),
    "tanh": ((0.9, 0.5), (0, 0)),
    "elu": ((NAN, 0.01), (NAN, 0.01)),
    "selu": ((NAN, NAN), (0, 0)),
    "raf": ((-0.02, -0.02), (-0.01, -0.01)),
    "mish": ((NAN, 0.01), (-0.01, -0.01)),
    "relu2": ((0, 0), (0, -0.01)),
    "softplus": ((0.03, -0.02), (0.03, -0.02)),
}


def form(recipe):
    return recipe.model.activation.name, recipe.name == "long", recipe.model.activation.matched_scale is not None


def trained():
    return Counter(form(run.recipe) for run in list_runs(Path("runs")) if "-shorter" not in run.id)


@pytest.fixture
def known_losses(tiny_recipe, write, monkeypatch):
    """Tiny decoders whose validation gives TO_GELU, with a little noise."""

    def loss(self, **_):
        name, is_long, is_matched = form(self.recipe)
        noise = Random(f"{form(self.recipe)} {self.recipe.seed}").uniform(-0.001, 0.001)
        return 3 + TO_GELU[name][is_long][is_matched] + noise + 0.05 * self.recipe.name.endswith("-shorter")

    short = tiny_recipe("gpt", budget={"steps": 1}, model={"n_layers": 1}, optimizer={"kind": "muon"})
    monkeypatch.setitem(settings.SHORT_RECIPES, "muon", short)
    monkeypatch.setitem(settings.LONG_RECIPES, "muon", write("{extends: gpt.yaml, name: long, budget: {steps: 2}}"))
    monkeypatch.setattr(Pretraining, "_validation_loss", loss)
    monkeypatch.setattr("actbench.trial.stages.seconds_of_step", lambda *arguments: 1.0)
    monkeypatch.setattr("actbench.study.launchers.open_launcher", lambda name, runs, folder, options: Here(runs))
    monkeypatch.setattr("actbench.report.page.write_report", lambda *arguments: None)


@pytest.mark.slow
def test_the_long_runs_decide_and_only_a_difference_is_tested_at_gelus_scale(known_losses, monkeypatch):
    done = command("try", "relu", "silu", "--against", "gelu", "--json")
    said = ["the long runs will take", "[1/18]", "early result: relu minus gelu is +0.02", "pretrain long-"]
    assert sorted(said, key=done.stderr.index) == said
    as_written = [(name, is_long, False) for name in ("gelu", "relu", "silu") for is_long in (False, True)]
    assert trained() == dict.fromkeys([*as_written, ("relu", True, True)], 6)

    report = json.loads(done.stdout)
    assert [row["verdict"] for row in report["results"]] == ["baseline", "better", "worse"]
    assert [row["below_margin"] for row in report["results"]] == [False, False, True]
    assert [row["verdict"] for row in report["first_look"]] == ["baseline", "worse", "better"]
    assert report["results"][1]["worth"]["tokens_ratio"] == pytest.approx(2 ** (0.01 / 0.05), abs=0.02), "1 step of 2"
    assert len(list(Path("runs").glob("*-shorter-*"))) == len(list(Path("runs").glob("long-shorter-gelu-*"))) == 6
    relu, silu = report["advice"]
    assert relu.startswith("relu is better than gelu, both unscaled and scale-matched")
    assert silu == "silu is worse than gelu by less than the margin when unscaled."

    again = command(*shlex.split(report["command"])[1:])
    assert "will take" not in again.stderr and "[1/" not in again.stderr and list(report["training_lines"]) == ["relu"]
    assert "relu won with Muon. To train it" in again.stdout
    assert '\n  actbench.swap(model, "relu", from_scratch=True, plain_blocks=True)\n' in again.stdout

    quick = try_activations(["relu", "silu"], against="gelu", quick=True)
    assert "better" not in quick.to_text().partition("activation")[2] and quick.advice[1].endswith(report["command"])
    assert {row.model for row in quick.results} == {"tiny-gpt"} and not quick.training_lines
    assert [row["verdict"] for row in quick.facts()["results"]] == ["baseline", "not shown", "not shown"]


@pytest.mark.slow
def test_a_warning_of_every_run_is_printed_once(known_losses, monkeypatch):
    class Warns(Here, LocalLauncher):
        def __init__(self, runs):
            LocalLauncher.__init__(self, runs, None)
            self.tasks = []

        def outcome(self, job):
            self.on_warning(self.tasks[job], "the compiler has failed")
            return super().outcome(job)

    monkeypatch.setattr("actbench.study.launchers.open_launcher", lambda name, runs, folder, options: Warns(runs))
    done = command("try", "relu", "--against", "gelu", "--quick", "--seeds", "2")
    assert done.stderr.count("the compiler has failed") == 1


@pytest.mark.slow
def test_a_function_that_diverges_only_in_the_short_unscaled_runs_gets_long_runs(known_losses):
    summary = try_activations("mish", against="gelu")
    assert summary.results[1].wins and "mish diverged on 6 of 6 seeds" in " ".join(summary.to_text().split())


@pytest.mark.slow
def test_a_baseline_is_rescaled_too_and_a_resumed_test_of_scale_says_its_time(known_losses):
    summary = try_activations("relu", against="relu2")
    assert summary.results[-1].standing == "level" and "its gain is due to scale" in summary.advice[0]
    assert trained()["relu2", True, True] == trained()["relu", True, True] == 6
    shutil.rmtree(summary.results[-1].matched_observations[0].run.folder)
    assert "scale-matched runs of relu will take" in command("try", "relu", "--against", "relu2").stderr


@pytest.mark.slow
def test_a_function_that_wins_only_when_scale_matched_is_to_be_trained_that_way(known_losses):
    summary = try_activations("softplus", against="gelu")
    assert summary.advice[0].startswith("softplus is worse than gelu when unscaled, and is better than it when")
    assert "matched_scale=" in str(summary.training_lines["softplus"])
    assert not list(Path("runs").glob("*-shorter-*")), "the effective speed-up is only for an unscaled gain"


@pytest.mark.slow
def test_the_rivals_of_the_baseline_alone_get_long_runs(known_losses):
    try_activations("gelu", against=["gelu", "relu"], seeds=2)
    assert trained()["relu", True, False] == 2


@pytest.mark.slow
def test_a_winners_lines_name_the_settings_of_its_coefficients(known_losses):
    summary = try_activations(["raf", "relu"], against="gelu", changes=["optimizer.activation.lr=0.005"])
    assert summary.training_lines["raf"][-1].endswith("{'activation': {'lr': 0.005}}")
    assert summary.training_lines["relu"][-1].endswith("(model, lr=lr))")
    assert try_activations("raf", against="gelu").training_lines["raf"][-1].endswith("lr=lr, activation_lr=0.001))")


@pytest.mark.slow
def test_only_what_diverges_or_is_far_behind_at_both_scales_gets_no_long_runs(known_losses):
    summary = try_activations(["tanh", "selu"], against="gelu", seeds=2)
    assert not any(is_long for _, is_long, _ in trained())
    assert "too much to catch up" in summary.advice[0] and "selu gets no verdict" in summary.advice[1]
    try_activations(["tanh", "elu"], against="gelu", seeds=2)
    long_forms = {(name, is_matched) for name, is_long, is_matched in trained() if is_long}
    assert long_forms == {("gelu", False), ("elu", False), ("elu", True)}


@pytest.mark.parametrize("option", [{"steps": 9}, {"recipe": "nano/gpt"}, {"ladder": True}, {"sizes": 2}])
def test_only_the_usual_trial_can_be_quick(option):
    assert "only the default mode" in refusal(try_activations, "relu", quick=True, **option)


@pytest.mark.parametrize("optimizer", settings.SHORT_RECIPES)
def test_both_lengths_train_one_model_alike(optimizer):
    short, long = load_recipe(settings.SHORT_RECIPES[optimizer]), load_recipe(settings.LONG_RECIPES[optimizer])
    differing = {key for key, section in short if section != getattr(long, key)}
    assert differing == {"name", "budget", "validation", "checkpoint", "hardware"}
