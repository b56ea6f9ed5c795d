"""The activation names of torch.nn and transformers. actbench accepts them, but does not list them as built in.

torch's modules are used unchanged, with their options. The few formulas from the transformers library are reimplemented
here, because importing that library takes seconds. A test compares them with transformers' ACT2FN.
"""

import functools
import math
from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional as F

from actbench.activations.base import Activation
from actbench.activations.custom.adapter import as_activation

TORCH = """
CELU ELU GELU Hardshrink Hardsigmoid Hardswish Hardtanh Identity LeakyReLU LogSigmoid Mish PReLU ReLU ReLU6 RReLU SELU
Sigmoid SiLU Softplus Softshrink Softsign Tanh Tanhshrink Threshold
"""
LAPLACE_MEAN, LAPLACE_STD = 0.707107, 0.282095  # Ma et al. 2022, Mega, arXiv 2209.10655


def _tanh_gelu(x: Tensor) -> Tensor:
    """GELU by its tanh approximation."""
    return F.gelu(x, approximate="tanh")


def _exact_gelu(x: Tensor) -> Tensor:
    """x times the standard normal CDF at x."""
    return F.gelu(x)


def _clipped_gelu(x: Tensor) -> Tensor:
    """GELU clipped to [-10, 10]."""
    return F.gelu(x).clamp(-10, 10)


def _quick_gelu(x: Tensor) -> Tensor:
    """GELU approximated by x times the sigmoid of 1.702 x."""
    return x * torch.sigmoid(1.702 * x)


def _laplace(x: Tensor) -> Tensor:
    """A normal CDF that resembles the square of ReLU near zero."""
    return 0.5 * (1 + torch.erf((x - LAPLACE_MEAN) / (LAPLACE_STD * math.sqrt(2))))


def _sqrt_softplus(x: Tensor) -> Tensor:
    """The square root of softplus."""
    return F.softplus(x).sqrt()


TRANSFORMERS: dict[str, Callable[..., Any]] = {  # only names that are neither built in nor torch's
    "gelu_10": _clipped_gelu,
    "gelu_accurate": _tanh_gelu,
    "gelu_fast": _tanh_gelu,
    "gelu_new": _tanh_gelu,
    "gelu_python": _exact_gelu,
    "gelu_python_tanh": _tanh_gelu,
    "gelu_pytorch_tanh": _tanh_gelu,
    "laplace": _laplace,
    "linear": nn.Identity,
    "quick_gelu": _quick_gelu,
    "sqrtsoftplus": _sqrt_softplus,
    "swish": nn.SiLU,
}


def names() -> list[str]:
    return [*TORCH.lower().split(), *TRANSFORMERS]


def find(name: str) -> type[Activation] | None:
    """Looks up a name, ignoring case and underscores (LogSigmoid, logsigmoid, log_sigmoid). None if it is unknown."""
    original = _by_folded_name().get(_folded(name))
    return None if original is None else as_activation(original, name)


@functools.cache
def _by_folded_name() -> dict[str, Callable[..., Any]]:
    originals = {name: getattr(nn, name) for name in TORCH.split()} | TRANSFORMERS
    return {_folded(name): original for name, original in originals.items()}


def _folded(name: str) -> str:
    return name.lower().replace("_", "")
