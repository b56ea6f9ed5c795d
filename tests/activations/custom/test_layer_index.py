"""A constructor that asks for its layer's index receives it, and stored runs load as they were trained."""

import pytest
import torch
from torch import nn

from actbench import swap
from actbench.config import load_recipe
from actbench.config.placement import is_scaled
from actbench.evaluation.load import load
from actbench.messages import sent_to
from actbench.nn.build import activation_slots, skeleton
from actbench.training.activation_checks import check_activations
from actbench.training.warm_start import warm_start_recipe
from support.commands import command
from support.pretraining import train

CODE = """from torch import nn

class Deeper(nn.Module):
    def __init__(self, layer_idx: int = 0):
        super().__init__()
        self.gain = [1, 3][layer_idx]

    def forward(self, x):
        return self.gain * x.relu()

class Gated(Deeper):
    def __init__(self, layer_id):
        super().__init__(layer_id)

    def forward(self, g, v):
        return self.gain * g.relu() * v

def ignores(x, layer_idx=0):
    return x.relu()
"""


@pytest.fixture
def named(write):
    return f"model.activation.name={write(CODE, 'deep.py')}"


def gains(model):
    return [activation.gain for activation in activation_slots(model).values()]


@pytest.mark.slow
def test_a_run_is_loaded_and_continued_with_the_indices_that_it_was_trained_with(named, tiny_recipe):
    file = tiny_recipe("gpt", budget={"steps": 1})
    numbered = train(file, f"{named}:Deeper")
    at_default = train(file, f"{named}:Deeper", "model.activation.layer_idx=0")
    assert not at_default.recipe.model.activation.options, "as earlier releases recorded it"
    for run, expected in ((numbered, [1, 3]), (at_default, [1, 1])):
        assert gains(load(run)) == expected
        assert gains(skeleton(warm_start_recipe(file, [], run).model, 9, 9)) == expected


@pytest.mark.slow
def test_the_index_needs_no_default(named, tiny_recipe):
    recipe = load_recipe(tiny_recipe("gpt"), [f"{named}:Gated", "model.activation_scale=matched"])
    assert gains(skeleton(recipe.model, 9, 9)) == [1, 3]
    command("activations", "check", "deep.py:Gated")


def test_an_index_without_effect_renames_no_run(named, tiny_recipe):
    recipe, messages = load_recipe(tiny_recipe("gpt"), [f"{named}:ignores"]), []
    with sent_to(messages.append):
        check_activations(recipe)
    assert "layer_idx" not in str(recipe.identity()) and "default layer_idx" in messages[0]


def test_swap_gives_each_layer_its_index(named):
    model = nn.Sequential(*(nn.Sequential(nn.Linear(4, 8), nn.GELU(), nn.Linear(8, 4)) for _ in range(2)))
    swap(model, "deep.py:Deeper")
    assert [block[1](torch.ones(8)).tolist() for block in model] == [[1] * 8, [3] * 8]


def test_layers_that_need_different_constants_are_not_scale_matched(named, tiny_recipe):
    def matched(*overrides):
        return load_recipe(tiny_recipe("gpt"), [*overrides, "model.activation_scale=matched"]).model

    assert not is_scaled(matched(f"{named}:Deeper"))
    assert is_scaled(matched(f"{named}:ignores", "model.activation.layer_idx=per_layer"))
