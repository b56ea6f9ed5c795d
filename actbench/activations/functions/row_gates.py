"""Gates that read their whole row: they normalise a token's hidden units, or keep only the largest."""

from statistics import NormalDist
from typing import Annotated, ClassVar

import torch
from pydantic import Field, PositiveFloat
from torch import Tensor, nn
from torch.nn import functional as F

from actbench.activations.base import Activation
from actbench.activations.functions.poly_norm import polynomial_of_norms
from actbench.activations.functions.row_norm import Eps, RowNorm
from actbench.activations.plain_code import Code, powers, weighted_sum
from actbench.activations.registry import register

NORM = r"n(u) = \frac{u}{\sqrt{\overline{u^2} + \epsilon}}"


@register("bitnet_glu")
class BitNetGLU(Activation):
    """The gate of BitNet: a value gated by ReLU², then normalised over its row, with a learned gain for each unit."""

    spelling = "BitNet-GLU"
    formula = rf"w\,n(\max(0, g)^2\,v), \quad {NORM}"
    source = "Microsoft 2025, BitNet b1.58 2B4T; as BitNetMLP in transformers"
    symbols: ClassVar = {"weight": "w"}
    gated = True
    whole_row = True

    def __init__(self, eps: Eps = 1e-5, width: int | None = None):
        super().__init__()
        self.norm = RowNorm(eps=eps, width=width)
        self.weight = nn.Parameter(torch.ones(width or ()))  # if the width is unknown, all units share one gain

    def compute(self, gate: Tensor, value: Tensor) -> Tensor:
        return self.weight * self.norm.compute(gate.relu().square() * value)


@register("topk_geglu")
class TopKGEGLU(Activation):
    """The sparse gate of Gemma 3n's first ten layers: gates below a cut-off for their row are set to zero.

    If a row were normally distributed, the fraction `sparsity` of it would lie below that cut-off.
    """

    spelling = "top-k GEGLU"
    formula = r"\mathrm{GELU}(\max(0, g - \overline{g} - z\,\mathrm{sd}(g)))\,v, \quad z = \Phi^{-1}(s)"
    source = "Google 2025, Gemma 3n; as Gemma3nTextMLP in transformers"
    gated = True
    whole_row = True

    def __init__(self, sparsity: Annotated[float, Field(gt=0, lt=1)] = 0.95):
        super().__init__()
        self.z = NormalDist().inv_cdf(sparsity)

    def compute(self, gate: Tensor, value: Tensor) -> Tensor:
        cutoff = gate.mean(-1, keepdim=True) + self.z * gate.std(-1, keepdim=True, correction=0)
        return F.gelu(F.relu(gate - cutoff), approximate="tanh") * value


@register("motif_glu")
class MotifGLU(Activation):
    """The gate of Motif 3: a value gated by a PolyNorm whose weights a sigmoid keeps between 0 and 1.

    The `scale` of 0.5 is taken from third-party ports. The weights are initialised to 1/3, as in Motif's inference
    code; their initialisation for training is not published. Motif's routed experts also clip the bias, which this
    implementation does not.
    """

    spelling = "Motif-GLU"
    formula = rf"c\,v \left(b + \sum_{{i=1}}^{{3}} \sigma(w_i)\, n(g^i)\right), \quad {NORM}"
    source = "Motif Technologies 2026, Motif 3; as motif.py in MotifTechnologies/vllm-motif3-v0.26.0"
    symbols: ClassVar = {"weight": "w_1, w_2, w_3", "bias": "b"}
    gated = True
    whole_row = True
    not_fitted = ("weight",)  # fitting would saturate their sigmoids, leaving almost no gradient

    def __init__(self, scale: PositiveFloat = 0.5, eps: Eps = 1e-6, width: int | None = None):
        super().__init__()
        self.scale = scale
        self.norm = RowNorm(eps=eps, width=width)
        self.weight = nn.Parameter(torch.full((3,), 1 / 3))  # Motif's checkpoints have them in the reverse order
        self.bias = nn.Parameter(torch.zeros(()))

    def compute(self, gate: Tensor, value: Tensor) -> Tensor:
        return polynomial_of_norms(gate, self._coefficients(), self.norm) * value

    def _coefficients(self) -> list[Tensor]:
        return [self.scale * each for each in (self.bias, *self.weight.sigmoid().unbind())]

    def plain_formula(self, x: str, code: Code) -> str:
        norms = [code.variable(self.norm.plain_formula(power, code), "n") for power in powers(x, 3)]
        return weighted_sum(self._coefficients(), norms)
