"""Polynomials of an inner function: PolyReLU (Zhuo et al. 2025, arXiv 2411.03884) and its relatives.

    PolyReLU(x) = a_0 + a_1 relu(x) + a_2 relu(x)^2 + a_3 relu(x)^3

All are initialised to a_0 = 0 and a_i = 1/r. The paper uses the order r = 3. PolyNorm is in poly_norm.py.
"""

from typing import Any, ClassVar, Literal

import torch
from torch import Tensor

from actbench.activations.base import Activation, ElementwiseActivation, Sharing, horner, set_inner
from actbench.activations.functions.poly_norm import SYMBOLS, Order, polynomial_of_norms
from actbench.activations.functions.row_norm import ZHUO, RowNorm
from actbench.activations.options import inner_activation
from actbench.activations.plain_code import Code, number, polynomial, powers, weighted_sum
from actbench.activations.registry import register
from actbench.activations.validation import validate_options
from actbench.errors import BadInput


class _Polynomial(ElementwiseActivation):
    """Base class that holds the polynomial's coefficients."""

    source = ZHUO
    symbols = SYMBOLS

    def __init__(self, order: Order = 3, sharing: Sharing = "layer", width: int | None = None):
        super().__init__(sharing, width)
        self.weight = self.coefficient([1.0 / order] * order)  # a_1 .. a_r
        self.bias = self.coefficient(0.0)  # a_0

    def coefficients(self) -> tuple[Tensor, ...]:
        """a_0, a_1, ..., a_r, each () or (F,)."""
        return self.spread(self.bias), *self.terms(self.weight)


@register("poly_relu")
class PolyReLU(_Polynomial):
    """A polynomial of the positive part of x."""

    spelling = "PolyReLU"
    formula = r"a_0 + \sum_{i=1}^{r} a_i \max(0, x)^i"

    def compute(self, x: Tensor) -> Tensor:
        return horner(self.coefficients(), x.relu())

    def plain_formula(self, x: str, code: Code) -> str:
        return polynomial(self.coefficients(), code.variable(f"F.relu({x})"))


@register("poly_prelu")
class PolyPReLU(_Polynomial):
    """A polynomial of a PReLU, whose slope s is learnable too and initialised to 1/4. One of PolyCom's ablations."""

    spelling = "PolyPReLU"
    formula = r"a_0 + \sum_{i=1}^{r} a_i (\max(0, x) + s \min(0, x))^i"
    symbols: ClassVar = {**SYMBOLS, "slope": "s"}

    def __init__(self, order: Order = 3, sharing: Sharing = "layer", width: int | None = None):
        super().__init__(order, sharing, width)
        self.slope = self.coefficient(0.25)

    def compute(self, x: Tensor) -> Tensor:
        return horner(self.coefficients(), x.relu() - self.spread(self.slope) * (-x).relu())

    def plain_formula(self, x: str, code: Code) -> str:
        return polynomial(self.coefficients(), code.variable(f"F.leaky_relu({x}, {number(self.slope)})"))


@register("polycom")
class PolyCom(_Polynomial):
    """The general polynomial composition: type I (`kind` 1) takes powers of rho, type II (`kind` 2) rho of powers.

    If `inner` is "norm", rho is the row normalisation, with the options norm ("rms" or "l2") and eps (1e-6). Otherwise
    rho is the activation of that name, with the options `inner_options`. In both types, a_0 is a plain bias. Raises
    ValueError if there is no such activation.
    """

    spelling = "PolyCom"
    formula = (
        r"a_0 + \sum_{i=1}^{r} a_i\, \rho(x)^i \ \ (\mathrm{I}), \quad "
        r"a_0 + \sum_{i=1}^{r} a_i\, \rho(x^i) \ \ (\mathrm{II})"
    )
    inner: Activation

    def __init__(
        self,
        kind: Literal[1, 2] = 1,
        inner: str = "norm",
        order: Order = 3,
        inner_options: dict[str, Any] | None = None,
        sharing: Sharing = "layer",
        width: int | None = None,
    ):
        super().__init__(order, sharing, width)
        self.kind = kind
        if inner == "norm":
            try:
                set_inner(self, RowNorm(**validate_options(RowNorm, inner_options or {}), width=width))
            except BadInput as error:
                raise ValueError(f"inner_options.{error}") from None
        else:
            set_inner(self, inner_activation(inner, inner_options, width))

    def compute(self, x: Tensor) -> Tensor:
        if self.kind == 1:
            return horner(self.coefficients(), self.inner.compute(x))
        if isinstance(self.inner, RowNorm):
            return polynomial_of_norms(x, self.coefficients(), self.inner)
        total, *weights = self.coefficients()
        power = torch.ones_like(x)
        for a in weights:
            power = power * x
            total = total + a * self.inner.compute(power)
        return total

    def curve(self, x: Tensor, inputs: Tensor) -> Tensor:
        """The graph at `x` (N,), averaged over channels, with the norms averaged over `inputs` (R, F)."""
        if not self.whole_row:
            return super().curve(x, inputs)
        total, *weights = (a.mean() for a in self.coefficients())
        for i, a in enumerate(weights, start=1):
            inner = self.inner.curve(x, inputs) ** i if self.kind == 1 else self.inner.curve(x**i, inputs**i)
            total = total + a * inner
        return total

    def plain_formula(self, x: str, code: Code) -> str:
        if self.kind == 1:
            return polynomial(self.coefficients(), code.variable(code.call(self.inner, x)))
        terms = [code.call(self.inner, code.variable(power)) for power in powers(x, len(self.weight))]
        return weighted_sum(self.coefficients(), [f"({term})" for term in terms])
