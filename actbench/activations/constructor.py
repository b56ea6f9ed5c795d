"""An activation's constructor: which options it takes, whether given ones fit, and how it is called with them.

The functions here take a class. Those in options.py take a name, and look its class up in the registry.
"""

from __future__ import annotations

import functools
import inspect
import json
import math
from collections import defaultdict
from collections.abc import Callable, Mapping
from types import NoneType, UnionType
from typing import TYPE_CHECKING, Annotated, Any, Literal, TypeGuard, Union, get_args, get_origin, get_type_hints

from pydantic import BaseModel, BeforeValidator, ConfigDict, ValidationError, create_model
from pydantic.errors import PydanticUserError

from actbench.activations.custom.blocks import BLOCK, Surroundings, block_arguments, is_block, is_config
from actbench.activations.custom.execution import constants_to_fp32, file_sets_dtype, widen, working_folder
from actbench.activations.custom.isolation import DTYPE, isolated, seeded
from actbench.errors import BadInput, Problem, nearest

if TYPE_CHECKING:
    from actbench.activations.base import Activation
    from actbench.activations.custom.adapter import Plain

WIDTH = "width"  # a constructor argument of this name is not an option: it receives F
WIDTH_ALIASES = {  # arguments of these names receive F too, where they have no default
    "c1", "channels", "d_ff", "d_mlp", "d_model", "dim", "features", "hidden_dim", "hidden_size", "in_channels",
    "in_features", "intermediate_size", "n_channels", "normalized_shape", "num_channels", "num_features", "size",
}  # fmt: skip
LAYER_INDICES = {"block_id", "block_idx", "block_index", "layer_i", "layer_id", "layer_idx", "layer_index"}
PER_LAYER = "per_layer"  # as the value of such an option: each layer receives its own index


def construct(
    cls: type[Activation], options: Mapping[str, Any], width: int | None, model: Surroundings | None = None
) -> Activation:
    """Builds the activation, passing the width if it takes one. Raises ValueError if a required width is unknown.

    Its coefficients and buffers are at least fp32: in bf16, small updates would be lost.
    Random initialisation is the same in every run, and the constructor changes no setting of the process.
    Only a whole block has a `model`, whose seed it then starts from.
    """
    activation, _ = construct_as_written(cls, options, width, model)
    widen(activation)
    return activation


def construct_as_written(
    cls: type[Activation], options: Mapping[str, Any], width: int | None, model: Surroundings | None = None
) -> tuple[Activation, set[str]]:
    """Builds the activation in the dtypes that its code names. Also returns the torch settings that it changed."""
    if is_plain(cls):
        cls = cls.for_options(options)
    model = model or Surroundings()
    if not is_block(options):
        arguments = _with_width(cls, options, width)
    elif width is None:
        raise ValueError("a block needs to know the model's width")
    else:
        arguments = block_arguments(_block_parameters(cls), in_layer(options, 0), width, model)
    arguments.pop(BLOCK, None)
    changed_settings: set[str] = set()
    if cls.__module__.startswith("actbench."):
        with seeded():
            activation = cls(**arguments)
    else:
        with isolated(working_folder(cls)) as changed_settings, seeded(model.seed):
            activation = cls(**arguments)
    if is_plain(cls) and "forward" in vars(activation):
        _adopt_chosen_forward(activation)
    if DTYPE in changed_settings or file_sets_dtype(cls):
        for module in activation.float().modules():  # `float` casts only parameters and buffers
            constants_to_fp32(vars(module))
    if activation.block_width is None:
        activation.block_width = width
    return activation, changed_settings


def _adopt_chosen_forward(activation: Activation) -> None:
    """Makes the `forward` that a constructor has assigned the user's function. It would hide actbench's own."""
    chosen = inspect.unwrap(vars(activation)["forward"])
    if getattr(chosen, "__func__", None) is not type(activation).forward:  # as in torch.compile(self.forward)
        vars(activation)["call"] = vars(activation).pop("forward")


def _block_parameters(cls: type[Activation]) -> list[inspect.Parameter]:
    return [parameter for parameter in parameters_of(cls) if parameter.name not in LAYER_INDICES]


def _with_width(cls: type[Activation], options: Mapping[str, Any], width: int | None) -> dict[str, Any]:
    """Returns the constructor's arguments: the options, and the width for each argument that takes it."""
    arguments = in_layer(options, 0)
    for parameter in parameters_of(cls):
        if arguments.get(parameter.name) is None and _takes_width(cls, parameter):
            if width is None and parameter.default is parameter.empty:
                raise ValueError(f"{parameter.name}: it needs to know the width")
            arguments[parameter.name] = width
    return arguments


def _takes_width(cls: type[Activation], parameter: inspect.Parameter) -> bool:
    """Whether the argument receives F. Defaults are kept: `width=2` in published code may be a bump's width."""
    if parameter.name == WIDTH and not isinstance(parameter.default, float):
        return parameter.default in (None, parameter.empty) or not is_plain(cls)
    return parameter.name in WIDTH_ALIASES and parameter.default is parameter.empty


def open_indices(cls: type[Activation], options: Mapping[str, Any]) -> list[inspect.Parameter]:
    """The arguments that ask for the layer's index, and that the options do not give."""
    return [parameter for parameter in parameters_of(cls) if parameter.name in LAYER_INDICES - options.keys()]


def with_required_index(cls: type[Activation], options: Mapping[str, Any]) -> dict[str, Any]:
    """The options, with PER_LAYER for an index that has no default."""
    required = [index.name for index in open_indices(cls, options) if index.default is index.empty]
    return {**options, **dict.fromkeys(required, PER_LAYER)}


def per_layer(options: Mapping[str, Any]) -> list[str]:
    """The options that receive each layer's own index."""
    return [key for key, value in options.items() if key in LAYER_INDICES and value == PER_LAYER]


def in_layer(options: Mapping[str, Any], index: int) -> dict[str, Any]:
    """The options as that layer receives them. Outside a model, an activation is that of layer 0."""
    return {**options, **dict.fromkeys(per_layer(options), index)}


def is_plain(cls: type[Activation]) -> TypeGuard[type[Plain]]:
    """Whether the class wraps a plain nn.Module or function (see custom/adapter.py)."""
    return getattr(cls, "_wraps_plain_code", False)


def is_gated(cls: type[Activation], options: Mapping[str, Any]) -> bool:
    """Whether it takes a gate and a value. f(x, v) does not if the options give v."""
    if is_block(options):
        return False
    if is_plain(cls) and cls.nonlinear_gate:
        return cls.for_options(options).gated
    return cls.gated


def suitable_width(cls: type[Activation], options: Mapping[str, Any], near: int) -> int:
    """A width at which the activation works: preferably `near`, rounded up to a multiple of its groups."""
    n_groups = groups(options)
    preferred = math.ceil(near / n_groups) * n_groups
    if is_plain(cls):
        return cls.working_width(options, preferred)
    return cls.fixed_width(options) or preferred


def groups(options: Mapping[str, Any]) -> int:
    """The number that must divide the width for the channels to split into the groups that `sharing` asks for."""
    sharings = [options.get("sharing")]
    inner_options = options.get("inner_options")
    if isinstance(inner_options, Mapping):
        sharings.append(inner_options.get("sharing"))
    counts = [count for count in map(whole_number, sharings) if isinstance(count, int) and count > 0]
    return math.lcm(*counts)


def validate_options(cls: type[Activation], options: Mapping[str, Any]) -> dict[str, Any]:
    """Converts options to the constructor's annotated types. Raises BadInput with one problem per wrong key.

    It is as strict as a recipe: "3" is no integer and `true` is no number, but 3 is a float and a list is a tuple.
    """
    model = options_model(cls, options)
    try:
        checked = model.model_validate_json(json.dumps(in_layer(options, 0)))
    except ValidationError as error:
        errors_by_key = defaultdict(list)
        for details in error.errors():
            errors_by_key[str(details["loc"][0])].append(details)
        raise BadInput([_problem(key, errors, model) for key, errors in errors_by_key.items()]) from None
    except (TypeError, ValueError) as error:
        raise BadInput(f"options are text, numbers, true, false, lists and mappings: {error}") from None
    return {key: getattr(checked, key) for key in options}


def _problem(key: str, errors: list[Any], model: type[BaseModel]) -> Problem:
    """Merges pydantic's errors for one key; a union type gives one per alternative."""
    first = errors[0]
    if first["type"] == "extra_forbidden":
        hint = nearest(key, list(model.model_fields)) or "this activation has no options"
        return Problem("unknown option", key=key, hint=hint)
    if first["type"] == "missing":
        return Problem("missing", key=key, hint="this option is required", kind="no option")
    if first["type"] == "needs_python_object":
        return Problem("no recipe can give a value of its type", key=key, hint="leave it out")
    messages = dict.fromkeys(error["msg"].replace("valid array", "list") for error in errors)
    expected = ", or ".join(message.removeprefix("Input should be ") for message in messages)
    if first["msg"].startswith("Input should be "):
        expected = f"input should be {expected}"
    return Problem(f"{expected}, not {first['input']!r}", key=key)


def options_model(cls: type[Activation], options: Mapping[str, Any] | None = None) -> type[BaseModel]:
    """Returns a pydantic model of the constructor's arguments, with their types and defaults, but without `width`.

    `options` say whether it is a whole block. Raises BadInput for annotations that cannot be resolved.
    """
    try:
        if options and BLOCK in options:
            return _block_options_model(cls, is_block(options))  # type: ignore[arg-type]
        return _options_model(cls)  # type: ignore[arg-type]  # mypy takes the instances' __hash__ for the class's
    except (NameError, TypeError, PydanticUserError) as error:
        first_sentence = str(error).partition(". ")[0]
        hint = "an option is text, a number, true or false, a list or a mapping"
        raise BadInput(Problem(f"the types of {cls.__name__}'s options: {first_sentence}", hint=hint)) from None


@functools.cache
def _options_model(cls: type[Activation]) -> type[BaseModel]:
    annotations = get_type_hints(cls.__init__, include_extras=True)
    fields: dict[str, Any] = {}
    for parameter in parameters_of(cls):
        if parameter.name == WIDTH:
            continue
        annotation = annotations.get(parameter.name, Any)
        if _is_integer_type(annotation):
            annotation = Annotated[annotation, BeforeValidator(whole_number)]
        if _takes_width(cls, parameter):
            fields[parameter.name] = (annotation, None)
        elif parameter.default is parameter.empty:
            fields[parameter.name] = (annotation, ...)  # pydantic's mark of a required field
        else:
            fields[parameter.name] = (annotation, parameter.default)
    config = ConfigDict(extra="forbid", strict=True, arbitrary_types_allowed=True)  # arbitrary types keep the default
    return create_model(f"{cls.__name__}Options", __config__=config, **fields)


@functools.cache
def _block_options_model(cls: type, replaces_block: bool) -> type[BaseModel]:
    """Adds the option that makes it a block. What the model provides to a block is then not required."""
    fields: dict[str, Any] = {BLOCK: (bool, False)}
    if replaces_block:
        if getattr(cls, "module_class", None) is None:
            raise BadInput(Problem("a block must be a plain nn.Module class, with its own matrices", key=BLOCK))
        parameters = _block_parameters(cls)
        fields |= dict.fromkeys(block_arguments(parameters, {}, 1, Surroundings()), (Any, None))
        fields |= {parameter.name: (dict[str, Any], {}) for parameter in parameters if is_config(parameter)}
    return create_model(f"{cls.__name__}Options", __base__=_options_model(cls), **fields)


def _is_integer_type(annotation: Any) -> bool:
    """Whether the type is int, also with constraints or in a union with None and literals."""
    if get_origin(annotation) is Annotated:
        return _is_integer_type(get_args(annotation)[0])
    if get_origin(annotation) in (Union, UnionType):
        members = get_args(annotation)
        others = [member for member in members if member is not NoneType and get_origin(member) is not Literal]
        return len(others) == 1 and _is_integer_type(others[0])
    return annotation is int


def whole_number(value: Any) -> Any:
    """Converts a whole float to an integer: YAML reads 1e9 as a float, which is exact up to 2^53."""
    if isinstance(value, float) and value.is_integer() and abs(value) <= 2**53:
        return int(value)
    return value


def parameters_of(function: Callable[..., Any]) -> list[inspect.Parameter]:
    """Returns the arguments of a class or function, without *args and **kwargs. It may have no signature."""
    try:
        parameters = inspect.signature(function).parameters.values()
    except ValueError:
        return []
    variadic = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)
    return [parameter for parameter in parameters if parameter.kind not in variadic]
