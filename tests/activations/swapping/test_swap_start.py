"""A fitted RAF is a copy of the old function, whatever the size of its inputs."""

import pytest
import torch
from torch import nn

import actbench
from actbench.activations import create


@pytest.mark.slow
@pytest.mark.parametrize(("old", "size"), [("relu2", 0.6), ("relu2", 0.003)])
def test_a_raf_follows_the_old_function_on_small_inputs(old, size):
    torch.manual_seed(0)
    model = nn.Sequential(nn.Linear(8, 24, bias=False), create(old), nn.Linear(24, 8, bias=False))
    assert actbench.swap(model, "raf", sample=size * torch.randn(32, 8)).moved < 0.03
