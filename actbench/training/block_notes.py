"""Describes how actbench builds a user's feed-forward block, and how it differs from the built-in block."""

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress

from actbench.activations.arguments import BLOCK_HINT, RESIZE
from actbench.activations.custom.blocks.arguments import without_settings
from actbench.activations.custom.blocks.behaviour import biased_layers, dropout_rates, is_stochastic
from actbench.activations.custom.blocks.blueprint import observing
from actbench.activations.custom.blocks.hints import (
    option_against,
    option_against_biases,
    option_for_inner_width,
    why_not_comparable,
)
from actbench.activations.custom.blocks.matrices import learns_from_zero, random_biases
from actbench.activations.custom.blocks.sizing import size_settings, size_values
from actbench.activations.options import create_with, looks_like_block
from actbench.config.placement import placement, short_name
from actbench.config.schema import ActivationSpec, BertSection, GptSection
from actbench.errors import BadInput
from actbench.nn.custom_block import CustomBlock
from actbench.nn.size import count_of
from actbench.nn.width import GELU, block_tolerance, is_matched, matched_block, matched_parameters, parameters


def describe_blocks(model: BertSection | GptSection) -> list[str]:
    """Returns a few lines on each user-defined block, as built in the first layer that uses it. Raises BadInput."""
    first_specs: dict[str, ActivationSpec] = {}
    for spec in placement(model).values():
        if spec.is_block:
            first_specs.setdefault(spec.name, spec)
    lines: list[str] = []
    for spec in first_specs.values():
        create_with(spec.name, spec.options, model.d_model)  # raises an error that names any missing option
        with observing():
            lines += _description(model, spec)
    return lines


def _description(model: BertSection | GptSection, spec: ActivationSpec) -> Iterator[str]:
    custom = matched_block(model, spec)
    name = short_name(spec.name)
    arguments = ", ".join(f"{key}={value!r}" for key, value in custom.blueprint.build().options.items())
    yield f"{name} is built as {name}({arguments})"
    blueprint = custom.blueprint
    if sizes := size_values(blueprint.cls, blueprint.options, blueprint.width, blueprint.model):
        values = ", ".join(f"{setting}={value:g}" for setting, value in sizes.items())
        yield f"  chosen to match the parameter count at a width of {blueprint.width}: {values}"

    random = custom.random_projections()
    reinitialised = [f"{matrix.parameter} ({role.rpartition('.')[2]})" for role, matrix in random.items()]
    reinitialised += [f"{bias} (zero)" for bias in random_biases(custom.blueprint)]
    if reinitialised:
        yield f"  re-initialised as in the built-in block: {_listed(reinitialised)}"
    changed = custom.reinitialised_parameters()
    if kept := [key for key, _ in custom.block.named_parameters() if key not in changed]:
        yield f"  initialised by its constructor: {_listed(kept)}"

    for rate in custom.switched_off:
        yield f"  its dropout of {rate:g} is switched off: all blocks use the recipe's model.dropout={model.dropout:g}"
    for rate in sorted(dropout_rates(custom.block).difference(custom.switched_off)):
        yield f"  left on, as its options ask: a dropout of {rate:g}, which the built-in block lacks"
    if biased_layers(custom.blueprint) and not custom.blueprint.model.bias:
        hint = option_against_biases(custom.blueprint)
        yield "  it has biases, which the built-in block lacks" + (f" ({hint})" if hint else "")

    size = count_of(custom)
    of_gelu = parameters(model, GELU, model.d_ff)
    yield f"  size: {size:,} parameters, {size / of_gelu - 1:+.1%} against the {of_gelu:,} of GELU's block"


def _listed(names: Iterable[str]) -> str:
    """Joins parameter names. In a long list, the experts' parameters are merged into one name: "experts.*.up"."""
    names = [name.removeprefix("module.") for name in names]
    if len(names) > 6:
        names = [re.sub(r"\.\d+\.", ".*.", name, count=1) for name in names]
    return ", ".join(dict.fromkeys(names))


def block_faults(model: BertSection | GptSection, custom: CustomBlock) -> Iterator[str]:
    if reason := why_not_comparable(custom.blueprint):
        yield reason
    elif model.family == "gpt" and model.init_outputs == "zero" and not learns_from_zero(custom.blueprint):
        reason = "cannot learn if its output projection is zero-initialised, like the built-in block's"
        yield f"{reason} (to initialise both alike: --set model.init_outputs=scaled)"
    if custom.blueprint.cls.draws is not True and is_stochastic(custom.blueprint):
        hint = option_against(custom.blueprint, is_stochastic) or "take the noise out"
        reason = "is random in training, which regularises it, and the built-in block is not"
        yield f"{reason} (if that is meant, set `draws = True` in its class; otherwise {hint})"


def block_warnings(model: BertSection | GptSection, spec: ActivationSpec, custom: CustomBlock) -> Iterator[str]:
    """Yields each permitted difference from the built-in block, together with a hint on how to remove it."""
    target = parameters(model, GELU, model.d_ff)
    excess = count_of(custom) / target - 1
    if model.ffn_width == "matched" and abs(excess) > block_tolerance(model):
        hint = size_remedy(model, spec)
        share = f"{excess:.0%} more" if excess > 0 else f"{-excess:.0%} fewer"
        yield f"the sizes are not matched: a block with {spec.name} has {share} parameters than GELU's ({hint})"


def size_remedy(model: BertSection | GptSection, spec: ActivationSpec) -> str:
    """Returns a hint on how to match the parameter count of this activation's block to GELU's. Raises BadInput."""
    if model.ffn_width != "matched":
        return "give --set model.ffn_width=matched"
    with observing():
        remedies = []
        if is_matched(model, spec):  # matched up to rounding, which matters in a very small model
            remedies.append("use a wider model")
        elif not spec.is_block:
            remedies.append(BLOCK_HINT if looks_like_block(spec.name, spec.options) else "give it fewer coefficients")
        elif option := _option_for_size(model, spec):
            return option
        else:
            remedies.append("let its constructor take `d_ff` and use exactly that inner width")
        if d_ff := _matching_d_ff(model, spec):
            remedies.append(f"give GELU's block this size with --set model.d_ff={d_ff}")
    return ", or ".join(remedies)


def _option_for_size(model: BertSection | GptSection, spec: ActivationSpec) -> str:
    """Returns a hint on how to change a block's options so that it matches GELU's parameter count at any width.

    Returns "" if no such change exists.
    """
    blueprint = matched_block(model, spec).blueprint
    given = list(size_settings(blueprint.cls, spec.options, "option"))
    without_size = ActivationSpec(name=spec.name, **without_settings(spec.options, [*given, RESIZE]))
    with suppress(BadInput):
        if is_matched(model, without_size):
            # `given` may be empty, because a run does not record an option that equals its default.
            names = given or size_settings(blueprint.cls, spec.options, "default")
            return f"leave it to actbench to choose {' and '.join(names)}: give no option for its size"
    return option_for_inner_width(blueprint)


def _matching_d_ff(model: BertSection | GptSection, spec: ActivationSpec) -> int | None:
    """Returns a new model.d_ff at which GELU's block has as many parameters as this block, or None if none matches."""
    per_unit = parameters(model, GELU, 2) - parameters(model, GELU, 1)
    d_ff = 1 + round((matched_parameters(model, spec) - parameters(model, GELU, 1)) / per_unit)
    with suppress(BadInput):
        if d_ff > 0 and d_ff != model.d_ff and is_matched(model.model_copy(update={"d_ff": d_ff}), spec):
            return d_ff
    return None
