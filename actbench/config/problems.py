"""Turns a recipe's validation errors into problems with file, line, dotted key and the nearest valid value."""

import types
from collections.abc import Iterator
from dataclasses import replace
from typing import Annotated, Any, Union, get_args, get_origin

from pydantic import BaseModel, ValidationError

from actbench.activations import get, option_problems
from actbench.config.model import MAX_LAYERS, ActivationOverride, ActivationSpec, Selector
from actbench.config.placement import POOLER, selected_slots, slot_names
from actbench.config.yaml_source import Source
from actbench.errors import MAX_PROBLEMS, BadInput, Problem, closest

TAGS = ("family", "source", "finetune", "eval", "analyze")  # the discriminator keys of unions

Key = tuple[str, ...]


def explain(error: ValidationError, source: Source, section: type[BaseModel]) -> list[Problem]:
    """One problem per pydantic error, in the schema's key order."""
    known = list(_known_keys(section, source.data))
    # Finding the nearest key is slow, so problems beyond the display limit get no hint.
    return [
        _problem(item, source, known if number < MAX_PROBLEMS else [])
        for number, item in enumerate(error.errors(include_url=False))
    ]


def _problem(item: Any, source: Source, known: list[Key]) -> Problem:
    path = _data_path(item["loc"], source.data, ends_in_key=item["type"] in ("missing", "extra_forbidden"))
    key = ".".join(path)
    where = source.place(key)
    if item["type"] == "extra_forbidden":
        return Problem("unknown key", where, key, _nearest_key(path, known))
    if item["type"] == "missing" and isinstance(item["loc"][-1], int):
        return Problem(f"too few values: {len(item['input'])}", where, key)
    if item["type"] == "missing":
        return Problem("missing", where, key, "this key is required")
    if item["type"].startswith("union_tag"):
        tag, expected = item["ctx"]["discriminator"].strip("'"), item["ctx"].get("expected_tags", "")
        if item["type"] == "union_tag_not_found":
            return Problem(f"needs '{tag}'", where, key, f"one of {expected}" if expected else f"add '{tag}:'")
        message = f"unknown {tag} '{item['ctx']['tag']}'"
        return Problem(message, source.place(f"{key}.{tag}"), f"{key}.{tag}", f"one of {expected}")
    message = item["msg"].removeprefix("Value error, ").replace("valid tuple", "valid list")
    if item["type"] in ("dict_type", "model_type", "model_attributes_type"):
        message = "input should be a mapping"
    message = message[0].lower() + message[1:]
    value = item.get("input")
    if not isinstance(value, dict | list | BaseModel) and item["type"] != "value_error":
        message += f", not {'null' if value is None else repr(value)}"
    hint = None
    if item["type"] == "literal_error":
        words = item["ctx"]["expected"].replace(" or ", ",").split(",")
        hint = closest(str(value), [word.strip(" '") for word in words])
    return Problem(message, where, key, f"did you mean '{hint}'?" if hint else "")


def _data_path(loc: tuple[int | str, ...], data: Any, *, ends_in_key: bool) -> Key:
    """pydantic's location without the union tags that it inserts: only keys and indices of the user's data.

    `ends_in_key`: the last part is a key even where the data lack it.
    """
    path: list[str] = []
    after_tag = False
    for i, part in enumerate(loc):
        if not after_tag and isinstance(data, dict) and part in [data.get(tag) for tag in TAGS]:
            after_tag = True  # the tag comes first, and may have the name of a key: corpus.files
            continue
        if (isinstance(data, list) and isinstance(part, int) and part < len(data)) or (
            isinstance(data, dict) and part in data
        ):
            data, after_tag = data[part], False  # type: ignore[index]
        elif i < len(loc) - 1 or not isinstance(data, dict) or not ends_in_key:
            continue
        path.append(str(part))
    return tuple(path)


def _nearest_key(path: Key, known: list[Key]) -> str:
    """A hint for an unknown key: the closest sibling, else the closest key anywhere, else all siblings."""
    siblings = [key[-1] for key in known if key[:-1] == path[:-1]]
    if close := closest(path[-1], siblings):
        return f"did you mean '{'.'.join([*path[:-1], close])}'?"
    by_name = {key[-1]: key for key in reversed(known)}
    if close := closest(path[-1], by_name):
        return f"did you mean '{'.'.join(by_name[close])}'?"
    return f"known here: {', '.join(siblings)}" if siblings else ""


def find_key(name: str, section: type[BaseModel]) -> str:
    """The first dotted key of a section that ends in this name; "" if there is none."""
    keys = list(_known_keys(section, {}))
    sections = {key[:-1] for key in keys}
    return next((".".join(key) for key in keys if key[-1] == name and key not in sections), "")


def _known_keys(section: type[BaseModel], data: Any, path: Key = ()) -> Iterator[Key]:
    """Every valid key for a file with this data; the data selects the member of each union."""
    for name, field in section.model_fields.items():
        yield (*path, name)
        value = data.get(name) if isinstance(data, dict) else None
        parts: dict[Key, Any] = {(): value}
        if get_origin(field.annotation) in (list, tuple, dict):  # sections by number or by name
            parts = {(str(i),): item for i, item in enumerate(value)} if isinstance(value, list) else {}
            parts |= {(str(key),): item for key, item in value.items()} if isinstance(value, dict) else {}
        sections = list(_sections(field.annotation))
        for inner, item in parts.items() if sections else ():
            tags = [item[tag] for tag in TAGS if tag in item] if isinstance(item, dict) else []
            fitting = (option for option in sections for tag in TAGS if _literals(option, tag) & {*map(str, tags)})
            yield from _known_keys(next(fitting, sections[0]), item, (*path, name, *inner))


def _literals(section: type[BaseModel], key: str) -> set[str]:
    return set(get_args(section.model_fields[key].annotation)) if key in section.model_fields else set()


def _sections(annotation: Any) -> Iterator[type[BaseModel]]:
    origin = get_origin(annotation)
    if isinstance(annotation, type) and issubclass(annotation, BaseModel):
        yield annotation
    elif origin in (Union, types.UnionType, Annotated, list, tuple, dict):
        for argument in get_args(annotation):
            yield from _sections(argument)


def activation_problems(source: Source) -> Iterator[Problem]:
    """Reports unknown activations, invalid options, and overrides of slots that do not exist.

    Works on the raw data, so that these problems are reported together with schema errors.
    """
    model, optimizer = (
        section if isinstance(section := source.data.get(name), dict) else {} for name in ("model", "optimizer")
    )
    family, n_layers = model.get("family"), model.get("n_layers")
    slots: list[str] = []
    if isinstance(family, str) and isinstance(n_layers, int) and 0 < n_layers <= MAX_LAYERS:
        slots = slot_names(family, n_layers)
    by_key = {"model.activation": _option_problems(model.get("activation"), ActivationSpec, [])}
    for name, section in (("model", model), ("optimizer", optimizer)):
        overrides = section.get("activation_overrides")
        for i, override in enumerate(overrides if isinstance(overrides, list) else []):
            selected, problems = _selection(override, slots)
            if name == "model":
                problems += _option_problems(override, ActivationOverride, selected)
            by_key[f"{name}.activation_overrides.{i}"] = problems
    for prefix, problems in by_key.items():
        for problem in problems:
            key = f"{prefix}.{problem.key}"
            yield replace(problem, where=source.place(key), key=key)


def _selection(override: Any, slots: list[str]) -> tuple[list[str], list[Problem]]:
    """The slots that an override selects, and its problems if it names a slot that the model lacks."""
    if not (slots and isinstance(override, dict)):
        return [], []
    try:
        selector = Selector.model_validate({key: override[key] for key in Selector.model_fields if key in override})
        return selected_slots(selector, slots), []
    except ValidationError:
        return [], []  # schema validation reports it
    except BadInput as error:
        return [], error.problems


def _option_problems(spec: Any, section: type[BaseModel], slots: list[str]) -> list[Problem]:
    """The problems of an activation for these slots. Its options are all keys that are not the section's fields."""
    if not (isinstance(spec, dict) and isinstance(name := spec.get("name"), str)):
        return []  # schema validation reports it
    options = {key: value for key, value in spec.items() if key not in section.model_fields}
    problems = [Problem(message, key=key, hint=hint) for key, message, hint in option_problems(name, options)]
    if not problems and POOLER in slots and get(name).gated:
        return [Problem(f"'{name}' is gated, the pooler has no gate", key="name")]
    return problems
