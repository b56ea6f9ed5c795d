"""Polynomials of a normalised row: PolyNorm (Zhuo et al. 2025, arXiv 2411.03884) normalises each power of its input.

    PolyNorm(x) = a_0 + a_1 n(x) + a_2 n(x^2) + a_3 n(x^3),    n(u) = u / sqrt(mean(u^2) + eps)

A row is one token's F hidden units. row_norm.py implements n, with guards against overflow. This file also has one of
the paper's ablations, and a faster implementation for eager mode on a CPU.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated

import torch
from pydantic import Field
from torch import Tensor, nn

from actbench.activations.base import horner
from actbench.activations.eager import EagerForm, horner_in_place, power_sums
from actbench.activations.functions.row_norm import SAFE_EPS, SAFE_ORDER, Eps, Norm, RowNorm
from actbench.activations.plain_code import Code, powers, weighted_sum
from actbench.activations.registry import register

Order = Annotated[int, Field(ge=1, le=16)]
SYMBOLS = {"weight": r"a_1, \dots, a_r", "bias": "a_0"}


def polynomial_of_norms(x: Tensor, coefficients: Sequence[Tensor], n: RowNorm) -> Tensor:
    """a_0 + a_1 n(x) + a_2 n(x^2) + ..., (..., F) -> (..., F).

    Normalising a row multiplies it by one number: n(x^i) = s_i x^i, with s_i = 1 / sqrt(mean(x^2i) + eps). So each row
    gets an ordinary polynomial, whose coefficients are a_i s_i.
    """
    a_0, *a = coefficients
    x, s = n.scales_of_powers(x, len(a))  # x is rescaled only if its powers could overflow
    return horner([a_0, *(a_i * s_i for a_i, s_i in zip(a, s, strict=True))], x)


@register("poly_norm")
class PolyNorm(RowNorm):
    """A polynomial with each power normalised over its row; r + 1 scalars per layer."""

    spelling = "PolyNorm"
    formula = r"a_0 + \sum_{i=1}^{r} a_i\, n(x^i), \quad n(u) = \frac{u}{\sqrt{\overline{u^2} + \epsilon}}"
    symbols = SYMBOLS

    def __init__(self, order: Order = 3, norm: Norm = "rms", eps: Eps = 1e-6, width: int | None = None):
        super().__init__(norm, eps, width)
        self.weight = nn.Parameter(torch.full((order,), 1.0 / order))  # a_1 .. a_r
        self.bias = nn.Parameter(torch.zeros(()))  # a_0

    def compute(self, x: Tensor) -> Tensor:
        """(..., F) -> (..., F). Raises ValueError when x is only a shard of its rows."""
        return self.polynomial(x, (self.bias, *self.weight.unbind()))

    def polynomial(self, x: Tensor, coefficients: Sequence[Tensor]) -> Tensor:
        """a_0 + a_1 n(x) + a_2 n(x^2) + ... A subclass can call it with other coefficients."""
        return polynomial_of_norms(x, coefficients, self)

    def _compute_eagerly(self, *inputs: Tensor) -> Tensor:
        is_safe = 2 <= len(self.weight) <= SAFE_ORDER and self.eps >= SAFE_EPS
        if type(self) is PolyNorm and is_safe and self.width in (None, inputs[0].shape[-1]):
            return _EagerPolyNorm(self)(*inputs, self.weight, self.bias)
        return self.compute(*inputs)

    def curve(self, x: Tensor, inputs: Tensor) -> Tensor:
        """The graph at `x` (N,), with the norms averaged over the layer's `inputs` (R, F)."""
        scales = self.mean_scales(inputs, len(self.weight))
        return horner([self.bias, *(a * s for a, s in zip(self.weight, scales, strict=True))], x.double()).to(x.dtype)

    def plain_formula(self, x: str, code: Code) -> str:
        norms = [code.variable(RowNorm.plain_formula(self, power, code), "n") for power in powers(x, len(self.weight))]
        return weighted_sum([self.bias, *self.weight], norms)


@register("poly_relu_norm")
class PolyReLUNorm(PolyNorm):
    """PolyNorm of the positive part of x, one of the paper's ablations.

    Its released code has no such function; the form here is PolyNorm with relu(x) in the place of x.
    """

    spelling = "PolyReLUNorm"
    formula = r"a_0 + \sum_{i=1}^{r} a_i\, n(\max(0, x)^i), \quad n(u) = \frac{u}{\sqrt{\overline{u^2} + \epsilon}}"

    def compute(self, x: Tensor) -> Tensor:
        return super().compute(x.relu())

    def curve(self, x: Tensor, inputs: Tensor) -> Tensor:
        """PolyNorm's graph for relu(x)."""
        return super().curve(x.relu(), inputs.relu())

    def plain_formula(self, x: str, code: Code) -> str:
        return super().plain_formula(code.variable(f"F.relu({x})"), code)


@dataclass
class _EagerPolyNorm(EagerForm):
    """PolyNorm with hand-written passes. On one Xeon core, a training step of femto/gpt is 1.15 times as fast.

    Within a row, PolyNorm is a polynomial with coefficients a_i s_i. Tensors with one value per power and row have the
    shape (r, ..., 1).
    """

    activation: PolyNorm

    def formula(self, x: Tensor, *coefficients: Tensor) -> Tensor:
        weight, bias = coefficients
        return polynomial_of_norms(x, (bias, *weight.unbind()), self.activation)

    def forward(self, x: Tensor, *coefficients: Tensor) -> tuple[Tensor, ...]:
        weight, bias = coefficients
        square = x * x
        sums = power_sums(square.clone(), square, len(weight), by_row=True)
        scales = sums.div_(self._divisor(x)).add_(self.activation.eps).rsqrt_()
        row_weights = scales * weight.view(-1, *[1] * x.ndim)
        row_coefficients = torch.cat([bias.expand_as(scales[:1]), row_weights])
        return horner_in_place(row_coefficients, x, out=square), scales, row_weights

    def backward(self, grad: Tensor, *saved: Tensor) -> tuple[Tensor, ...]:
        x, weight, _, scales, row_weights = saved
        scratch = grad * x
        grad_row_weights = power_sums(scratch, x, len(weight), by_row=True)
        grad_weight = grad_row_weights.mul_(scales)  # each row's contribution to the gradient of a_i

        powers = x.new_tensor(range(1, len(weight) + 1))
        slopes = row_weights * powers.view(-1, *[1] * x.ndim)
        # x also changes its row's scales: the derivative of s_i is -i s_i^3 x^(2i - 1) / divisor.
        through_scales = horner_in_place(slopes * grad_weight * scales, torch.mul(x, x, out=scratch))
        grad_x = horner_in_place(slopes, x, out=scratch).mul_(grad)
        grad_x.addcmul_(through_scales, x, value=-1 / self._divisor(x))
        return grad_x, grad_weight.flatten(1).sum(1), grad.sum()

    def _divisor(self, x: Tensor) -> int:
        return x.shape[-1] if self.activation.norm == "rms" else 1
