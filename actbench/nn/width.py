"""Chooses feed-forward widths so that blocks with different activations match in parameters or FLOPs.

D is the model's width, and F a block's inner width. A block has two linear layers, D -> F and F -> D. If its activation
is gated, it has a second D -> F layer.

A "slot", or site, is a place in the model that has an activation: a layer, or BERT's pooler.
"""

import bisect
import functools
import math
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import cast

import torch
from torch import nn

from actbench import activations
from actbench.activations.arguments import AS_RELEASED, LAYER_INDICES, RESIZE
from actbench.activations.constructor import is_gated
from actbench.activations.cost import flops_per_element
from actbench.activations.custom.blocks.sizing import size_settings
from actbench.activations.custom.faults import matrix_parameters
from actbench.activations.options import create_with
from actbench.config.model import ActivationOverride, ActivationSpec
from actbench.config.placement import POOLER, placement, with_layer_specs
from actbench.config.schema import BertSection, GptSection
from actbench.errors import BadInput, Problem, rewriting_problems
from actbench.nn.block import make_feed_forward
from actbench.nn.custom_block import CustomBlock
from actbench.nn.moe.experts import ExpertLinear

GELU = ActivationSpec(name="gelu")
WIDE = 3200  # from this width up, rounding to a multiple of 64 is off by at most 1%


def widths(config: BertSection | GptSection) -> dict[str, int]:
    """Returns the input width of the activation at every site: F in a feed-forward block, D in the pooler.

    Raises BadInput, naming the site, if its activation does not work at that width.
    """
    classes: tuple[type, ...] = ()
    with suppress(BadInput):  # `_widths` raises it again, with the name of the site
        classes = activation_classes(config)
    return dict(_widths(config, classes))


def activation_classes(config: BertSection | GptSection) -> tuple[type, ...]:
    """Returns the activation class at every site. It serves as a cache key: editing a user's file gives new classes."""
    return tuple(activations.get(spec.name) for spec in placement(config).values())


# Cached, because finding the widths builds activations. That runs a user's code, which must not happen again once the
# model is built.
@functools.lru_cache
def _widths(config: BertSection | GptSection, classes: tuple[type, ...]) -> dict[str, int]:
    known: dict[str, int] = {}  # most layers have the same activation
    by_slot = {}
    for slot, spec in placement(config).items():
        key = "pooler" if slot == POOLER else spec.model_dump_json()
        if key not in known:
            with rewriting_problems(functools.partial(_in_slot, slot=slot)):
                known[key] = _tested_width(config, spec, slot)
        by_slot[slot] = known[key]
    return by_slot


def _tested_width(config: BertSection | GptSection, spec: ActivationSpec, slot: str) -> int:
    """Returns the width for this site. Raises BadInput if the activation does not work at that width."""
    if spec.is_block:
        create_with(spec.name, spec.options, config.d_model)
        return ffn_width(config, spec)
    width = config.d_model if slot == POOLER else ffn_width(config, spec)
    create_with(spec.name, spec.options, width)
    return width


def _in_slot(problem: Problem, slot: str) -> Problem:
    place = f"the activation of {slot}"
    return replace(problem, key=f"{place}, {problem.key}" if problem.key else place)


def ffn_width(config: BertSection | GptSection, spec: ActivationSpec) -> int:
    """Returns the width F at which the block best matches the parameters, or FLOPs, of a GELU block of width d_ff.

    F is either d_ff, or is rounded to a multiple of 64. If that rounding could be off by more than 1%, a multiple of 8
    is used instead. F is also a multiple of the number of channel groups that share coefficients. Raises BadInput if
    the activation cannot be built.
    """
    if config.ffn_width == "fixed":
        return config.d_ff
    spec = _with_resize_option(config, spec)
    cost = parameters if config.ffn_width == "matched" else flops
    target = cost(config, GELU, config.d_ff)
    cls = activations.get(spec.name)
    gated = is_gated(cls, spec.options)
    fixed = None if spec.is_block else cls.fixed_width(spec.options)
    if fixed is not None:
        if abs(cost(config, spec, fixed) / target - 1) <= max(0.01, 4 / fixed):  # the error of rounding to 8
            return fixed
        d_ff = 3 * fixed // 2 if gated else fixed
        message = f"works only at a width of {fixed}, and the block needs another"
        hint = f"set model.d_ff={d_ff}, or take `width` in __init__"
        raise BadInput(Problem(message, key=spec.name, hint=hint))

    # Both costs are affine in F, so two widths determine the line, which is then solved for the target.
    groups = activations.groups(spec.options)
    low = groups * config.d_ff
    at_low = cost(config, spec, low)
    slope = (cost(config, spec, 2 * low) - at_low) / low
    if slope == 0:  # a user's block that chooses its own width
        return config.d_ff
    ideal = low + (target - at_low) / slope

    step = math.lcm(64 if ideal >= WIDE else 8, groups)
    choices = [max(step, round(ideal / step) * step)]
    if not gated and config.d_ff % groups == 0:
        choices.insert(0, config.d_ff)
    width = min(choices, key=lambda width: abs(width - ideal))
    if spec.is_block and AS_RELEASED not in spec.options:
        return _refine_width(width, lambda width: cost(config, spec, width) / target - 1, config)
    return width


def _refine_width(width: int, excess: Callable[[int], float], config: BertSection | GptSection) -> int:
    """Searches in finer steps for a better width, if a custom block's cost misses the target at `width`.

    A custom block's cost may not be affine in F. And with many experts, or in a KAN, one hidden unit costs many times
    as much as in a GELU block.
    """
    excess = functools.cache(excess)
    with suppress(BadInput):  # the block does not work at every width
        for step in (8, 4, 2, 1):
            if abs(excess(width)) <= block_tolerance(config):
                break
            candidates = range(max(2, step), 2 * max(width, config.d_ff), step)
            above = bisect.bisect_left(candidates, 0.0, key=excess)
            neighbours = candidates[max(0, above - 1) : above + 1]
            width = min([width, *neighbours], key=lambda width: abs(excess(width)))
    return width


def block_tolerance(config: BertSection | GptSection) -> float:
    """Returns the relative size mismatch allowed for a custom block.

    This is the mismatch that SwiGLU can have when its width is rounded to a multiple of 8, but at least 1%.
    """
    return max(0.01, 6 / config.d_ff)


def matched_block(config: BertSection | GptSection, spec: ActivationSpec) -> CustomBlock:
    """Builds a user's custom block at the width that it has in this model. Raises BadInput."""
    return cast(CustomBlock, make_feed_forward(config, _with_resize_option(config, spec), ffn_width(config, spec)))


def matched_parameters(config: BertSection | GptSection, spec: ActivationSpec) -> int:
    """Returns the parameter count of one block, at the width that it has in this model. Raises BadInput."""
    return parameters(config, _with_resize_option(config, spec), ffn_width(config, spec))


def is_matched(config: BertSection | GptSection, spec: ActivationSpec) -> bool:
    """Whether the block costs the same as this model's GELU block, within `block_tolerance`. Raises BadInput."""
    cost = parameters if config.ffn_width == "matched" else flops
    block_cost = cost(config, _with_resize_option(config, spec), ffn_width(config, spec))
    ratio = block_cost / cost(config, GELU, config.d_ff)
    return abs(ratio - 1) <= block_tolerance(config)


def with_resized_blocks(config: BertSection | GptSection, resize: bool = True) -> BertSection | GptSection:
    return with_layer_specs(config, lambda spec: _with_resize_option(config, spec, resize))


def _with_resize_option[Spec: (ActivationSpec, ActivationOverride)](
    config: BertSection | GptSection, spec: Spec, resize: bool = True
) -> Spec:
    in_slot = spec.spec if isinstance(spec, ActivationOverride) else spec
    return spec.model_copy(update={RESIZE: resize}) if needs_resizing(config, in_slot) else spec


def needs_resizing(config: BertSection | GptSection, spec: ActivationSpec) -> bool:
    """Whether a custom block matches GELU's cost only if its default sizes are overridden.

    Returns False if the block's options already say whether to resize it.
    """
    if not spec.is_block or config.ffn_width == "fixed" or spec.options.keys() & {RESIZE, AS_RELEASED}:
        return False
    in_first_layer = spec.model_copy(update=dict.fromkeys(LAYER_INDICES & spec.options.keys(), 0))  # layer 0 decides
    try:
        cls: type = activations.get(spec.name)
        return _needs_resizing(config, in_first_layer, cls)
    except BadInput:  # the block is then built unchanged, which reports the error
        return False


@functools.lru_cache
def _needs_resizing(config: BertSection | GptSection, spec: ActivationSpec, cls: type) -> bool:
    if size_settings(cls, spec.options, "option") or not size_settings(cls, spec.options, "default"):
        return False
    unchanged, resized = (spec.model_copy(update={RESIZE: resize}) for resize in (False, True))
    return not is_matched(config, unchanged) and is_matched(config, resized)


def excess_parameters(config: BertSection | GptSection, spec: ActivationSpec, width: int) -> float:
    """Returns the fraction by which a matched block has more parameters than GELU's, or 0 if rounding explains it.

    Matching fails for an activation that has its own weight matrix, because its parameter count is not affine in F.
    """
    excess = parameters(config, spec, width) / parameters(config, GELU, config.d_ff) - 1
    return excess if config.ffn_width == "matched" and excess > max(0.01, 4 / width) else 0.0


def parameters(config: BertSection | GptSection, spec: ActivationSpec, width: int) -> int:
    """Counts one block's parameters: weights, biases and coefficients, including all experts and their router."""
    with torch.device("meta"):
        return sum(parameter.numel() for parameter in make_feed_forward(config, spec, width).parameters())


def flops(config: BertSection | GptSection, spec: ActivationSpec, width: int) -> float:
    """The forward FLOPs of one block per token: two per matrix weight, plus the activation's."""
    with torch.device("meta"):
        block = make_feed_forward(config, spec, width)
    if spec.is_block:
        return 2 * sum(matrices(block, config).values())
    with torch.device("cpu"):  # the activation runs
        per_element = flops_per_element(activations.create(spec.name, width=width, **spec.options), width)
    return 2 * sum(matrices(block, config).values()) + per_element * (width * _experts_per_token(config))


def matrices(model: nn.Module, config: BertSection | GptSection) -> dict[str, int]:
    """Returns the number of elements in every weight matrix, by name. Only a token's active experts are counted."""
    counts = {}
    for name, module in model.named_modules():
        if isinstance(module, ExpertLinear):
            counts[name] = _experts_per_token(config) * module.weight[0].numel()
        elif isinstance(module, CustomBlock):
            counts[name] = sum(table.numel() for table in matrix_parameters(module).values())
        elif isinstance(module, nn.Linear) and {"activation", "block"}.isdisjoint(name.split(".")):
            counts[name] = module.weight.numel()
    return counts


def _experts_per_token(config: BertSection | GptSection) -> int:
    return config.moe.top_k if config.family == "gpt" and config.moe else 1
