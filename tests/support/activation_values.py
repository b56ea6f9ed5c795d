"""What the tests of activations share: fp64 values, inputs, and a reference rational function."""

import numpy as np
import torch

from actbench.activations import create, get
from actbench.activations.custom.check import CHECKS

EAGER_CHECKS = [key for key in CHECKS if key != "compile"]  # compiling takes seconds per activation


def tensor(values):
    return torch.tensor(values, dtype=torch.float64)


def with_coefficients(name, coefficients, **options):
    """The activation in fp64 with these coefficients: a new module would round its own to fp32."""
    activation = create(name, **options).double()
    with torch.no_grad():
        for parameter, values in coefficients.items():
            activation.get_parameter(parameter).copy_(tensor(values))
    return activation


def inputs_of(name, *shape, seed=1, dtype=torch.float32):
    """Normally distributed inputs with a standard deviation of 3: one tensor, or a gate and a value."""
    generator = torch.Generator().manual_seed(seed)
    count = 1 + get(name).gated
    return tuple((3 * torch.randn(count, *shape, generator=generator, dtype=torch.float64)).to(dtype))


def rational(version, a, b, x):
    """P(x) / Q(x) at x (N,), by RAFT's definition."""
    above = sum(a_i * x**i for i, a_i in enumerate(a))
    terms = [b_j * x**j for j, b_j in enumerate(b, start=int(version != "C"))]
    if version == "A":
        return above / (1 + sum(np.abs(term) for term in terms))
    below = {"C": 0.1 + abs(sum(terms)), "N": 1 + sum(terms)}
    return above / below.get(version, 1 + abs(sum(terms)))
