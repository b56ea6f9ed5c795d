"""Resolves `model.activation_scale: matched` into the two constants of each feed-forward block's activation.

Scale matching replaces an activation f(x) with c f(k x), where the constants k and c match its scale to GELU's.
The constants are part of the resolved recipe, so they are recorded with a run, hashed into its name, and restored.
"""

from __future__ import annotations

import functools
import json
import math
from typing import TYPE_CHECKING, Any

from actbench.activations import code_hash, create, get
from actbench.activations.arguments import in_layer, is_block, per_layer
from actbench.activations.constructor import is_gated, suitable_width
from actbench.config.model import ActivationOverride, ActivationSpec, BertSection, GptSection, MatchedScale
from actbench.config.placement import POOLER, with_layer_specs, written_placement

if TYPE_CHECKING:
    from actbench.activations import Activation
    from actbench.activations.scale import Match


def with_matched_scales(model: BertSection | GptSection) -> BertSection | GptSection:
    """Returns the model with the constants that scale-match its activations to GELU. The pooler is unchanged."""

    def matched[Spec: (ActivationSpec, ActivationOverride)](spec: Spec) -> Spec:
        k, c = _match(model, spec.name, spec.__pydantic_extra__ or {}).scale
        scale = None if (k, c) == (1, 1) else MatchedScale(input=k, output=c)
        return spec.model_copy(update={"matched_scale": scale})

    return with_layer_specs(model, matched)


def with_inherited_scales(
    model: BertSection | GptSection, parent: BertSection | GptSection
) -> BertSection | GptSection:
    """Returns the model with the parent's scale constants for every activation that it inherits.

    The parent's weights were trained with those constants.
    """
    parents = [spec for slot, spec in written_placement(parent).items() if slot != POOLER]

    def inherited[Spec: (ActivationSpec, ActivationOverride)](spec: Spec) -> Spec:
        for other in parents:
            if (other.name, other.options) == (spec.name, spec.__pydantic_extra__):
                return spec.model_copy(update={"matched_scale": other.matched_scale})
        return spec

    return with_layer_specs(model, inherited)


def scale_caveats(model: BertSection | GptSection) -> dict[str, str]:
    """Returns the reason for each activation that cannot be fully scale-matched, by name. Empty if matching is off."""
    if model.activation_scale != "matched":
        return {}
    specs = [spec for slot, spec in written_placement(model).items() if slot != POOLER]
    caveats = {spec.name: _match(model, spec.name, spec.options).caveat for spec in specs}
    return {name: caveat for name, caveat in caveats.items() if caveat}


def create_scaled(spec: ActivationSpec, width: int | None) -> Activation:
    from actbench.activations.base import Scale

    activation = create(spec.name, width=width, **spec.options)
    if spec.matched_scale is not None:
        activation.matched_scale = Scale(spec.matched_scale.input, spec.matched_scale.output)
    return activation


def input_std(model: BertSection | GptSection) -> float:
    """Returns the standard deviation of GELU's inputs at initialisation.

    Each input is a weighted sum of `d_model` normalised values.
    """
    weight_std = model.weight_std
    if model.family == "bert" and isinstance(model.ffn_in_std, float):
        weight_std = model.ffn_in_std
    elif model.family == "bert" and model.norm_placement == "deepnet":  # Xavier init with DeepNet's gain
        weight_std = math.sqrt(2 / (model.d_model + model.d_ff)) * (8 * model.n_layers) ** -0.25
    return weight_std * math.sqrt(model.d_model)


def _match(model: BertSection | GptSection, name: str, options: dict[str, Any]) -> Match:
    from actbench.activations.scale import OF_BLOCK, shared

    if is_block(options):
        return OF_BLOCK
    width = model.d_ff
    if get(name).whole_row and is_gated(get(name), options) and model.ffn_width != "fixed":
        width = 2 * width // 3  # roughly the gated block's width, on which a function of the whole vector may depend
    cls: type = get(name)
    code, std = (cls, code_hash(name, options=options)), input_std(model)
    layers = range(model.n_layers if per_layer(options) else 1)
    return shared([_cached_match(name, code, json.dumps(in_layer(options, layer)), width, std) for layer in layers])


# A study calls this for every seed and learning rate. `code` is in the key because a file may be edited or reloaded.
@functools.cache
def _cached_match(name: str, code: object, options_json: str, near: int, std: float) -> Match:
    from actbench.activations.scale import match

    options = json.loads(options_json)
    width = suitable_width(get(name), options, near)
    return match(create(name, width=width, **options), width, std)
