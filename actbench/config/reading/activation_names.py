"""Lets recipes, study axes and `--set` use the command-line notation: `activation: RAF(init='relu')`."""

import copy
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from actbench.activations.notation import name_and_options, prefer_built_in
from actbench.config.reading.yaml_source import Source, children
from actbench.errors import BadInput

ACTIVATION = "model.activation"


def with_name_as_key(source: Source) -> Source:
    """Returns the source with `activation: raf` expanded to `activation: {name: raf}`."""
    model = source.data.get("model")
    if not isinstance(model, dict) or not isinstance(model.get("activation"), str):
        return source
    model = {**model, "activation": {"name": model["activation"]}}
    places = {**source.places, f"{ACTIVATION}.name": source.place(ACTIVATION)}
    return Source({**source.data, "model": model}, places, source.numbers)


def with_options_as_keys(source: Source) -> Source:
    """Returns the source with options in an activation's name moved to keys next to `name`. Raises BadInput."""
    source = with_name_as_key(source)
    has_options = any("(" in spec["name"] or "(" in str(spec.get("inner")) for _, spec in _activations(source))
    return with_registered_names(source) if has_options else source


def with_registered_names(source: Source) -> Source:
    """Returns the source with each activation under its registered name, and its options as keys. Raises BadInput.

    If the source names an activation, this imports the activations, and therefore torch.
    """
    if not any(_activations(source)):
        return source
    source = Source({**source.data, "model": copy.deepcopy(source.data["model"])}, dict(source.places), source.numbers)
    for key, spec in _activations(source):
        place = source.place(f"{key}.name")
        others = {option: value for option, value in spec.items() if option != "name"}
        try:
            name, options = name_and_options(spec["name"], others)
        except BadInput as error:
            raise BadInput(replace(error.problems[0], where=place, key=f"{key}.name")) from None
        spec.update(name=prefer_built_in(name, options), **options)
        for option in options.keys() - others.keys():
            source.places.setdefault(f"{key}.{option}", place)
    return source


def _activations(source: Source) -> Iterator[tuple[str, dict[str, Any]]]:
    model = dict(children(source.data.get("model")))
    specs = {ACTIVATION: model.get("activation")}
    for index, override in children(model.get("activation_overrides")):
        specs[f"model.activation_overrides.{index}"] = override
    for key, spec in specs.items():
        if isinstance(spec, dict) and isinstance(spec.get("name"), str):
            yield key, spec
