"""A decoder that a user's code lets see later tokens fails, whenever that begins, and gets no verdict."""

import pytest
import torch
from torch import nn

from actbench import try_activations
from actbench.activations.custom.check import check
from actbench.analysis.leaks import discredited
from actbench.analysis.results import compare_runs
from actbench.errors import Leaked
from actbench.store import Run, list_runs
from actbench.training.causality import sees_later_tokens
from support.faults import refusal
from support.pretraining import plan_run, the_run, train
from support.studies import Here

CODE = """import torch
from torch import nn
from torch.nn import functional as F
from actbench.activations import Activation

class Shift(Activation):
    def __init__(self, ahead: int = 1):
        super().__init__()
        self.ahead = ahead

    def compute(self, x):
        return F.gelu(x + F.pad(x, (0, 0, 40, 40)).narrow(-2, 40 + self.ahead, x.shape[-2]))

class FromZero(nn.Module):
    def __init__(self):
        super().__init__()
        self.share = nn.Parameter(torch.zeros(()))

    def forward(self, x):
        return F.gelu(x + self.share * x.roll(-6, -2))

class OpensLate(nn.Module):
    def __init__(self):
        super().__init__()
        self.shift = nn.Parameter(torch.zeros(2))

    def forward(self, x):
        ahead = x.roll(-1, -2) if self.shift.min() < 0 else 0
        return F.gelu(x + self.shift[0] - self.shift[1] + ahead)

class InTraining(nn.Module):
    def forward(self, x):
        return F.dropout(x + self.training * x.roll(-1, -2), 0.1, self.training)

def noisy(x):
    return F.rrelu(x, training=True)

def previous(x):
    return F.gelu(x + x.roll(1, 1))
"""
SHIFT = "model.activation.name=leaky.py:Shift"


@pytest.fixture
def recipe(write, tiny_recipe):
    write(CODE, "leaky.py")
    return tiny_recipe("gpt", budget={"steps": 2})


@pytest.fixture
def unchecked(monkeypatch):
    """Lets code past the test before training, as if it mixed tokens only later."""
    monkeypatch.setattr("actbench.training.activation_checks._faults", lambda *_: [])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "step"),
    [("model.activation.ahead=1", 0), ("model.activation.ahead=30", 0), ("model.init_outputs=zero", 2)],
)
def test_a_leak_fails_the_run_as_soon_as_it_shows(recipe, unchecked, change, step):
    with pytest.raises(Leaked, match=f"Shift lets the model see later tokens: at step {step}"):
        train(recipe, SHIFT, change)
    run = Run(the_run(recipe.parent / "runs"))
    assert (run.status, run.leaked, run.diverged) == ("failed", True, False)


@pytest.mark.parametrize("training", [True, False])
def test_the_model_is_tested_without_dropout_and_keeps_its_mode(training):
    model = nn.Sequential(nn.Embedding(9, 9), nn.Dropout()).train(training)
    modes = set()
    model[1].register_forward_pre_hook(lambda dropout, _: modes.add(dropout.training))
    assert not sees_later_tokens(model, torch.arange(6), vocab_size=9)
    assert modes == {False}
    assert {module.training for module in model.modules()} == {training}


@pytest.mark.slow
def test_looking_back_is_no_leak(recipe, unchecked):
    assert train(recipe, SHIFT, "model.activation.ahead=-1").status == "finished"


@pytest.mark.slow
def test_noise_in_evaluation_is_no_leak(recipe):
    assert train(recipe, "model.activation.name=leaky.py:noisy", "model.n_layers=2").status == "finished"
    verdicts = check("leaky.py:noisy", only=["rows", "repeatable"])
    assert [verdict.check for verdict in verdicts if verdict.status == "fail"] == ["repeatable"]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["Shift", "FromZero", "InTraining"])
def test_a_leak_that_a_new_model_hides_is_found_before_training(recipe, name):
    assert "mixes tokens" in refusal(plan_run, recipe, f"model.activation.name=leaky.py:{name}")


@pytest.mark.slow
def test_code_that_means_the_tokens_by_axis_1_is_refused(recipe):
    assert "write dim=-1" in refusal(plan_run, recipe, "model.activation.name=leaky.py:previous")


@pytest.mark.slow
def test_one_seed_that_leaks_discredits_the_others(recipe, unchecked, monkeypatch):
    baseline = train(recipe, "model.activation.name=gelu")
    with pytest.raises(Leaked):
        train(recipe, SHIFT, "seed=1")
    monkeypatch.setattr("actbench.training.pretrain.sees_later_tokens", lambda *_: False)
    train(recipe, SHIFT)
    runs = list_runs(recipe.parent / "runs")
    assert {run.id for run in runs} - discredited(runs) == {baseline.id}
    (comparison,) = compare_runs(runs, "gelu").comparisons
    assert comparison.mean is None and "Shift is discredited by a leak" in comparison.reason


@pytest.mark.slow
def test_a_trial_has_no_verdict_on_an_activation_of_which_one_run_has_leaked(recipe, write, monkeypatch):
    answers = iter([True])
    monkeypatch.setattr("actbench.training.pretrain.sees_later_tokens", lambda *_: next(answers, False))
    monkeypatch.setattr("actbench.study.launchers.open_launcher", lambda name, runs, folder, options: Here(runs))
    write("def ramp(x): return x.relu()", "ramp.py")
    summary = try_activations("ramp.py:ramp", against="gelu", recipe=recipe, seeds=2)
    assert [result.standing for result in summary.results] == ["baseline", "runs failed"]
    assert "see later tokens" in next(iter(summary.failed.values()))
    assert summary.advice[0].startswith("ramp gets no verdict") and "leak" in summary.advice[0]


@pytest.mark.slow
def test_a_trial_reuses_no_finished_run_that_leaks(recipe, monkeypatch):
    monkeypatch.setattr("actbench.training.pretrain.sees_later_tokens", lambda *_: False)
    monkeypatch.setattr("actbench.study.launchers.open_launcher", lambda name, runs, folder, options: Here(runs))

    def trial():
        return try_activations("leaky.py:OpensLate", against="gelu", recipe=recipe, seeds=2)

    assert not trial().failed
    assert "OpensLate: lets the finished run" in refusal(trial)
