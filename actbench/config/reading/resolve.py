"""Merges files and `--set` overrides into one frozen, validated object, or raises one error with every problem."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import yaml
from pydantic import BaseModel, ValidationError

from actbench.activations import expand
from actbench.activations.registry import registered_name
from actbench.activations.spelling import folded
from actbench.config.model import ActivationOverride, ActivationSpec, BertSection, GptSection
from actbench.config.placement import POOLER, is_scaled, placement, selected_slots, slot_names
from actbench.config.reading import yaml_source
from actbench.config.reading.activation_names import ACTIVATION, with_options_as_keys, with_registered_names
from actbench.config.reading.layer_index import with_layer_indices
from actbench.config.reading.problems import activation_problems, explain
from actbench.config.reading.yaml_source import Source, children
from actbench.config.scale import with_matched_scales
from actbench.config.schema import Recipe
from actbench.config.section import Section
from actbench.config.shipped import find_file
from actbench.errors import BadInput, Problem

# If an override changes one of these keys, the mapping's other keys no longer apply and are dropped.
KIND_KEYS = ("name", "source", "family")


def load[S: BaseModel](path: Path, model: type[S], overrides: Sequence[str] = ()) -> S:
    """Reads `path` with its `extends` chain, applies `overrides` ("a.b=c"), validates against `model`.

    Raises BadInput listing every problem, each with file, line, dotted key and the nearest valid key.
    """
    return validate(apply_overrides(read_chain(path), overrides), model)


def load_recipe(path: Path, overrides: Sequence[str] = ()) -> Recipe:
    """Reads a recipe and checks its activations' options as well. Raises BadInput listing every problem."""
    return recipe_from(apply_overrides(read_recipe(path), overrides))


def read_recipe(path: Path) -> Source:
    """Like `read_chain`, but raises one clear BadInput for a study file instead of reporting every key as unknown."""
    source = read_chain(path)
    if "experiments" in source.data and "model" not in source.data:
        raise BadInput(Problem("is a study, not a recipe", str(path), hint=f"see its runs: actbench study plan {path}"))
    return source


def recipe_from(source: Source) -> Recipe:
    """Validates a merged source as a recipe, including its activations, and inlines their coefficient files."""
    problems = list(activation_problems(source))
    # Numbers are not coerced to strings here: the resulting activation name would skip validation.
    numbers = {key: text for key, text in source.numbers.items() if not key.startswith("model.activation")}
    try:
        recipe = validate(Source(source.data, source.places, numbers), Recipe)
    except BadInput as error:
        raise BadInput([*error.problems, *problems]) from None
    if problems:
        raise BadInput(problems)
    model = _with_file_contents(recipe.model, source)
    # In a warm start, all activations count as already trained here. Only `warm_start_recipe` knows which ones were
    # swapped in, and it sets their layer indices.
    trained = [spec.name for spec in placement(model).values()] if recipe.start else []
    model = with_layer_indices(model, trained)
    if model.activation_scale == "matched":
        model = with_matched_scales(model)
    elif is_scaled(recipe.model):
        key = "model.activation_scale"
        hint = "set it to matched, or matched_scale to null"
        raise BadInput(Problem("is as_written, but an activation has a matched_scale", source.place(key), key, hint))
    return recipe.model_copy(update={"model": model})


def _with_file_contents(model: BertSection | GptSection, source: Source) -> BertSection | GptSection:
    """Inlines the coefficient files that the model's activation options refer to. Raises BadInput.

    If a file has separate options for each slot (a layer or the pooler), each slot gets its own override.
    """
    slots = slot_names(model.family, model.n_layers)
    sets = _option_sets(model.activation, slots, source, "model.activation")
    activation = ActivationSpec(name=model.activation.name, **sets[0])
    overrides = []
    if len(sets) > 1:
        for slot, options in zip(slots, sets, strict=False):  # the pooler may have none
            overrides.append(ActivationOverride(slot=slot, name=activation.name, **options))
    for i, override in enumerate(model.activation_overrides):
        key = f"model.activation_overrides.{i}"
        sets = _option_sets(override.spec, slots, source, key)
        if len(sets) == 1:
            selector = override.model_dump(include={"layers", "slot"})
            overrides.append(ActivationOverride(**selector, name=override.name, **sets[0]))
            continue
        by_slot = dict(zip(slots, sets, strict=False))
        selected = selected_slots(override, slots)
        if not set(selected) <= set(by_slot):
            message = f"{len(sets)} sets of options, none of them for the pooler"
            raise BadInput(Problem(message, source.place(key), key))
        overrides += [ActivationOverride(slot=slot, name=override.name, **by_slot[slot]) for slot in selected]
    return model.model_copy(update={"activation": activation, "activation_overrides": tuple(overrides)})


def _option_sets(spec: ActivationSpec, slots: list[str], source: Source, key: str) -> list[dict[str, Any]]:
    """Returns one set of options for all slots, or one set per slot in the model's order."""
    sets = expand(spec.name, spec.options)
    n_layers = len([slot for slot in slots if slot != POOLER])
    if len(sets) in {1, n_layers, len(slots)}:
        return sets
    hint = f"one for all, or one for each of the {n_layers} layers"
    if POOLER in slots:
        hint += " and the pooler"
    raise BadInput(Problem(f"{len(sets)} sets of options", source.place(key), key, hint))


def read_recorded(data: dict[str, Any], where: str) -> Recipe:
    """Reads a run's recorded recipe without validating its name. Raises BadInput if this version cannot read it."""
    recipe = read_recorded_settings({**data, "name": "recorded"}, Recipe, where)
    return recipe.model_copy(update={"name": data["name"]})


def read_recorded_settings[S: BaseModel](data: Any, section: type[S], where: str) -> S:
    try:
        return section.model_validate(data)
    except ValidationError as error:
        first = error.errors()[0]
        key = ".".join(map(str, first["loc"]))
        message = f"this was recorded by another version of actbench ({key}: {first['msg']})"
        raise BadInput(Problem(message, where=where)) from None


def read_chain(path: Path, seen: tuple[Path, ...] = ()) -> Source:
    """The file merged over the files it extends (paths relative to the file that names them)."""
    path = find_file(path)
    seen = (*seen, path.resolve())
    source = yaml_source.read(path)
    parent = source.data.pop("extends", None)
    place = source.place("extends")
    if parent is None:
        return source
    if not isinstance(parent, str) or not parent:
        raise BadInput(Problem("expected a file name", place, "extends"))
    file = find_file(parent, path.parent)
    if file.resolve() in seen:
        raise BadInput(Problem(f"leads back to {parent}", place, "extends"))
    try:
        return _merge_as_spelt(read_chain(file, seen), source)  # listing recipes needs no torch
    except BadInput as error:
        if file.exists():
            raise
        raise BadInput(Problem(f"no such file: {file}", place, "extends", error.problems[0].hint)) from None


def apply_overrides(source: Source, overrides: Sequence[str], option: str = "--set") -> Source:
    """Merges "a.b=c" overrides, in order, over `source`. Errors quote `option` and the override as typed."""
    problems = []
    changes = Source({})  # the overrides are combined first, since an activation's option may precede its name
    for override in overrides:
        key, equals, text = override.partition("=")
        key = key.strip()
        place = f"{option} {override}"
        if not equals or not all(key.split(".")):
            problems.append(Problem("expected key=value", place, hint="for example --set seed=1"))
            continue
        try:
            parsed = yaml_source.parse_value(text)
        except BadInput as error:
            problems.append(replace(error.problems[0], where=place, key=key))
            continue
        changes = _merge_as_spelt(changes, override_source(key, parsed.data["value"], place))
        for inner_key, spelling in parsed.numbers.items():  # "value", or "value.0" inside a list
            changes.numbers[key + inner_key.removeprefix("value")] = spelling
    if problems:
        raise BadInput(problems)
    return merge(source, changes)


def override_source(key: str, value: Any, place: str) -> Source:
    parts = key.split(".")
    places = {".".join(parts[: i + 1]): place for i in range(len(parts))}
    places |= dict.fromkeys(_keys(value, key), place)
    for part in reversed(parts):
        value = {part: value}
    return Source(value, places)


def _keys(value: Any, key: str) -> Iterator[str]:
    for part, item in children(value):
        yield f"{key}.{part}"
        yield from _keys(item, f"{key}.{part}")


def merge(base: Source, over: Source) -> Source:
    """Merges `over` onto `base`. Mappings are merged key by key, and other values are replaced.

    A mapping whose keys are list indices is merged into those items of the list. In the result, activations have their
    registered names, and their options are separate keys.
    """
    return with_registered_names(_merge_as_spelt(base, over))


def _merge_as_spelt(base: Source, over: Source) -> Source:
    base, over = with_options_as_keys(base), with_options_as_keys(over)  # so that options merge like other keys
    places = dict(base.places)
    data = _merge(base.data, over.data, "", places)
    numbers = {key: text for key, text in base.numbers.items() if key not in over.places}
    return Source(data, places | over.places, numbers | over.numbers)


def _merge(base: Any, over: Any, path: str, places: dict[str, str]) -> Any:
    """Merges the data, and removes the source locations of replaced values from `places`."""
    if isinstance(base, list) and isinstance(over, dict):
        entries = {str(index): entry for index, entry in enumerate(base)}
        if over and over.keys() <= entries.keys():
            return list(_merge(entries, over, path, places).values())
    if isinstance(base, dict) and isinstance(over, dict) and not (path and _changes_kind(base, over, path)):
        merged = dict(base)
        for key, value in over.items():
            merged[key] = _merge(base.get(key), value, f"{path}.{key}".lstrip("."), places)
        return merged
    if isinstance(base, dict | list):
        for key in list(places):
            if key.startswith(f"{path}."):
                del places[key]
    return over


def _changes_kind(base: dict[str, Any], over: dict[str, Any], path: str) -> bool:
    if path.startswith(ACTIVATION) and _are_spellings(base.get("name"), over.get("name")):
        base = {**base, "name": over["name"]}
    return any(base[key] != over[key] for key in KIND_KEYS if key in base and key in over)


def _are_spellings(first: Any, second: Any) -> bool:
    """Whether these are two different spellings of one activation's name, as raf and RAF are."""
    if not (isinstance(first, str) and isinstance(second, str)) or first == second:
        return False
    return folded(first) == folded(second) and registered_name(first) == registered_name(
        second
    )  # `registered_name` imports torch


def validate[S: BaseModel](source: Source, model: type[S]) -> S:
    """Validates the source as `model`, accepting numbers for strings. Raises BadInput listing every problem."""
    try:
        return model.model_validate(source.data)
    except ValidationError as error:
        problems = explain(error, source, model)
        error_types = [details["type"] for details in error.errors()]
    # Where a string is expected and YAML parsed a number, as in `name: 1.10`, use the original spelling.
    texts = {problem.key: source.numbers[problem.key] for problem in problems if problem.key in source.numbers}
    for problem, error_type in zip(problems, error_types, strict=True):
        if error_type != "string_type":
            texts.pop(problem.key, None)
    if texts:
        return validate(Source(_with_texts(source.data, texts), source.places), model)
    raise BadInput(problems)


def _with_texts(data: Any, texts: dict[str, str], prefix: str = "") -> Any:
    if isinstance(data, dict):
        return {key: _with_texts(value, texts, f"{prefix}{key}.") for key, value in data.items()}
    if isinstance(data, list):
        return [_with_texts(value, texts, f"{prefix}{i}.") for i, value in enumerate(data)]
    return texts.get(prefix[:-1], data)


def dump(section: Section) -> str:
    """The section as YAML, every default written out."""
    return yaml.safe_dump(section.model_dump(mode="json"), sort_keys=False, allow_unicode=True)
