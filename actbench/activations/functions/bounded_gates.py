"""Bounded gates: SwiGLU grows quadratically, and these variants keep its outliers small enough for low precision."""

import torch
from pydantic import PositiveFloat
from torch import Tensor
from torch.nn import functional as F

from actbench.activations.base import Activation
from actbench.activations.registry import register


@register("bounded_swiglu")
class BoundedSwiGLU(Activation):
    """The SwiGLU of DeepSeek-V4 and GLM-5.3-Flash: `limit` clamps the gate from above, and the value on both sides.

    The model Step 3.7 clamps the gate after its SiLU, and only in two late layers. That corresponds to `after_silu`,
    with a `limit` of 7 in routed experts and 16 in shared experts.
    """

    spelling = "bounded SwiGLU"
    formula = r"\bar{g}\,\sigma(\bar{g})\,\bar{v}, \quad \bar{g} = \min(g, L), \quad \bar{v} = \max(-L, \min(v, L))"
    source = "DeepSeek 2026, DeepSeek-V4; as DeepseekV4MLP, Glm5NextTextMLP and Step3p7MLP in transformers"
    gated = True

    def __init__(self, limit: PositiveFloat = 10.0, after_silu: bool = False):
        super().__init__()
        self.limit = limit
        self.after_silu = after_silu

    def compute(self, gate: Tensor, value: Tensor) -> Tensor:
        gate = F.silu(gate).clamp(max=self.limit) if self.after_silu else F.silu(gate.clamp(max=self.limit))
        return gate * value.clamp(-self.limit, self.limit)


@register("situ_glu")
class SiTUGLU(Activation):
    """The gate of Kimi K3: SwiGLU with a soft cap on each of its two unbounded factors. It stays within ±100."""

    spelling = "SiTU-GLU"
    formula = r"\beta_1 \tanh(g / \beta_1)\,\sigma(g)\,\beta_2 \tanh(v / \beta_2)"
    source = "Kimi Team 2026, Kimi K3, arXiv 2607.24653, equation 12"
    gated = True

    def __init__(self, gate_cap: PositiveFloat = 4.0, value_cap: PositiveFloat = 25.0):
        super().__init__()
        self.gate_cap = gate_cap
        self.value_cap = value_cap

    def compute(self, gate: Tensor, value: Tensor) -> Tensor:
        return _soft_cap(gate, self.gate_cap) * torch.sigmoid(gate) * _soft_cap(value, self.value_cap)


def _soft_cap(x: Tensor, cap: float) -> Tensor:
    return cap * torch.tanh(x / cap)


@register("sssglu")
class SSSGLU(Activation):
    """The gate of Apertus 2: a shifted softsign, between −0.5 and 1.5. The value has no bound.

    Some revisions of Apertus' training code use a different shift.
    """

    spelling = "SSSGLU"
    formula = r"\left(\frac{g - 1}{1 + |g - 1|} + \frac{1}{2}\right) v"
    source = "Swiss AI Initiative 2026, Apertus 2; as modeling_apertus2.py in swiss-ai/hfconverter"
    gated = True

    def compute(self, gate: Tensor, value: Tensor) -> Tensor:
        return (F.softsign(gate - 1) + 0.5) * value
