"""Tells the user how a whole block was understood, and in what it still differs from the built-in one."""

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress

from actbench.activations.arguments import BLOCK_HINT, RESIZE
from actbench.activations.custom.blocks.arguments import without_settings
from actbench.activations.custom.blocks.behaviour import biased_layers, dropout_rates, is_noisy
from actbench.activations.custom.blocks.blueprint import observing
from actbench.activations.custom.blocks.hints import (
    option_against,
    option_against_biases,
    option_for_inner_width,
    why_not_comparable,
)
from actbench.activations.custom.blocks.matrices import drawn_biases, learns_from_zero
from actbench.activations.custom.blocks.sizing import size_settings, size_values
from actbench.activations.options import create_with, looks_like_block
from actbench.config.placement import placement, short_name
from actbench.config.schema import ActivationSpec, BertSection, GptSection
from actbench.errors import BadInput
from actbench.nn.custom_block import CustomBlock
from actbench.nn.size import count_of
from actbench.nn.width import GELU, block_tolerance, is_matched, matched_block, matched_parameters, parameters

WITHOUT_BIASES = "build its layers with bias=False, or name a block with biases in --against"


def describe_blocks(model: BertSection | GptSection) -> list[str]:
    """Returns a few lines on each of the user's blocks, as its first layer has it. Raises BadInput."""
    first_specs: dict[str, ActivationSpec] = {}
    for spec in placement(model).values():
        if spec.is_block:
            first_specs.setdefault(spec.name, spec)
    lines: list[str] = []
    for spec in first_specs.values():
        create_with(spec.name, spec.options, model.d_model)  # for the error that names the option which it lacks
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
        yield f"  chosen for its size at a width of {blueprint.width}: {values}"

    drawn = custom.drawn_matrices()
    anew = [f"{matrix.parameter} ({role.rpartition('.')[2]})" for role, matrix in drawn.items()]
    anew += [f"{bias} (zero)" for bias in drawn_biases(custom.blueprint)]
    if anew:
        yield f"  started anew, as in the built-in block: {_listed(anew)}"
    changed = custom.started_anew()
    if kept := [key for key, _ in custom.block.named_parameters() if key not in changed]:
        yield f"  started by its constructor: {_listed(kept)}"

    for rate in custom.switched_off:
        yield f"  switched off: its dropout of {rate:g}; every block gets model.dropout={model.dropout:g}"
    for rate in sorted(dropout_rates(custom.block).difference(custom.switched_off)):
        yield f"  left on, as its options ask: a dropout of {rate:g}, which the built-in block lacks"
    if biased_layers(custom.blueprint) and not custom.blueprint.model.bias:
        hint = option_against_biases(custom.blueprint)
        yield "  it has biases, which the built-in block lacks" + (f" ({hint})" if hint else "")

    size = count_of(custom)
    of_gelu = parameters(model, GELU, model.d_ff)
    yield f"  size: {size:,} parameters, {size / of_gelu - 1:+.1%} against the {of_gelu:,} of GELU's block"


def _listed(names: Iterable[str]) -> str:
    """Joins the names of parameters. Where there are many, those of all experts are shown as one: "experts.*.up"."""
    names = [name.removeprefix("module.") for name in names]
    if len(names) > 6:
        names = [re.sub(r"\.\d+\.", ".*.", name, count=1) for name in names]
    return ", ".join(dict.fromkeys(names))


def feed_forward_has_biases(model: BertSection | GptSection) -> bool:
    """Whether the layers of the model's first feed-forward block have biases, be it a user's or the built-in one."""
    spec = placement(model)["layers.0"]
    if not spec.is_block:
        return model.family != "gpt" or model.layout != "llama"
    with observing():
        return bool(biased_layers(matched_block(model, spec).blueprint))


def bias_remedy(model: BertSection | GptSection) -> str:
    """What to type so that the user's block in the model's first layer has no biases."""
    with observing():
        option = option_against_biases(matched_block(model, placement(model)["layers.0"]).blueprint)
    return option or WITHOUT_BIASES


def block_faults(model: BertSection | GptSection, custom: CustomBlock) -> Iterator[str]:
    """Yields what would make any comparison with the block wrong, each with its remedy."""
    if reason := why_not_comparable(custom.blueprint):
        yield reason
    elif model.family == "gpt" and model.init_outputs == "zero" and not learns_from_zero(custom.blueprint):
        reason = "cannot learn if its output starts at zero, as that of the built-in block does"
        yield f"{reason} (to start both alike: --set model.init_outputs=scaled)"
    if custom.blueprint.cls.draws is not True and is_noisy(custom.blueprint):
        hint = option_against(custom.blueprint, is_noisy) or "take the noise out"
        reason = "is random in training, which regularises it, and the built-in block is not"
        yield f"{reason} (if that is meant, set `draws = True` in its class; otherwise {hint})"


def block_warnings(model: BertSection | GptSection, spec: ActivationSpec, custom: CustomBlock) -> Iterator[str]:
    """Yields in what the block differs from the built-in one without being wrong, each with the way to change it."""
    target = parameters(model, GELU, model.d_ff)
    excess = count_of(custom) / target - 1
    if model.ffn_width == "matched" and abs(excess) > block_tolerance(model):
        hint = size_remedy(model, spec)
        share = f"{excess:.0%} more" if excess > 0 else f"{-excess:.0%} fewer"
        yield f"the sizes are not matched: a block with {spec.name} has {share} parameters than GELU's ({hint})"


def size_remedy(model: BertSection | GptSection, spec: ActivationSpec, *, may_set_d_ff: bool = True) -> str:
    """What to type so that the block with this activation has the size of GELU's. Raises BadInput.

    One value of model.d_ff does not suit models of several widths: then `may_set_d_ff` is false.
    """
    if model.ffn_width != "matched":
        return "give --set model.ffn_width=matched"
    with observing():
        remedies = []
        if is_matched(model, spec):  # but for rounding, which counts in a very small model
            remedies.append("use a wider model")
        elif not spec.is_block:
            remedies.append(BLOCK_HINT if looks_like_block(spec.name, spec.options) else "give it fewer coefficients")
        elif option := _option_for_size(model, spec):
            return option
        else:
            remedies.append("let its constructor take `d_ff` and use exactly that inner width")
        if may_set_d_ff and (d_ff := _matching_d_ff(model, spec)):
            remedies.append(f"give GELU's block this size with --set model.d_ff={d_ff}")
    return ", or ".join(remedies)


def _option_for_size(model: BertSection | GptSection, spec: ActivationSpec) -> str:
    """The change of a block's options that matches it at any width; "" if there is none."""
    blueprint = matched_block(model, spec).blueprint
    given = list(size_settings(blueprint.cls, spec.options, "option"))
    opened = ActivationSpec(name=spec.name, **without_settings(spec.options, [*given, RESIZE]))
    with suppress(BadInput):
        if is_matched(model, opened):
            # A run does not record an option that repeats a default.
            names = given or size_settings(blueprint.cls, spec.options, "default")
            return f"leave it to actbench to choose {' and '.join(names)}: give no option for its size"
    return option_for_inner_width(blueprint)


def _matching_d_ff(model: BertSection | GptSection, spec: ActivationSpec) -> int | None:
    """The model.d_ff at which GELU's block has the size that this one has now, if they are then matched."""
    per_unit = parameters(model, GELU, 2) - parameters(model, GELU, 1)
    d_ff = 1 + round((matched_parameters(model, spec) - parameters(model, GELU, 1)) / per_unit)
    with suppress(BadInput):
        if d_ff > 0 and d_ff != model.d_ff and is_matched(model.model_copy(update={"d_ff": d_ff}), spec):
            return d_ff
    return None
