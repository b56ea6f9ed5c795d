"""Gated functions: a feed-forward block gives them two projections of its input, a gate and a value, each (..., F)."""

from typing import Any, Literal

import torch
from pydantic import PositiveFloat
from torch import Tensor
from torch.nn import functional as F

from actbench.activations.base import Activation, set_inner
from actbench.activations.context import seeded
from actbench.activations.functions.poly_norm import PolyNorm
from actbench.activations.options import inner_activation
from actbench.activations.plain_code import Code
from actbench.activations.registry import register

SHAZEER = "Shazeer 2020, GLU Variants Improve Transformer, arXiv 2002.05202"


class _Gated(Activation):
    """gate(g) * v, where a subclass defines `gate`."""

    gated = True

    def gate(self, x: Tensor) -> Tensor:
        """(..., F) -> (..., F)."""
        raise NotImplementedError

    def compute(self, gate: Tensor, value: Tensor) -> Tensor:
        return self.gate(gate) * value


@register("swiglu")
class SwiGLU(_Gated):
    """A value gated by SiLU, as in LLaMA."""

    spelling = "SwiGLU"
    formula = r"g\,\sigma(g)\,v"
    source = SHAZEER

    def gate(self, x: Tensor) -> Tensor:
        return F.silu(x)


@register("geglu")
class GEGLU(_Gated):
    """A value gated by GELU, exact or by its tanh approximation."""

    spelling = "GEGLU"
    formula = r"g\,\Phi(g)\,v"
    source = SHAZEER

    def __init__(self, approximate: Literal["none", "tanh"] = "none"):
        super().__init__()
        self.approximate = approximate

    def gate(self, x: Tensor) -> Tensor:
        return F.gelu(x, approximate=self.approximate)


@register("reglu")
class ReGLU(_Gated):
    """A value gated by ReLU."""

    spelling = "ReGLU"
    formula = r"\max(0, g)\,v"
    source = SHAZEER

    def gate(self, x: Tensor) -> Tensor:
        return F.relu(x)


@register("drelu")
class DReLU(Activation):
    """ReLU on the gate and on the value, so that most of the products are zero."""

    spelling = "dReLU"
    formula = r"\max(0, g)\,\max(0, v)"
    source = "Song et al. 2024, Turbo Sparse, arXiv 2406.05955, equation 2"
    gated = True

    def compute(self, gate: Tensor, value: Tensor) -> Tensor:
        return F.relu(gate) * F.relu(value)


@register("bilinear")
class Bilinear(_Gated):
    """The product of the gate and the value, with no other non-linearity."""

    spelling = "Bilinear"
    formula = r"g\,v"
    source = SHAZEER

    def gate(self, x: Tensor) -> Tensor:
        return x


@register("clamped_swiglu")
class ClampedSwiGLU(Activation):
    """The SwiGLU of gpt-oss: a steeper sigmoid, both inputs clamped at `limit`, and 1 added to the value."""

    spelling = "clamped SwiGLU"
    formula = (
        r"\bar{g}\,\sigma(\alpha \bar{g})\,(\bar{v} + 1), \quad \bar{g} = \min(g, L), "
        r"\quad \bar{v} = \max(-L, \min(v, L))"
    )
    source = "OpenAI 2025, gpt-oss-120b & gpt-oss-20b Model Card, arXiv 2508.10925; constants as in transformers"
    gated = True

    def __init__(self, alpha: float = 1.702, limit: PositiveFloat = 7.0):
        super().__init__()
        self.alpha = alpha
        self.limit = limit

    def compute(self, gate: Tensor, value: Tensor) -> Tensor:
        gate = gate.clamp(max=self.limit)
        value = value.clamp(-self.limit, self.limit)
        return gate * torch.sigmoid(self.alpha * gate) * (value + 1)


@register("glu")
class GLU(_Gated):
    """A value gated by any single-input activation: the original GLU's sigmoid by default, or a learnable function.

    `inner` is that activation's name, and `inner_options` its options. Raises ValueError if there is no such
    activation.
    """

    spelling = "GLU"
    formula = r"\rho(g)\,v"
    source = "Dauphin, Fan, Auli & Grangier 2017, Language Modeling with Gated Convolutional Networks, arXiv 1612.08083"
    inner: Activation

    def __init__(self, inner: str = "sigmoid", inner_options: dict[str, Any] | None = None, width: int | None = None):
        super().__init__()
        set_inner(self, inner_activation(inner, inner_options, width))

    def gate(self, x: Tensor) -> Tensor:
        return self.inner.compute(x)

    def curve(self, x: Tensor, inputs: Tensor) -> Tensor:
        """The inner activation's graph."""
        return self.inner.curve(x, inputs)

    def plain_formula(self, x: str, code: Code) -> str:
        return code.call(self.inner, x)


@register("poly_norm_glu")
class PolyNormGLU(PolyNorm):
    """A value gated by PolyNorm; the options are those of poly_norm."""

    spelling = "PolyNorm-GLU"
    formula = (
        r"v \left(a_0 + \sum_{i=1}^{r} a_i\, n(g^i)\right), \quad n(u) = \frac{u}{\sqrt{\overline{u^2} + \epsilon}}"
    )
    source = f"PolyNorm (Zhuo et al. 2025, arXiv 2411.03884) in the gate of a GLU ({SHAZEER})"
    gated = True

    def compute(self, gate: Tensor, value: Tensor) -> Tensor:  # type: ignore[override]
        return super().compute(gate) * value


class GateOf(Activation):
    """Wraps a gated activation as a function of its gate alone, for a block that does the multiplication itself."""

    inner: Activation

    def __init__(self, gated: Activation):
        super().__init__()
        set_inner(self, gated)
        for setting in ("name", "block_width", "lr_multiplier", "weight_decay"):
            setattr(self, setting, getattr(gated, setting))

    def compute(self, x: Tensor, value: Tensor | None = None) -> Tensor:
        return self.inner.compute(x, torch.ones_like(x) if value is None else value)


@torch.no_grad()
def is_product(gated: Activation) -> bool:
    """Whether f(g, v) = f(g, 1) v, on small and on large inputs. Modifies the activation's coefficients in place."""
    with seeded():
        for parameter in gated.parameters():  # perturbed, because a term may be initialised to zero
            parameter.add_(0.1 * torch.rand_like(parameter))
        sizes = torch.logspace(-1, 3, 16)[:, None]
        gate, value = sizes * torch.randn(2, len(sizes), gated.block_width or 1)
    with seeded():  # both get the same random numbers
        product = GateOf(gated)(gate.clone()) * value
    with seeded():
        return torch.allclose(gated(gate, value), product, rtol=1e-3, atol=1e-5, equal_nan=True)
