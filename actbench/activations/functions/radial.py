"""A function learned as weights of Gaussians on a grid (Ma, Yang & Yang 2024, arXiv 2411.19468)."""

import math
from itertools import pairwise
from typing import Annotated, ClassVar

import torch
from pydantic import Field
from torch import Tensor

from actbench.activations.base import ElementwiseActivation, Sharing, horner
from actbench.activations.options import inner_activation
from actbench.activations.plain_code import Code, number
from actbench.activations.registry import register

Finite = Annotated[float, Field(ge=-1e6, le=1e6)]
GROUP = 15  # Gaussians that share two exponentials; with more, their powers would overflow fp32
CUTOFF = {torch.float32: 14.5, torch.float64: 38.7}  # distance, in grid spacings, at which exp(-v^2 / 2) underflows
MARGIN = 1.5  # spacings at each end of the grid that the initial fit skips, as no Gaussians lie beyond them
POINTS = 2001


@register("rbf")
class RBF(ElementwiseActivation):
    """A weighted sum of `count` Gaussians, evenly spaced over `range`, each as wide as their spacing h.

    Only the weights are learnable. The Gaussians' number, centres and width are this package's choice. The weights are
    initialised by a least-squares fit to `init`, a fixed single-input activation, on `range` minus 1.5 spacings at each
    end. Beyond the centres the function decays to 0, regardless of `init`. Raises ValueError for an empty range or an
    unsuitable `init`.
    """

    spelling = "RBF"
    formula = r"\sum_{k=1}^{K} w_k \exp\left(-\frac{(x - c_k)^2}{2 h^2}\right)"
    source = "Ma, Yang & Yang 2024, Random Feature Models with Learnable Activation Functions, arXiv 2411.19468"
    symbols: ClassVar = {"weight": r"w_1, \dots, w_K"}

    def __init__(
        self,
        count: Annotated[int, Field(ge=5, le=300)] = 13,
        range: tuple[Finite, Finite] = (-6.0, 6.0),
        init: str = "gelu",
        sharing: Sharing = "layer",
        width: int | None = None,
    ):
        super().__init__(sharing, width)
        self.low, high = range
        self.spacing = (high - self.low) / (count - 1)
        if not 0 < self.spacing < math.inf:
            raise ValueError(f"range must ascend, not {list(range)}")
        self.weight = self.coefficient(self._fitted(init, count))

    def compute(self, x: Tensor) -> Tensor:
        """Computes the sum with two exponentials per group of up to 15 Gaussians, instead of one per Gaussian.

        With v = (x - c) / h for the middle centre c, the Gaussian k steps from it is exp(-v^2/2) exp(v)^k exp(-k^2/2).
        Where exp(-v^2/2) is 0, v is clamped, so that the powers stay finite.
        """
        weights = self.terms(self.weight)
        groups = -(-len(weights) // GROUP)
        ends = [len(weights) * i // groups for i in range(groups + 1)]
        total = torch.zeros_like(x)
        for start, stop in pairwise(ends):
            middle = (start + stop) // 2
            heights = [weights[k] * math.exp(-0.5 * (k - middle) ** 2) for k in range(start, stop)]
            v = (x - (self.low + middle * self.spacing)) * (1 / self.spacing)
            v = v.clamp(-CUTOFF[x.dtype], CUTOFF[x.dtype])
            up = v.exp()
            down = up.reciprocal()
            above, below = heights[middle - start :], heights[: middle - start][::-1]
            total = total + (-0.5 * v * v).exp() * (horner(above, up) + down * horner(below, down))
        return total

    def _fitted(self, init: str, count: int) -> list[float]:
        """The weights of the least-squares fit to the activation `init`, in fp64 on the CPU."""
        target = inner_activation(init, key="init")
        if next(target.parameters(), None) is not None:
            raise ValueError(f"init: '{init}' has coefficients of its own; it must be a fixed function")
        steps = torch.linspace(MARGIN, count - 1 - MARGIN, POINTS, dtype=torch.float64, device="cpu")
        centres = torch.arange(count, dtype=torch.float64, device="cpu")
        basis = torch.exp(-0.5 * (steps[:, None] - centres) ** 2)
        values = target.compute(self.low + self.spacing * steps)
        weights: list[float] = torch.linalg.lstsq(basis, values[:, None]).solution.flatten().tolist()
        return weights

    def plain_formula(self, x: str, code: Code) -> str:
        steps = code.variable(f"({x} - {number(self.low)}) / {number(self.spacing)}")
        weights = ", ".join(map(number, self.weight))
        return f"sum(w * torch.exp(-0.5 * ({steps} - k) ** 2) for k, w in enumerate([{weights}]))"
