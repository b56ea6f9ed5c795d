"""A mixture of experts in the place of a feed-forward block, as OLMoE (Muennighoff et al. 2024, arXiv 2409.02060).

Every token goes to K of E experts. Rows are sorted by expert, so that none has to be dropped or padded.

Shapes: N tokens, D model width, F an expert's width, E experts, K experts per token, R = N K rows.
"""

from __future__ import annotations

import copy
from typing import Any

import torch
from torch import Tensor, nn

from actbench import activations
from actbench.activations import Activation
from actbench.config.model import MoeSection
from actbench.config.schema import ActivationSpec
from actbench.nn.grouped import ExpertLinear
from actbench.nn.router import Router


class MixtureOfExperts(nn.Module):
    """sum_k w_k down_k(act(up_k(x))) over a token's experts; gated as in FeedForward.

    The activation's coefficients, if any, are shared or per expert. A row-wise function, such as a normalisation, sees
    the F columns of one token in one expert.
    """

    def __init__(self, d_model: int, width: int, spec: ActivationSpec, moe: MoeSection):
        super().__init__()
        activation = activations.create(spec.name, width=width, **spec.options)
        self.activation: Activation | ExpertActivations = activation
        if moe.activation_sharing == "expert" and next(activation.parameters(), None) is not None:
            self.activation = ExpertActivations([copy.deepcopy(activation) for _ in range(moe.experts)])
        self.width = width
        self.router = Router(d_model, moe)
        self.up = ExpertLinear(moe.experts, d_model, width)
        self.gate = ExpertLinear(moe.experts, d_model, width) if activation.gated else None
        self.down = ExpertLinear(moe.experts, width, d_model)

    def forward(self, x: Tensor) -> Tensor:
        """(..., D) -> (..., D), summed in fp32."""
        tokens = x.reshape(-1, x.shape[-1])
        _, experts, weights = self.router(tokens)
        order, places, ends = (_sorted_eagerly if x.is_cuda else _sorted)(experts, self.router.out_features)
        rows = _Permute.apply(tokens.repeat_interleave(self.router.top_k, dim=0), order, places)
        inputs = [layer(rows, ends) for layer in (self.gate, self.up) if layer is not None]
        if isinstance(self.activation, ExpertActivations):
            hidden = self.activation(ends, *inputs)
        else:
            hidden = self.activation(*inputs)
        outputs = _Permute.apply(self.down(hidden, ends), places, order)
        return (outputs.view(*weights.shape, -1) * weights[..., None]).sum(1).view(x.shape)


class ExpertActivations(nn.Module):
    """An activation for each expert: the same function with coefficients of its own."""

    def __init__(self, experts: list[Activation]):
        super().__init__()
        self.experts = nn.ModuleList(experts)

    @torch.compiler.disable  # the number of an expert's rows changes with every batch
    def forward(self, ends: Tensor, *inputs: Tensor) -> Tensor:
        """(R, F) -> (R, F); expert e's rows end before `ends[e]`."""
        sizes = ends.diff(prepend=ends.new_zeros(1)).tolist()
        parts = zip(*(x.split(sizes) for x in inputs), strict=True)
        return torch.cat([expert(*part) for expert, part in zip(self.experts, parts, strict=True)])


def _sorted(experts: Tensor, n_experts: int) -> tuple[Tensor, Tensor, Tensor]:
    """Sorts the choices (N, K) of all tokens by expert.

    order (R,): the choice at each row. places (R,): the row of each choice. ends (E,): where each expert's rows end.
    """
    ascending, order = experts.flatten().sort(stable=True)
    places = torch.empty_like(order).scatter_(0, order, torch.arange(len(order), device=order.device))
    ends = torch.searchsorted(ascending, torch.arange(n_experts, device=order.device), right=True)
    return order, places, ends


# On a GPU, torch 2.11 computes wrong gradients if the sort is compiled with the rest of the block.
_sorted_eagerly = torch.compiler.disable(_sorted)


class _Permute(torch.autograd.Function):
    """x[order], where `places` is the inverse permutation; torch's backward pass would add rows up one by one."""

    @staticmethod
    def forward(ctx: Any, x: Tensor, order: Tensor, places: Tensor) -> Tensor:
        ctx.save_for_backward(places)
        return x.index_select(0, order)

    @staticmethod
    def backward(ctx: Any, grad: Tensor) -> tuple[Tensor, None, None]:
        (places,) = ctx.saved_tensors
        return grad.index_select(0, places), None, None
