"""The further functions of the study `transfer-lasting`. Those of two inputs are gated."""

import torch
import torch.nn.functional as F
from torch import Tensor

from actbench.activations import ElementwiseActivation


def x_gelu(x: Tensor) -> Tensor:
    """The example of the README."""
    return x * F.gelu(x)


def gelu2_linear(g: Tensor, v: Tensor) -> Tensor:
    """GELU(g)² v."""
    return F.gelu(g) ** 2 * v


def leaky_relu2_linear(g: Tensor, v: Tensor) -> Tensor:
    """Leaky ReLU(g)² v, with a slope of 0.01."""
    return F.leaky_relu(g, 0.01) ** 2 * v


def powlu(g: Tensor, v: Tensor, m: float = 3.0) -> Tensor:
    """PowLU (arXiv 2605.25704): SwiGLU, but a positive gate is raised to the power m / (sqrt(g) + 1)."""
    positive = g.clamp(min=1e-12)  # or the branch that is not taken would make the gradient NaN
    return v * torch.sigmoid(g) * torch.where(g > 0, positive ** (m / (positive.sqrt() + 1)), g)


def g_powlu(g: Tensor, v: Tensor) -> Tensor:
    """PowLU with the further factor g that gongyisheng/pretrain gives it."""
    return g * powlu(g, v)


class ASQU(ElementwiseActivation):
    """x² above zero and b x² below, with a learnable b for each channel. It starts as leaky ReLU(0.5)²."""

    def __init__(self, width: int | None = None):
        super().__init__("channel", width)
        self.b = self.coefficient(0.25)

    def compute(self, x: Tensor) -> Tensor:
        return x**2 * torch.where(x > 0, 1.0, self.spread(self.b))
