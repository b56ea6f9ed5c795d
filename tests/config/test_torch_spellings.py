"""A name that both torch and actbench have gives one run, unless it means another function."""

from pathlib import Path

import pytest
import torch
from torch import nn

from actbench.activations import create
from actbench.config import load_recipe
from actbench.config.placement import activation_spec


def spec_of(text):
    spec = load_recipe(Path("femto/gpt"), [f"model.activation={text}"]).model.activation
    assert spec == activation_spec(text)
    return spec


@pytest.mark.parametrize("name", ["ELU", "GELU", "Mish", "ReLU", "SELU", "Sigmoid", "SiLU", "Softplus", "Tanh"])
def test_torchs_name_of_a_built_in_function_means_that_function(name):
    x = torch.linspace(-30, 30, 61)
    assert spec_of(name).name == name.lower()
    assert torch.equal(create(name.lower())(x), getattr(nn, name)()(x))


@pytest.mark.parametrize(("text", "name"), [("PReLU", "PReLU"), ("Softplus(threshold=5.0)", "Softplus")])
def test_another_function_and_torchs_options_keep_torchs_class(text, name):
    assert spec_of(text).name == name
