"""Chooses feed-forward widths so that blocks with different activations match in parameters or FLOPs.

D is the model's width, F a block's: D -> F -> D in two matrices, and a third D -> F where the activation is gated.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import replace

import torch
from torch import nn

from actbench import activations
from actbench.activations.cost import flops_per_element
from actbench.config.placement import POOLER, placement
from actbench.config.schema import ActivationSpec, BertSection, GptSection
from actbench.errors import BadInput, Problem
from actbench.nn.block import FeedForward
from actbench.nn.experts import MixtureOfExperts
from actbench.nn.grouped import ExpertLinear

GELU = ActivationSpec(name="gelu")
WIDE = 3200  # from this width up, rounding to a multiple of 64 is off by at most 1 %


def widths(config: BertSection | GptSection) -> dict[str, int]:
    """The width that the activation of every slot sees: F in a block, D in the pooler.

    Raises BadInput, naming the slot, when its activation cannot have that width.
    """
    known: dict[str, int] = {}  # most layers have the same activation
    by_slot = {}
    for slot, spec in placement(config).items():
        key = "pooler" if slot == POOLER else spec.model_dump_json()
        try:
            if key not in known:
                known[key] = config.d_model if slot == POOLER else ffn_width(config, spec)
                activations.create(spec.name, width=known[key], **spec.options)
        except BadInput as error:
            place = f"the activation of {slot}"
            raise BadInput(replace(p, key=f"{place}, {p.key}" if p.key else place) for p in error.problems) from None
        by_slot[slot] = known[key]
    return by_slot


def ffn_width(config: BertSection | GptSection, spec: ActivationSpec) -> int:
    """The F at which the block best matches the parameters, or the FLOPs, of a GELU block of width d_ff.

    F is d_ff, or else a multiple of 64 (of 8 if 64 could be off by more than 1 %) and of the number of channel groups
    that share coefficients. Raises BadInput when the activation cannot be built.
    """
    if config.ffn_width == "fixed":
        return config.d_ff
    cost = parameters if config.ffn_width == "matched" else flops
    target = cost(config, GELU, config.d_ff)
    if (fixed := activations.get(spec.name).fixed_width(spec.options)) is not None:
        if abs(cost(config, spec, fixed) / target - 1) <= max(0.01, 4 / fixed):  # as near as a multiple of 8
            return fixed
        d_ff = 3 * fixed // 2 if activations.get(spec.name).gated else fixed
        hint = f"set model.d_ff={d_ff}, or take `width` in __init__"
        raise BadInput(
            Problem(f"works at a width of {fixed} alone, and the block needs another", key=spec.name, hint=hint)
        )
    groups = activations.groups(spec.options)
    low = groups * config.d_ff  # both costs are affine in F
    at_low, at_high = cost(config, spec, low), cost(config, spec, 2 * low)
    ideal = low + (target - at_low) / ((at_high - at_low) / low)
    step = math.lcm(64 if ideal >= WIDE else 8, groups)
    choices = [max(step, round(ideal / step) * step)]
    if not activations.get(spec.name).gated and config.d_ff % groups == 0:
        choices.insert(0, config.d_ff)
    return min(choices, key=lambda width: abs(width - ideal))


def feed_forward(config: BertSection | GptSection, spec: ActivationSpec, width: int) -> FeedForward | MixtureOfExperts:
    """A new feed-forward block of that width, or a mixture of experts if the model uses them."""
    if isinstance(config, GptSection) and config.moe is not None:
        return MixtureOfExperts(config.d_model, width, spec, config.moe)
    return FeedForward(config.d_model, width, spec, bias=has_biases(config))


def has_biases(config: BertSection | GptSection) -> bool:
    """Whether linear layers have biases: all but LLaMA's do."""
    return isinstance(config, BertSection) or config.layout == "gpt2"


def parameters(config: BertSection | GptSection, spec: ActivationSpec, width: int) -> int:
    """The parameters of one block: matrices, biases and coefficients; with experts, all of them and the router."""
    with torch.device("meta"):
        return sum(parameter.numel() for parameter in feed_forward(config, spec, width).parameters())


def flops(config: BertSection | GptSection, spec: ActivationSpec, width: int) -> float:
    """The forward FLOPs of one block per token: two per matrix weight, plus the activation's."""
    with torch.device("meta"):
        block = feed_forward(config, spec, width)
    with torch.device("cpu"):  # the activation runs
        per_element = flops_per_element(activations.create(spec.name, width=width, **spec.options), width)
    elements = width * (block.router.top_k if isinstance(block, MixtureOfExperts) else 1)
    return 2 * sum(weights for _, weights in matrices(block)) + per_element * elements


def matrices(model: nn.Module) -> Iterator[tuple[str, int]]:
    """The name and weight count of every matrix; for experts, only the weights active per token."""
    top_k = {
        f"{name}.{part}".lstrip("."): module.router.top_k
        for name, module in model.named_modules()
        if isinstance(module, MixtureOfExperts)
        for part in ("up", "gate", "down")
    }
    for name, module in model.named_modules():
        if isinstance(module, ExpertLinear):
            yield name, top_k[name] * module.weight[0].numel()
        elif isinstance(module, nn.Linear) and "activation" not in name.split("."):
            yield name, module.weight.numel()
