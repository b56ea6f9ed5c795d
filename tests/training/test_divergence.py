"""A run that diverges names the first non-finite value and keeps its last finite weights."""

import pytest

from actbench.errors import RunFailed
from actbench.store import Run, RunWriter
from support.pretraining import results, train

# Breaks in the way that BREAKS names, once it has been trained for three steps.
BREAKS = """\
import os, torch
from actbench.activations import Activation

class Breaks(Activation):
    def __init__(self):
        super().__init__()
        self.a = torch.nn.Parameter(torch.tensor(0.5))
        self.register_buffer("steps", torch.tensor(0))

    def compute(self, x):
        self.steps.add_(self.training).clamp_(max=4)  # the step that fails is counted too
        way = os.environ.get("BREAKS") if self.steps > 3 or (self.steps == 3 and not self.training) else None
        if way == "gradient":
            return self.a * x + (self.a - self.a.detach()).sqrt()  # whose slope is infinite there
        return self.a * x * (torch.nan if way == ("training" if self.training else "validation") else 1)
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("way", "message"),
    [
        ("training", "step 4, first in the output of the activation of layers.1 SIZE"),
        ("gradient", "step 4, first in the gradient of 'a' of the activation of layers.1"),
        ("validation", "step 3, first in the output of the activation of layers.1 SIZE"),
    ],
)
def test_nan_is_located_and_the_last_state_saved(tiny_recipe, tmp_path, monkeypatch, way, message):
    (tmp_path / "own.py").write_text(BREAKS)
    model = {"activation_overrides": [{"layers": 1, "name": "own.py:Breaks"}]}
    recipe = tiny_recipe(model=model, budget={"steps": 5}, validation={"every_steps": 3}, logging={"every_steps": 100})
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("BREAKS", way)
    message = message.replace("SIZE", r"\(\|a\| up to 0\.\d+\)")
    with pytest.raises(RunFailed, match=f"{message}; the state after step 3 is saved"):
        train(recipe)
    monkeypatch.delenv("BREAKS")
    assert results(train(recipe).folder) == results(train(recipe, runs="uninterrupted").folder)


# Gives nan in its newest instance only, which is the model's last layer unless another is built afterwards.
NEWEST_BREAKS = """\
import torch
from actbench.activations import Activation

instances = []

class Breaks(Activation):
    def __init__(self):
        super().__init__()
        instances.append(self)

    def compute(self, x):
        is_batch = x.numel() > 1000
        return x * torch.nan if is_batch and self is instances[-1] else x.tanh()
"""


@pytest.mark.slow
def test_no_activation_is_built_between_the_model_and_its_training(tiny_recipe, tmp_path, monkeypatch):
    (tmp_path / "own.py").write_text(NEWEST_BREAKS)
    monkeypatch.chdir(tmp_path)
    with pytest.raises(RunFailed, match=r"first in the output of the activation of layers\.1"):
        train(tiny_recipe("gpt"), "model.activation.name=own.py:Breaks", "budget.steps=2")


@pytest.mark.parametrize("checked", ["checkpoint", "validation"])
def test_weights_that_are_not_finite_are_never_saved(tiny_recipe, tmp_path, checked):
    recipe = tiny_recipe(optimizer={"lr": 1e38, "clip_norm": None}, schedule={"kind": "constant", "warmup_fraction": 0})
    with pytest.raises(RunFailed, match="finite"):
        train(recipe, f"{checked}.every_steps=1")
    (folder,) = (tmp_path / "runs").iterdir()
    assert "finite" in str(Run(folder).failure) and not RunWriter(folder).checkpoint.exists()


def test_an_overflow_after_an_activation_names_the_activation_too(tiny_recipe):
    named = r"_norm; outputs reached \S+ in the activation of layers\.\d \(\|weight\| up to"
    with pytest.raises(RunFailed, match=named):
        train(tiny_recipe(), "model.activation.name=poly_relu", "optimizer.lr=100", "validation.every_steps=3")
