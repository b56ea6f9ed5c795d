"""Piecewise linear functions with learnable coefficients."""

import math
from itertools import pairwise
from typing import Annotated, ClassVar

import torch
from pydantic import Field
from torch import Tensor

from actbench.activations.base import ElementwiseActivation, Sharing
from actbench.activations.plain_code import Code, number, weighted_sum
from actbench.activations.registry import register


@register("prelu")
class PReLU(ElementwiseActivation):
    """A leaky ReLU with a learnable slope, initialised to 1/4.

    As in the paper, the slope has no weight decay, which would pull the function towards ReLU.
    """

    spelling = "PReLU"
    formula = r"\max(0, x) + s \min(0, x)"
    source = "He, Zhang, Ren & Sun 2015, Delving Deep into Rectifiers, ICCV, arXiv 1502.01852"
    symbols: ClassVar = {"slope": "s"}

    def __init__(self, sharing: Sharing = "layer", width: int | None = None):
        super().__init__(sharing, width)
        self.slope = self.coefficient(0.25)

    def compute(self, x: Tensor) -> Tensor:
        return x.relu() - self.spread(self.slope) * (-x).relu()

    def plain_formula(self, x: str, code: Code) -> str:
        return f"F.leaky_relu({x}, {number(self.slope)})"


@register("srelu")
class SReLU(ElementwiseActivation):
    """The identity between two thresholds t_l < t_r, and linear with slopes a_l and a_r beyond them.

    It is initialised as a leaky ReLU, as in the paper, which also freezes it for some epochs. The initial values are
    our choice: t_l = 0, a_l = 0.2, t_r = 1, a_r = 1. Some inputs exceed 1, so a_r gets a gradient from the first step.
    The gradient of t_r is proportional to 1 - a_r, so t_r moves from the second step. If the thresholds cross, both
    terms apply between them.
    """

    spelling = "SReLU"
    formula = r"x + (a_r - 1) \max(0, x - t_r) + (1 - a_l) \max(0, t_l - x)"
    source = "Jin et al. 2016, Deep Learning with S-shaped Rectified Linear Activation Units, AAAI, arXiv 1512.07030"
    symbols: ClassVar = {"left": "t_l", "left_slope": "a_l", "right": "t_r", "right_slope": "a_r"}

    def __init__(self, sharing: Sharing = "layer", width: int | None = None):
        super().__init__(sharing, width)
        self.left, self.left_slope = self.coefficient(0.0), self.coefficient(0.2)
        self.right, self.right_slope = self.coefficient(1.0), self.coefficient(1.0)

    def compute(self, x: Tensor) -> Tensor:
        t_l, a_l = self.spread(self.left), self.spread(self.left_slope)
        t_r, a_r = self.spread(self.right), self.spread(self.right_slope)
        return x + (a_r - 1) * (x - t_r).relu() + (1 - a_l) * (t_l - x).relu()

    def plain_formula(self, x: str, code: Code) -> str:
        hinges = [f"F.relu({x} - {number(self.right)})", f"F.relu({number(self.left)} - {x})"]
        return f"{x} + {weighted_sum([0, self.right_slope - 1, 1 - self.left_slope], hinges)}"


@register("apl")
class APL(ElementwiseActivation):
    """ReLU plus a sum of hinge functions, with learnable positions b_s and slopes a_s.

    The slopes are initialised to 0, which gives ReLU. We space the positions evenly on [-1, 1] to break symmetry. A
    position's gradient is proportional to its slope, so it moves from the second step. The paper puts an L2 penalty of
    0.001 on the coefficients; here that is their default weight decay.
    """

    spelling = "APL"
    formula = r"\max(0, x) + \sum_{s=1}^{S} a_s \max(0, b_s - x)"
    source = "Agostinelli, Hoffman, Sadowski & Baldi 2015, Learning Activation Functions to Improve Deep Neural \
Networks, ICLR workshop, arXiv 1412.6830"
    symbols: ClassVar = {"slopes": r"a_1, \dots, a_S", "hinges": r"b_1, \dots, b_S"}
    weight_decay = 0.001

    def __init__(
        self, hinges: Annotated[int, Field(ge=1, le=256)] = 5, sharing: Sharing = "layer", width: int | None = None
    ):
        super().__init__(sharing, width)
        self.slopes = self.coefficient([0.0] * hinges)
        positions = [0.0]
        if hinges > 1:  # evenly spaced from -1 to 1
            positions = [2 * s / (hinges - 1) - 1 for s in range(hinges)]
        self.hinges = self.coefficient(positions)

    def compute(self, x: Tensor) -> Tensor:
        total = x.relu()
        for slope, hinge in zip(self.terms(self.slopes), self.terms(self.hinges), strict=True):
            total = total + slope * (hinge - x).relu()
        return total

    def plain_formula(self, x: str, code: Code) -> str:
        hinges = [f"F.relu({number(b)} - {x})" for b in self.hinges]
        return f"F.relu({x}) + {weighted_sum([0, *self.slopes], hinges)}"


@register("splash")
class Splash(ElementwiseActivation):
    """Hinges at fixed positions, symmetric about zero, with a learnable change of slope at each. Initialised as ReLU.

    `hinges` are the positions b_s >= 0, ascending from 0. Mirrored about zero, the defaults give the paper's number of
    hinges, S = 7, although the paper may place them elsewhere. They suit unit-variance inputs; `activations hinges`
    derives positions from data. Raises ValueError for hinges that do not ascend from 0.
    """

    spelling = "SPLASH"
    formula = r"\sum_{s} a^{+}_s \max(0, x - b_s) + \sum_{s} a^{-}_s \max(0, -x - b_s)"
    source = "Tavakoli, Agostinelli & Baldi 2021, SPLASH: Learnable Activation Functions for Improving Accuracy and \
Adversarial Robustness, Neural Networks 140, arXiv 2006.08947"
    symbols: ClassVar = {"right": r"a^{+}_1, a^{+}_2, \dots", "left": r"a^{-}_1, a^{-}_2, \dots"}

    def __init__(
        self, hinges: tuple[float, ...] = (0.0, 1.0, 2.0, 2.5), sharing: Sharing = "layer", width: int | None = None
    ):
        super().__init__(sharing, width)
        if not hinges or hinges[0] != 0 or not all(a < b < math.inf for a, b in pairwise(hinges)):
            raise ValueError(f"hinges must ascend from 0, not {list(hinges)}")
        self.hinges = hinges
        self.right = self.coefficient([1.0] + [0.0] * (len(hinges) - 1))
        self.left = self.coefficient([0.0] * len(hinges))

    def compute(self, x: Tensor) -> Tensor:
        total = torch.zeros_like(x)
        for hinge, a_r, a_l in zip(self.hinges, self.terms(self.right), self.terms(self.left), strict=True):
            total = total + a_r * (x - hinge).relu() + a_l * (-hinge - x).relu()
        return total

    def plain_formula(self, x: str, code: Code) -> str:
        hinges = [f"F.relu({sign}{x} - {number(b)})" for sign in ("", "-") for b in self.hinges]
        return weighted_sum([0, *self.right, *self.left], hinges)


def hinges_from(inputs: Tensor, count: int) -> list[float]:
    """Positions for `count` Splash hinges: 0, then evenly spaced quantiles of |inputs|.

    `inputs` (R, F) are an activation's inputs. Returns ascending floats, starting at 0.0. Raises ValueError if an input
    is not finite, or if there are too few distinct magnitudes.
    """
    magnitudes = inputs.detach().double().abs().flatten().sort().values
    if not torch.isfinite(magnitudes).all():
        raise ValueError("some inputs are not finite")
    hinges = [0.0, *(magnitudes[len(magnitudes) * i // count].item() for i in range(1, count) if len(magnitudes))]
    if len(hinges) < count or any(a >= b for a, b in pairwise(hinges)):
        raise ValueError(f"{len(magnitudes)} inputs have too few different magnitudes for {count} hinges")
    return hinges
