"""Measures the fraction of active neurons in each feed-forward block, and the block's max activation.

The active fraction is the metric CETT-PPL-1% from the Sparsing Law paper (arXiv 2411.02335). Unit (neuron) i adds
h_i W_i to the block's output, where h is the input of the down projection and W_i is column i of its weight. For each
token, the units whose |h_i| ‖W_i‖ is below the layer's threshold are dropped. CETT, the cumulative error of tail
truncation, is the relative error that this causes in the output, averaged over tokens. The thresholds are chosen so
that all layers have the same CETT: the largest at which perplexity rises by at most 1%.

Shapes: R rows (tokens, or token-expert pairs in a mixture of experts), F units, D model width, E experts.
"""

import math
from collections.abc import Sequence
from contextlib import ExitStack
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from actbench.config.placement import LAYER
from actbench.data.tokens.batches import Batch
from actbench.evaluation.perplexity import likelihood
from actbench.nn.bert import Bert
from actbench.nn.gpt import Gpt
from actbench.store.findings import SlotUnits, UnitsFindings

TOLERANCE = math.log(1.01)  # the allowed increase of the loss, in nats
BISECTIONS = 8  # steps of the search for the CETT, between 0 and 1
ROWS = 1024  # about this many rows of the first batch are used to find a layer's thresholds
# A layer's CETT is measured when keeping each of these fractions of its units. The grid is denser where few are kept.
SHARES_KEPT = np.linspace(1, 0, 33) ** 2


@torch.no_grad()
def units(model: Bert | Gpt, batches: Sequence[Batch]) -> UnitsFindings:
    """Returns each layer's fraction of active neurons, and its max activations. Dropout is off."""
    blocks = {f"{LAYER}{number}": _Block(layer.feed_forward) for number, layer in enumerate(model.layers)}
    model.eval()
    with ExitStack() as hooks:
        for block in blocks.values():
            hooks.enter_context(block.down.register_forward_pre_hook(block.observe))
            for activation in block.activations:
                hooks.enter_context(activation.register_forward_pre_hook(block.observe_arguments))
        dense_loss = _loss(model, batches)

    low, high = 0.0, 1.0
    shares = dict.fromkeys(blocks, 1.0)
    for _ in range(BISECTIONS):
        cett = (low + high) / 2
        truncations = {slot: _Truncation(block, cett) for slot, block in blocks.items()}
        with ExitStack() as hooks:
            for slot, block in blocks.items():
                hooks.enter_context(block.down.register_forward_pre_hook(truncations[slot]))
            is_tolerated = _loss(model, batches) <= dense_loss + TOLERANCE
        if is_tolerated:
            low, shares = cett, {slot: truncation.share_kept for slot, truncation in truncations.items()}
        else:
            high = cett
    return {"cett": low, "slots": {slot: block.facts(shares[slot]) for slot, block in blocks.items()}}


def _loss(model: Bert | Gpt, batches: Sequence[Batch]) -> float:
    nats, tokens = likelihood(model, batches)
    return nats / tokens


class _Block:
    """Collects statistics of a feed-forward block, or a mixture of experts, while no units are dropped.

    A mixture's down projection is called with (h, ends). The rows of h are sorted by expert, and `ends` (E,) gives the
    end of each expert's rows.
    """

    def __init__(self, block: Any):
        self.down = block.down
        self.activations: list[nn.Module] = list(getattr(block.activation, "experts", [block.activation]))
        self.column_norms: Tensor = self.down.weight.norm(dim=-2)  # (F,), or (E, F)
        self.largest_input = 0.0
        self.largest_arguments = [0.0] * (1 if block.gate is None else 2)
        self.thresholds: list[float] = []  # ascending
        self.errors: list[float] = []  # the CETT at each threshold

    def magnitudes(self, h: Tensor, *ends: Tensor) -> Tensor:
        """Returns the norm of each unit's contribution to the output: (..., F)."""
        if not ends:
            return h.abs() * self.column_norms
        expert_of_row = torch.searchsorted(ends[0], torch.arange(len(h), device=h.device), right=True)
        return h.abs() * self.column_norms[expert_of_row]

    def observe_arguments(self, _: nn.Module, arguments: tuple[Tensor, ...]) -> None:
        for index, x in enumerate(arguments):
            if x.numel():  # an expert may get no token
                self.largest_arguments[index] = max(self.largest_arguments[index], x.abs().max().item())

    def observe(self, _: nn.Module, inputs: tuple[Tensor, ...]) -> None:
        h, *ends = inputs
        self.largest_input = max(self.largest_input, h.abs().max().item())
        if not self.thresholds:
            rows = h.flatten(0, -2)
            stride = max(1, len(rows) // ROWS)
            self._measure_errors(rows[::stride], *((each + stride - 1) // stride for each in ends))

    def _measure_errors(self, h: Tensor, *ends: Tensor) -> None:
        bias = self.down.forward(torch.zeros_like(h), *ends)  # `forward` calls no hook

        def output_norm(part: Tensor) -> Tensor:
            norms: Tensor = (self.down.forward(part, *ends) - bias).norm(dim=-1)
            return norms

        magnitudes = self.magnitudes(h, *ends)
        whole = output_norm(h).clamp(min=torch.finfo(h.dtype).tiny)
        self.thresholds = np.quantile(magnitudes.cpu().numpy(), 1 - SHARES_KEPT).tolist()
        for threshold in self.thresholds:
            error = (output_norm(h * (magnitudes <= threshold)) / whole).mean().item()
            self.errors.append(max([error, *self.errors[-1:]]))  # kept monotonic, though contributions may cancel

    def facts(self, share: float) -> SlotUnits:
        return {
            "units": self.column_norms.shape[-1],
            "share_needed": share,
            "largest_input": self.largest_input,
            "largest_arguments": self.largest_arguments,
        }


class _Truncation:
    """A pre-hook of a down projection that drops units up to the given CETT, and counts the units that are kept."""

    def __init__(self, block: _Block, cett: float):
        self.block = block
        self.threshold = float(np.interp(cett, block.errors, block.thresholds))
        self.n_kept = self.n_units = 0

    def __call__(self, _: nn.Module, inputs: tuple[Tensor, ...]) -> tuple[Tensor, ...]:
        h, *ends = inputs
        is_kept = self.block.magnitudes(h, *ends) > self.threshold
        self.n_kept += int(is_kept.sum())
        self.n_units += is_kept.numel()
        return h * is_kept, *ends

    @property
    def share_kept(self) -> float:
        return self.n_kept / self.n_units
