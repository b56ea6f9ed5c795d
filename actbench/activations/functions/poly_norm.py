"""Polynomials of a normalised row: PolyNorm and its relatives (Zhuo et al. 2025, arXiv 2411.03884).

n(u) = u / sqrt(mean(u^2) + eps) over the last axis. The paper writes an L2 norm, its released code divides by the root
mean square: `norm` chooses, "rms" by default. A row of zeros is normalised to zeros, with a gradient of zero, even if
eps is 0.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated, Literal

import torch
from pydantic import Field
from torch import Tensor, nn

from actbench.activations.base import Activation, horner
from actbench.activations.eager import EagerForm, horner_in_place, power_sums
from actbench.activations.registry import register

Norm = Literal["rms", "l2"]
Eps = Annotated[float, Field(ge=0)]
Order = Annotated[int, Field(ge=1, le=16)]

ZHUO = "Zhuo et al. 2025, Polynomial Composition Activations: Unleashing the Dynamics of Large Language Models, ICLR, \
arXiv 2411.03884"
SYMBOLS = {"weight": r"a_1, \dots, a_r", "bias": "a_0"}

# With these, the mean of x^2r and its gradient fit in fp32 for all |x| up to 5e5, which is more than fp16 can hold.
SAFE_ORDER, SAFE_EPS = 3, 1e-12


class RowNorm(Activation):
    """n(x): every row divided by its own root mean square, or L2 norm."""

    formula = r"n(x) = \frac{x}{\sqrt{\overline{x^2} + \epsilon}}"
    source = ZHUO
    whole_row = True

    def __init__(self, norm: Norm = "rms", eps: Eps = 1e-6, width: int | None = None):
        super().__init__()
        self.norm, self.eps, self.width = norm, eps, width

    def compute(self, x: Tensor) -> Tensor:
        u, (scale,) = self._powers(x, 1)
        return u * scale

    def polynomial(self, x: Tensor, coefficients: Sequence[Tensor]) -> Tensor:
        """a_0 + sum_i a_i n(x^i) for coefficients a_0, a_1, ..., each () or (F,).

        Raises ValueError when x is only a shard of its rows.
        """
        u, scales = self._powers(x, len(coefficients) - 1)
        bias, *weights = coefficients
        return horner([bias, *(a * scale for a, scale in zip(weights, scales, strict=True))], u)

    def _powers(self, x: Tensor, order: int) -> tuple[Tensor, list[Tensor]]:
        """u (..., F) and n_1 .. n_order, each (..., 1), such that n(x^i) = n_i u^i."""
        if self.width is not None and x.shape[-1] != self.width:
            raise ValueError(
                f"{self.name or 'a norm'} normalises rows of {self.width}, but was given {x.shape[-1]} columns: "
                "a shard of a row has a different norm; gather the rows, or pass a DTensor"
            )
        if order <= SAFE_ORDER and self.eps >= SAFE_EPS:
            return x, self._scales(x, [self.eps] * order)
        # n(x^i) is invariant to dividing x by a constant and eps by its 2i-th power. Scaling the row's largest element
        # to 1 keeps the powers of u from overflowing and the norm from underflowing.
        smallest = max(self.eps**0.5, self.eps ** (0.5 / order), torch.finfo(x.dtype).tiny)
        shrink = x.detach().abs().amax(-1, keepdim=True).clamp(min=smallest).reciprocal()
        u = x * shrink
        return u, self._scales(u, [(self.eps ** (0.5 / i) * shrink) ** (2 * i) for i in range(1, order + 1)])

    def _scales(self, u: Tensor, eps: Sequence[float | Tensor]) -> list[Tensor]:
        """1 / sqrt(mean(u^2i) + eps_i) for i = 1, 2, ..., each (..., 1); 0 where that is infinite."""
        scales, square = [], u * u
        power = square
        for i, extra in enumerate(eps):
            power = power * square if i else square
            size = power.mean(-1, keepdim=True) if self.norm == "rms" else power.sum(-1, keepdim=True)
            size = size + extra
            size = torch.where(size == 0, torch.inf, size)
            scales.append(size.sqrt().reciprocal())  # rsqrt's gradient has a cube, which underflows
        return scales

    def mean_scales(self, inputs: Tensor, order: int) -> list[Tensor]:
        """n_1 .. n_order with n(x^i) = n_i x^i, each () in fp64: the means over the rows of `inputs` (R, F)."""
        return [scale.mean() for scale in self._scales(inputs.double(), [self.eps] * order)]

    def curve(self, x: Tensor, inputs: Tensor) -> Tensor:
        """The graph at `x` (N,), with the norm averaged over the layer's `inputs` (R, F)."""
        return (x * self.mean_scales(inputs, 1)[0]).to(x.dtype)


@register("poly_norm")
class PolyNorm(RowNorm):
    """A polynomial with each power normalised over its row; r + 1 scalars per layer."""

    formula = r"a_0 + \sum_{i=1}^{r} a_i\, n(x^i), \quad n(u) = \frac{u}{\sqrt{\overline{u^2} + \epsilon}}"
    symbols = SYMBOLS

    def __init__(self, order: Order = 3, norm: Norm = "rms", eps: Eps = 1e-6, width: int | None = None):
        super().__init__(norm, eps, width)
        self.weight = nn.Parameter(torch.full((order,), 1.0 / order))  # a_1 .. a_r
        self.bias = nn.Parameter(torch.zeros(()))  # a_0

    def compute(self, x: Tensor) -> Tensor:
        """(..., F) -> (..., F). Raises ValueError when x is only a shard of its rows."""
        return self.polynomial(x, (self.bias, *self.weight.unbind()))

    def _compute_eagerly(self, *inputs: Tensor) -> Tensor:
        is_safe = 2 <= len(self.weight) <= SAFE_ORDER and self.eps >= SAFE_EPS
        if type(self) is PolyNorm and is_safe and self.width in (None, inputs[0].shape[-1]):
            return _EagerPolyNorm(self)(*inputs, self.weight, self.bias)
        return self.compute(*inputs)

    def curve(self, x: Tensor, inputs: Tensor) -> Tensor:
        """The graph at `x` (N,), with the norms averaged over the layer's `inputs` (R, F)."""
        scales = self.mean_scales(inputs, len(self.weight))
        return horner([self.bias, *(a * s for a, s in zip(self.weight, scales, strict=True))], x.double()).to(x.dtype)


@dataclass
class _EagerPolyNorm(EagerForm):
    """PolyNorm by hand. On one core of a Xeon, it makes a training step of femto/gpt 1.15 times as fast.

    In each row it is a polynomial with the coefficients a_i n_i. What belongs to a power and a row is (r, ..., 1).
    """

    activation: PolyNorm

    def formula(self, x: Tensor, *coefficients: Tensor) -> Tensor:
        weight, bias = coefficients
        return self.activation.polynomial(x, (bias, *weight.unbind()))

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
        by_row_weights = power_sums(scratch, x, len(weight), by_row=True)
        by_row = by_row_weights.mul_(scales)  # each row's part of the gradient by a_i

        powers = x.new_tensor(range(1, len(weight) + 1))
        slopes = row_weights * powers.view(-1, *[1] * x.ndim)
        # x also changes its row's scales: the derivative of n_i is -i n_i^3 x^(2i - 1) / divisor.
        through_scales = horner_in_place(slopes * by_row * scales, torch.mul(x, x, out=scratch))
        by_x = horner_in_place(slopes, x, out=scratch).mul_(grad)
        by_x.addcmul_(through_scales, x, value=-1 / self._divisor(x))
        return by_x, by_row.flatten(1).sum(1), grad.sum()

    def _divisor(self, x: Tensor) -> int:
        """What a row's sum of squares is divided by."""
        return x.shape[-1] if self.activation.norm == "rms" else 1


@register("poly_relu_norm")
class PolyReLUNorm(PolyNorm):
    """PolyNorm of the positive part of x, one of the paper's ablations.

    Its released code has no such function; the form here is PolyNorm with relu(x) in the place of x.
    """

    formula = r"a_0 + \sum_{i=1}^{r} a_i\, n(\max(0, x)^i), \quad n(u) = \frac{u}{\sqrt{\overline{u^2} + \epsilon}}"

    def compute(self, x: Tensor) -> Tensor:
        return super().compute(x.relu())

    def curve(self, x: Tensor, inputs: Tensor) -> Tensor:
        """PolyNorm's graph for relu(x)."""
        return super().curve(x.relu(), inputs.relu())
