"""Turns pydantic's validation errors into messages for users, with file, line, key and the nearest valid value."""

import types
from collections.abc import Iterator
from dataclasses import replace
from typing import Annotated, Any, Union, get_args, get_origin

from pydantic import BaseModel, ValidationError

from actbench.activations import get, option_problems
from actbench.activations.arguments import BLOCK, LAYER_INDICES, is_block, with_required_layer_index
from actbench.activations.constructor import is_gated
from actbench.config.model import MAX_LAYERS, ActivationOverride, ActivationSpec, Selector
from actbench.config.placement import POOLER, selected_slots, slot_names
from actbench.config.reading.yaml_source import Source, as_mapping, children
from actbench.errors import MAX_PROBLEMS, BadInput, Problem, closest_name, did_you_mean

TAGS = ("family", "source", "finetune", "eval", "analyze")  # the discriminator keys of unions

Key = tuple[str, ...]


def explain(error: ValidationError, source: Source, section: type[BaseModel]) -> list[Problem]:
    """One problem per pydantic error, in the schema's key order."""
    known = list(_known_keys(section, source.data))
    problems = []
    for number, details in enumerate(error.errors(include_url=False)):
        # Finding the nearest key is slow, so problems beyond the display limit get no hint.
        problems.append(_problem(details, source, known if number < MAX_PROBLEMS else []))
    return problems


def _problem(details: Any, source: Source, known: list[Key]) -> Problem:
    """Rewords one of pydantic's errors. `known` are the keys that a hint may suggest."""
    kind = details["type"]
    path = _data_path(details["loc"], source.data, ends_in_key=kind in ("missing", "extra_forbidden"))
    key = ".".join(path)
    where = source.place(key)
    if kind == "extra_forbidden":
        return Problem("unknown key", where, key, _nearest_key(path, known))
    if kind == "missing" and isinstance(details["loc"][-1], int):
        return Problem(f"too few values: {len(details['input'])}", where, key)
    if kind == "missing":
        return Problem("missing", where, key, "this key is required")
    if kind.startswith("union_tag"):
        return _tag_problem(details, source, key)
    hint = _nearest_literal(details) if kind == "literal_error" else ""
    return Problem(_message(details), where, key, hint)


def _tag_problem(details: Any, source: Source, key: str) -> Problem:
    context = details["ctx"]
    tag = context["discriminator"].strip("'")
    expected = context.get("expected_tags", "")
    if details["type"] == "union_tag_not_found":
        hint = f"one of {expected}" if expected else f"add '{tag}:'"
        return Problem(f"needs '{tag}'", source.place(key), key, hint)
    tag_key = f"{key}.{tag}"
    return Problem(f"unknown {tag} '{context['tag']}'", source.place(tag_key), tag_key, f"one of {expected}")


def _message(details: Any) -> str:
    """Returns pydantic's message in YAML terms, followed by the invalid value if it is a scalar."""
    message: str = details["msg"].removeprefix("Value error, ").replace("valid tuple", "valid list")
    if details["type"] in ("dict_type", "model_type", "model_attributes_type"):
        message = "input should be a mapping"
    message = message[0].lower() + message[1:]
    value = details.get("input")
    if isinstance(value, dict | list | BaseModel) or details["type"] == "value_error":
        return message
    written = "null" if value is None else repr(value)
    return f"{message}, not {written}"


def _nearest_literal(details: Any) -> str:
    quoted = details["ctx"]["expected"].replace(" or ", ",").split(",")  # from "'a', 'b' or 'c'"
    return did_you_mean(str(details.get("input")), [word.strip(" '") for word in quoted])


def _data_path(loc: tuple[int | str, ...], data: Any, *, ends_in_key: bool) -> Key:
    """Converts pydantic's error location to a path of keys and indices in the user's data, by dropping union tags.

    With `ends_in_key`, the last part is kept as a key even if the data do not contain it.
    """
    path: list[str] = []
    after_tag = False
    for i, part in enumerate(loc):
        if not after_tag and isinstance(data, dict) and part in [data.get(tag) for tag in TAGS]:
            # pydantic puts the union's tag before the field's name, and the two can be equal, as in corpus.files.
            after_tag = True
            continue
        is_index = isinstance(data, list) and isinstance(part, int) and part < len(data)
        is_key = isinstance(data, dict) and part in data
        if is_index or is_key:
            path.append(str(part))
            data = data[part]
            after_tag = False
        elif ends_in_key and i == len(loc) - 1 and isinstance(data, dict):
            path.append(str(part))
    return tuple(path)


def _nearest_key(path: Key, known: list[Key]) -> str:
    """A hint for an unknown key: the closest key nearby, else the closest anywhere, else all siblings.

    Nearby keys are the siblings and their children, since the user may have omitted a section such as `activation`.
    """
    if path[0] != "start":  # only `--from` writes this section, so do not suggest its keys
        known = [key for key in known if key[:-1] != ("start",)]
    siblings = [key for key in known if key[:-1] == path[:-1]]
    within_siblings = [key for key in known if key[:-1] in siblings]
    for candidates in (siblings + within_siblings, known):
        by_name = {key[-1]: key for key in reversed(candidates)}  # if several keys share a name, the first wins
        if close := closest_name(path[-1], by_name):
            return f"did you mean '{'.'.join(by_name[close])}'?"
    return f"known here: {', '.join(key[-1] for key in siblings)}" if siblings else ""


def find_key(name: str, section: type[BaseModel]) -> str:
    keys = list(_known_keys(section, {}))
    sections = {key[:-1] for key in keys}
    for key in keys:
        if key[-1] == name and key not in sections:
            return ".".join(key)
    return ""


def _known_keys(section: type[BaseModel], data: Any, path: Key = ()) -> Iterator[Key]:
    """Yields every key that is valid in `section`. For a union of sections, the tag in `data` selects the member."""
    for name, field in section.model_fields.items():
        yield (*path, name)
        choices = list(_sections(field.annotation))
        if not choices:
            continue
        value = as_mapping(data).get(name)
        if get_origin(field.annotation) in (list, tuple, dict):  # a list or dict of sections
            for label, item in children(value):
                yield from _known_keys(_chosen_section(choices, item), item, (*path, name, label))
        else:
            yield from _known_keys(_chosen_section(choices, value), value, (*path, name))


def _chosen_section(choices: list[type[BaseModel]], data: Any) -> type[BaseModel]:
    if isinstance(data, dict):
        given = {str(data[tag]) for tag in TAGS if tag in data}
        for section in choices:
            if any(_literals(section, tag) & given for tag in TAGS):
                return section
    return choices[0]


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

    A slot is an activation site: a layer or the pooler. This works on the raw data, so that these problems are reported
    together with schema errors.
    """
    model = as_mapping(source.data.get("model"))
    optimizer = as_mapping(source.data.get("optimizer"))
    family = model.get("family")
    n_layers = model.get("n_layers")
    slots: list[str] = []
    if isinstance(family, str) and isinstance(n_layers, int) and 0 < n_layers <= MAX_LAYERS:
        slots = slot_names(family, n_layers)
    by_key = {"model.activation": _option_problems(model.get("activation"), ActivationSpec, [])}
    for name, section in (("model", model), ("optimizer", optimizer)):
        overrides = section.get("activation_overrides")
        if not isinstance(overrides, list):
            continue
        for i, override in enumerate(overrides):
            selected, problems = _selection(override, slots)
            if name == "model":
                problems += _option_problems(override, ActivationOverride, selected)
            by_key[f"{name}.activation_overrides.{i}"] = problems
    for prefix, problems in by_key.items():
        for problem in problems:
            key = f"{prefix}.{problem.key}"
            yield replace(problem, where=source.place(key), key=key)


def _selection(override: Any, slots: list[str]) -> tuple[list[str], list[Problem]]:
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
    """Checks an activation for these slots. Every key that is not a field of `section` is one of its options."""
    name = as_mapping(spec).get("name")
    if not isinstance(name, str):
        return []  # schema validation reports it
    options = {key: value for key, value in spec.items() if key not in section.model_fields}
    faults = option_problems(name, options)
    if POOLER not in slots and any(key in LAYER_INDICES for key, _, _ in faults):
        faults = option_problems(name, with_required_layer_index(get(name), options))
    problems = [Problem(message, key=key, hint=hint) for key, message, hint in faults]
    if POOLER in slots and is_block(options):
        return [Problem("the pooler has no feed-forward block", key=BLOCK)]
    if not problems and POOLER in slots and is_gated(get(name), options):
        return [Problem(f"'{name}' is gated, the pooler has no gate", key="name")]
    return problems
