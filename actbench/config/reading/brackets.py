"""Lets a recipe, a study's axis and `--set` name an activation as NAME(option=...)."""

import copy
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from actbench.activations.notation import name_and_options
from actbench.config.reading.yaml_source import Source, children
from actbench.errors import BadInput


def with_options_as_keys(source: Source) -> Source:
    """The source with the options in each activation's name as keys beside that name. Raises BadInput."""
    if not any(_with_brackets(source)):
        return source
    source = copy.deepcopy(source)
    for key, spec in _with_brackets(source):
        place = source.place(f"{key}.name")
        try:
            name, options = name_and_options(spec.pop("name"), spec)
        except BadInput as error:
            raise BadInput(replace(error.problems[0], where=place, key=f"{key}.name")) from None
        spec.update(name=name, **options)
        for option in options:
            source.places.setdefault(f"{key}.{option}", place)
    return source


def _with_brackets(source: Source) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yields the dotted key and the mapping of each activation that has a parenthesis in `name` or `inner`."""
    model = dict(children(source.data.get("model")))
    specs = {"model.activation": model.get("activation")}
    for index, override in children(model.get("activation_overrides")):
        specs[f"model.activation_overrides.{index}"] = override
    for key, spec in specs.items():
        if not isinstance(spec, dict) or not isinstance(spec.get("name"), str):
            continue
        if "(" in spec["name"] or "(" in str(spec.get("inner")):
            yield key, spec
