"""The usual trial takes a first look, and its verdict from long runs of only the forms that it needs."""

import json
import shlex
import shutil
from collections import Counter
from pathlib import Path
from random import Random

import pytest
import yaml

from actbench import try_activations
from actbench.config import load_recipe
from actbench.store import list_runs
from actbench.study.launchers.local import LocalLauncher
from actbench.training.pretrain import Pretraining
from actbench.trial import settings, timing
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
    return Counter(form(run.recipe) for run in list_runs(Path("runs")))


@pytest.fixture
def known_losses(tiny_recipe, write, monkeypatch):
    """Tiny decoders whose validation gives TO_GELU, with a little noise."""

    def loss(self, **_):
        name, is_long, is_matched = form(self.recipe)
        noise = Random(f"{form(self.recipe)} {self.recipe.seed}").uniform(-0.001, 0.001)
        return 3 + TO_GELU[name][is_long][is_matched] + noise

    short = tiny_recipe("gpt", budget={"steps": 1}, model={"n_layers": 1}, optimizer={"kind": "muon"})
    monkeypatch.setitem(settings.SHORT_RECIPES, "muon", short)
    monkeypatch.setitem(settings.LONG_RECIPES, "muon", write("{extends: gpt.yaml, name: long, budget: {steps: 2}}"))
    monkeypatch.setattr(Pretraining, "_validation_loss", loss)
    monkeypatch.setattr(timing, "_seconds_of_step", lambda *arguments: 1.0)
    monkeypatch.setattr("actbench.study.launchers.open_launcher", lambda name, runs, folder, options: Here(runs))
    monkeypatch.setattr("actbench.study.record.write_report", lambda *arguments: None)


@pytest.mark.slow
def test_the_long_runs_decide_and_only_a_difference_is_tested_at_gelus_scale(known_losses, monkeypatch):
    done = command("try", "relu", "silu", "--against", "gelu", "--json")
    said = ["the verdict comes after", "[1/18]", "short runs: relu minus gelu is +0.02", "pretrain long-"]
    assert sorted(said, key=done.stderr.index) == said
    as_written = [(name, is_long, False) for name in ("gelu", "relu", "silu") for is_long in (False, True)]
    assert trained() == dict.fromkeys([*as_written, ("relu", True, True)], 6)

    report = json.loads(done.stdout)
    assert [row["verdict"] for row in report["results"]] == ["baseline", "better", "worse"]
    assert [row["below_margin"] for row in report["results"]] == [False, False, True]
    assert [row["verdict"] for row in report["first_look"]] == ["baseline", "worse", "better"]
    assert [row["worth"] for row in report["results"]] == [None] * 3
    relu, silu = report["advice"]
    assert "relu is worse than gelu in the short runs, but its loss is 0." in relu
    assert "nats lower after 2 steps. relu beats gelu" in relu
    assert "in the short runs faded: " in silu and "When unscaled, silu has no gain" in silu
    assert Path(report["figure"]).read_text().count('<g id="ytick_') == 2 * 2

    again = command(*shlex.split(report["command"])[1:])
    assert not any(words in again.stderr for words in ("comes after", "take about", "[1/", "also training"))
    assert again.stdout.count("\nshort runs ") == again.stdout.count("\nlong runs ") == 2
    assert "by less than the margin" in " ".join(again.stdout.split()) and list(report["training_lines"]) == ["relu"]
    assert '\n  actbench.swap(model, "relu", from_scratch=True, plain_blocks=True)\n' in again.stdout

    relu, gelu = (report["units"][name] for name in ("relu", "gelu"))
    assert relu["width"] == 64 and f"Max activation: relu {relu['largest_input']:.1f}, gelu" in again.stdout
    needed = "Neurons needed per token, if zeroing the rest may raise perplexity by 1%"
    assert f"\n{needed}: relu {relu['percent_needed']:.0f}% (" in again.stdout
    assert relu != gelu

    quick = try_activations(["relu", "silu"], against="gelu", quick=True)
    assert "beats" not in quick.to_text() and quick.advice[1].endswith(report["command"])
    assert {row.model for row in quick.results} == {"tiny-gpt"} and not quick.training_lines
    assert [row["verdict"] for row in quick.facts()["results"]] == ["baseline", "not shown", "not shown"]
    notes = sorted(yaml.safe_load(file.read_text())["note"] for file in Path("runs").glob("try-*/study.yaml"))
    assert [note.partition("may fade. ")[2] for note in notes] == [
        "The verdict comes from long.",
        "They give no verdict.",
    ]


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
def test_a_win_names_a_divergence_at_the_first_look_and_its_steps(known_losses):
    summary = try_activations("mish", against="gelu")
    assert summary.advice[0].startswith("mish diverged in 6 of 6 runs in the short runs. mish's loss is 0.01")
    assert "\nmish:\n" in summary.to_text() and "\nMeasured after 2 steps. Longer training" in summary.to_text()


@pytest.mark.slow
def test_a_baseline_is_rescaled_too_and_a_resumed_test_of_scale_says_its_time(known_losses):
    summary = try_activations("relu", against="relu2")
    assert summary.results[-1].standing == "leads as written"
    assert trained()["relu2", True, True] == trained()["relu", True, True] == 6
    shutil.rmtree(Path("runs", summary.results[-1].matched.ids[0]))
    assert "effects of shape and scale: about" in command("try", "relu", "--against", "relu2").stderr


@pytest.mark.slow
def test_a_function_that_wins_only_once_scaled_has_the_gain_of_its_scaled_form(known_losses):
    (advice,) = try_activations("softplus", against="gelu").advice
    assert advice.startswith("When scale-matched, softplus's loss is 0.020 nats lower than gelu's after 2 steps.")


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
