"""Adds `layer_idx: per_layer` to a recipe whose activation takes its layer's index as an argument.

With `per_layer`, each layer receives its own index. A run records this setting. If a stored run lacks it, the run was
trained with the argument's default, and is loaded with that default.
"""

import functools
import json
from collections.abc import Collection

from actbench.activations import get
from actbench.activations.arguments import PER_LAYER, is_block, open_indices, with_required_layer_index
from actbench.activations.constructor import suitable_width
from actbench.config.model import ActivationOverride, ActivationSpec, BertSection, GptSection
from actbench.config.placement import placement, with_layer_specs

WIDTH = 16  # the width at which the layers' activations are compared


def with_layer_indices(model: BertSection | GptSection, trained: Collection[str] = ()) -> BertSection | GptSection:
    """Returns the model with each unset layer-index argument set to `per_layer`.

    Activations listed in `trained` keep the argument's default, if it has one.
    """

    def numbered[Spec: (ActivationSpec, ActivationOverride)](spec: Spec) -> Spec:
        cls: type = get(spec.name)
        options = with_required_layer_index(cls, spec.__pydantic_extra__ or {})
        for key in unset_indices(model, spec.name):
            if key in options or spec.name in trained:
                continue
            if is_block(options) or _has_effect(cls, json.dumps(options), key, model.n_layers):
                options[key] = PER_LAYER
        return spec.model_copy(update=options)

    return with_layer_specs(model, numbered)


def unset_indices(model: BertSection | GptSection, name: str) -> list[str]:
    """Returns the activation's layer-index arguments that the recipe does not set in any slot."""
    given: dict[str, object] = {}
    for spec in placement(model).values():
        if spec.name == name:
            given |= spec.options
    return [index.name for index in open_indices(get(name), given)]


@functools.cache  # a study calls this for every run
def _has_effect(cls: type, options_json: str, key: str, n_layers: int) -> bool:
    """Whether the index changes any layer's output. If not, it must stay out of the recipe and the run's name."""
    from actbench.activations.custom.rehearsal import behave_alike

    options = json.loads(options_json)
    by_layer = [options | {key: index} for index in range(n_layers)]
    try:
        return not behave_alike(cls, [options, *by_layer], suitable_width(cls, options, WIDTH))
    except Exception:  # the error is reported, with its layer, when the model is built
        return True
