"""Smooth functions with learnable coefficients."""

import math
from typing import ClassVar

import torch
from torch import Tensor
from torch.nn import functional as F

from actbench.activations.base import ElementwiseActivation, Sharing
from actbench.activations.plain_code import Code, number
from actbench.activations.registry import register


@register("swish_beta")
class SwishBeta(ElementwiseActivation):
    """x times the sigmoid of beta x. The learnable beta is initialised to 1, which gives SiLU."""

    spelling = "Swish-β"
    formula = r"x\, \sigma(\beta x)"
    source = "Ramachandran, Zoph & Le 2017, Searching for Activation Functions, arXiv 1710.05941"
    symbols: ClassVar = {"beta": r"\beta"}

    def __init__(self, sharing: Sharing = "layer", width: int | None = None):
        super().__init__(sharing, width)
        self.beta = self.coefficient(1.0)

    def compute(self, x: Tensor) -> Tensor:
        return x * torch.sigmoid(self.spread(self.beta) * x)

    def plain_formula(self, x: str, code: Code) -> str:
        return f"{x} * torch.sigmoid({number(self.beta)} * {x})"


@register("xielu")
class XIELU(ElementwiseActivation):
    """The integral of an ELU-like gradient: quadratic above zero, a trainable ELU below.

    As in the paper, alpha_p = softplus(p) and alpha_n = beta + softplus(n) are both initialised to 0.8, beta = 0.5 is
    fixed, and the x in e^x - 1 is clamped to at most -1e-6.
    """

    spelling = "xIELU"
    formula = r"\alpha_p x^2 + \beta x \ \ (x > 0), \quad \alpha_n (e^x - 1 - x) + \beta x \ \ (x \leq 0)"
    source = "Huang & Schlag 2024, Deriving Activation Functions Using Integration, arXiv 2411.13010"
    symbols: ClassVar = {"p": r"p, \ \alpha_p = \ln(1 + e^p)", "n": r"n, \ \alpha_n = \beta + \ln(1 + e^n)"}
    START, BETA, EPS = 0.8, 0.5, -1e-6

    def __init__(self, sharing: Sharing = "layer", width: int | None = None):
        super().__init__(sharing, width)
        self.p = self.coefficient(math.log(math.expm1(self.START)))
        self.n = self.coefficient(math.log(math.expm1(self.START - self.BETA)))

    def compute(self, x: Tensor) -> Tensor:
        alpha_p, alpha_n = F.softplus(self.spread(self.p)), self.BETA + F.softplus(self.spread(self.n))
        below = alpha_n * (torch.expm1(x.clamp(max=self.EPS)) - x)
        return torch.where(x > 0, alpha_p * x * x, below) + self.BETA * x

    def plain_formula(self, x: str, code: Code) -> str:
        above = f"{number(F.softplus(self.p))} * {x} * {x}"
        below = f"{number(self.BETA + F.softplus(self.n))} * (torch.expm1({x}.clamp(max={self.EPS})) - {x})"
        return f"torch.where({x} > 0, {above}, {below}) + {self.BETA} * {x}"
