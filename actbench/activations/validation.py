"""Validates an activation's options with a pydantic model that is built from its constructor's signature."""

from __future__ import annotations

import functools
import json
from collections import defaultdict
from collections.abc import Mapping
from types import NoneType, UnionType
from typing import TYPE_CHECKING, Annotated, Any, Literal, Union, get_args, get_origin, get_type_hints

from pydantic import BaseModel, BeforeValidator, ConfigDict, ValidationError, create_model
from pydantic.errors import PydanticUserError

from actbench.activations.arguments import (
    AS_RELEASED,
    BLOCK,
    RESIZE,
    WIDTH,
    BlockContext,
    in_layer,
    is_block,
    parameters_of,
    takes_width,
    whole_number,
)
from actbench.activations.custom.blocks.arguments import block_arguments, is_config, with_sizes
from actbench.activations.custom.blocks.sizing import size_settings
from actbench.errors import BadInput, Problem, unknown_name_hint

if TYPE_CHECKING:
    from actbench.activations.base import Activation

# An argument of a type that pydantic does not know is allowed, but can only take its default value.
STRICT = ConfigDict(extra="forbid", strict=True, arbitrary_types_allowed=True)
FOR_ACTBENCH: dict[str, Any] = {BLOCK: (bool, False), AS_RELEASED: (bool, False)}
# Stands in for a constructor default that actbench may override. An option that the user sets to the constructor's
# default then differs from this placeholder, and is still recorded.
NOT_GIVEN = "not given"


def validate_options(cls: type[Activation], options: Mapping[str, Any]) -> dict[str, Any]:
    """Converts options to the constructor's annotated types. Raises BadInput with one problem per wrong key.

    Validation is as strict as in a recipe: "3" is not an integer and `true` is not a number, but 3 is accepted as a
    float and a list as a tuple.
    """
    model = options_model(cls, options)
    given = in_layer(options, 0)
    in_numbers = with_sizes(given, 1, 1) if is_block(options) else given
    try:
        checked = model.model_validate_json(json.dumps(in_numbers))
    except ValidationError as error:
        errors_by_key = defaultdict(list)
        for details in error.errors():
            errors_by_key[str(details["loc"][0])].append(details)
        raise BadInput([_problem(key, errors, model) for key, errors in errors_by_key.items()]) from None
    except (TypeError, ValueError) as error:
        raise BadInput(f"options are text, numbers, true, false, lists and mappings: {error}") from None
    with_names_of_sizes = {key: value for key, value in given.items() if repr(value) != repr(in_numbers[key])}
    return {key: getattr(checked, key) for key in options} | with_names_of_sizes


def _problem(key: str, errors: list[Any], model: type[BaseModel]) -> Problem:
    """Merges pydantic's errors for one key; a union type gives one per alternative."""
    first = errors[0]
    if first["type"] == "extra_forbidden":
        hint = unknown_name_hint(key, list(model.model_fields)) or "this activation has no options"
        return Problem("unknown option", key=key, hint=hint)
    if first["type"] == "missing":
        hint = "this option is required"
        if model.model_fields[key].annotation is Any:
            hint += "; if it is the second input of a gated function, annotate it with Tensor"
        return Problem("missing", key=key, hint=hint, kind="no option")
    if first["type"] == "needs_python_object":
        return Problem("no recipe can give a value of its type", key=key, hint="leave it out")
    messages = dict.fromkeys(error["msg"].replace("valid array", "list") for error in errors)
    expected = ", or ".join(message.removeprefix("Input should be ") for message in messages)
    if first["msg"].startswith("Input should be "):
        expected = f"input should be {expected}"
    return Problem(f"{expected}, not {first['input']!r}", key=key)


def options_model(cls: type, options: Mapping[str, Any] | None = None) -> type[BaseModel]:
    """Returns a pydantic model of the constructor's arguments, with their types and defaults, but without `width`.

    `options` say whether the class is a whole feed-forward block. Raises BadInput for annotations that cannot be
    resolved.
    """
    try:
        if is_block(options or {}):
            return _block_options_model(cls, frozenset(size_settings(cls, options or {}, "missing")))
        return _options_model(cls, frozenset(FOR_ACTBENCH.keys() & (options or {}).keys()))
    except (NameError, TypeError, PydanticUserError) as error:
        first_sentence = str(error).partition(". ")[0]
        hint = "an option is text, a number, true or false, a list or a mapping"
        raise BadInput(Problem(f"the types of {cls.__name__}'s options: {first_sentence}", hint=hint)) from None


@functools.cache
def _options_model(cls: Any, for_actbench: frozenset[str]) -> type[BaseModel]:
    fields = _fields(cls, get_type_hints(cls.__init__, include_extras=True))
    for parameter in parameters_of(cls):
        if parameter.name == WIDTH:
            del fields[WIDTH]
        elif takes_width(cls, parameter):
            fields[parameter.name] = (fields[parameter.name][0], None)
    fields |= {key: FOR_ACTBENCH[key] for key in for_actbench}
    return create_model(f"{cls.__name__}Options", __config__=STRICT, **fields)


@functools.cache
def _block_options_model(cls: Any, sizes: frozenset[str]) -> type[BaseModel]:
    """Builds a block's options model. Arguments that the Transformer provides, and those in `sizes`, are optional."""
    if getattr(cls, "module_class", None) is None:
        hint = "a function will do if it returns the module when it is given sizes alone"
        raise BadInput(Problem("a block must be a plain nn.Module class, with its own weights", key=BLOCK, hint=hint))
    try:
        fields = _fields(cls, get_type_hints(cls.__init__, include_extras=True))
    except NameError:  # the block was copied without its config class
        fields = _fields(cls, {})
    provided = block_arguments(cls, {}, 1, BlockContext())
    for parameter in parameters_of(cls):
        annotation, default = fields[parameter.name]
        may_be_dropout = isinstance(default, float) and 0 < default < 1
        if is_config(parameter):
            fields[parameter.name] = (dict[str, Any], {})
        elif parameter.name in provided and default is ...:
            fields[parameter.name] = (Any, NOT_GIVEN)
        elif parameter.name in provided or parameter.name in sizes or may_be_dropout:
            fields[parameter.name] = (annotation, NOT_GIVEN)
    fields[RESIZE] = (bool, NOT_GIVEN)
    return create_model(f"{cls.__name__}Options", __config__=STRICT, **fields, **FOR_ACTBENCH)


def _fields(cls: type, annotations: Mapping[str, Any]) -> dict[str, Any]:
    """The type and the default of each argument. A default of `...` is pydantic's mark of a required field."""
    fields = {}
    for parameter in parameters_of(cls):
        annotation = annotations.get(parameter.name, Any)
        if _is_integer_type(annotation):
            annotation = Annotated[annotation, BeforeValidator(whole_number)]
        fields[parameter.name] = (annotation, ... if parameter.default is parameter.empty else parameter.default)
    return fields


def _is_integer_type(annotation: Any) -> bool:
    if get_origin(annotation) is Annotated:
        return _is_integer_type(get_args(annotation)[0])
    if get_origin(annotation) in (Union, UnionType):
        members = get_args(annotation)
        others = [member for member in members if member is not NoneType and get_origin(member) is not Literal]
        return len(others) == 1 and _is_integer_type(others[0])
    return annotation is int
