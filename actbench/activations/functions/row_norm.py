"""The normalisation within PolyNorm: n(u) = u / sqrt(mean(u^2) + eps), over the last axis.

The paper uses an L2 norm, but its released code divides by the root mean square. `norm` selects between the two, and
defaults to "rms". A row is one token's F hidden units. A row of zeros is normalised to zeros. This holds even if eps is
0, in which case the row's gradient is zero.
"""

from collections.abc import Sequence
from typing import Annotated, Literal

import torch
from pydantic import Field
from torch import Tensor

from actbench.activations.base import Activation
from actbench.activations.plain_code import Code

Norm = Literal["rms", "l2"]
Eps = Annotated[float, Field(ge=0)]

ZHUO = "Zhuo et al. 2025, Polynomial Composition Activations: Unleashing the Dynamics of Large Language Models, ICLR, \
arXiv 2411.03884"
# Up to this order and down to this eps, the mean of x^2r and its gradient fit in fp32 for all |x| up to 5e5, which is
# more than fp16 can hold.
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
        u, (scale,) = self.scales_of_powers(x, 1)
        return u * scale

    def scales_of_powers(self, x: Tensor, order: int) -> tuple[Tensor, list[Tensor]]:
        """Returns u (..., F) and s_1 .. s_order, each (..., 1), such that n(x^i) = s_i u^i. Usually u is x itself.

        Raises ValueError when x is only a shard of its rows.
        """
        if self.width is not None and x.shape[-1] != self.width:
            raise ValueError(
                f"{self.name or 'a norm'} normalises rows of {self.width}, but was given {x.shape[-1]} columns: "
                "a shard of a row has a different norm; gather the rows, or pass a DTensor"
            )
        if order <= SAFE_ORDER and self.eps >= SAFE_EPS:
            return x, self._scales(x, [self.eps] * order)
        # n(x^i) is unchanged if x is divided by a constant c and eps by c^(2i). Scaling the row's largest element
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
            scales.append(size.sqrt().reciprocal())  # not rsqrt: its backward pass cubes the result, which underflows
        return scales

    def mean_scales(self, inputs: Tensor, order: int) -> list[Tensor]:
        """s_1 .. s_order with n(x^i) = s_i x^i, each () in fp64: the means over the rows of `inputs` (R, F)."""
        return [scale.mean() for scale in self._scales(inputs.double(), [self.eps] * order)]

    def curve(self, x: Tensor, inputs: Tensor) -> Tensor:
        """The graph at `x` (N,), with the norm averaged over the layer's `inputs` (R, F)."""
        return (x * self.mean_scales(inputs, 1)[0]).to(x.dtype)

    def plain_formula(self, x: str, code: Code) -> str:
        if self.norm == "rms":
            return f"F.rms_norm({x}, x.shape[-1:], eps={self.eps:g})"
        return f"{x} * torch.rsqrt(({x}).square().sum(-1, keepdim=True) + {self.eps:g})"
