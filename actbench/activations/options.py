"""Validates a recipe's activation options against the constructor's signature, and builds activations."""

from __future__ import annotations

import contextlib
import functools
import inspect
import json
import math
import re
from collections.abc import Callable, Mapping
from types import NoneType, UnionType
from typing import TYPE_CHECKING, Annotated, Any, Literal, TypeGuard, Union, get_args, get_origin, get_type_hints

from pydantic import BaseModel, BeforeValidator, ConfigDict, ValidationError, create_model
from pydantic.errors import PydanticUserError

from actbench.activations.custom.execution import constants_to_fp32, file_sets_dtype, widen, working_folder
from actbench.activations.custom.isolation import DEVICE, DTYPE, isolated, on_cpu, seeded
from actbench.activations.custom.loading import IMPORT_HINT, error_text
from actbench.activations.registry import get, is_built_in, is_import_path
from actbench.errors import BadInput, Problem, nearest

if TYPE_CHECKING:
    from torch import Tensor

    from actbench.activations.base import Activation
    from actbench.activations.custom.adapter import Plain

MIXES_TOKENS = "mixes tokens, which would leak future tokens in a decoder: reduce over dim=-1"
UNREGISTERED = "uses a parameter that is neither trained nor saved: make it an attribute, or use nn.ParameterList"
TOO_LATE = "too late to be trained or loaded: make it in __init__, whose argument `width` receives the width"
WIDTH = "width"  # a constructor argument of this name is not an option: it receives F
WIDTH_ALIASES = {  # arguments of these names receive F too, where they have no default
    "c1", "channels", "d_ff", "d_mlp", "d_model", "dim", "features", "hidden_dim", "hidden_size", "in_channels",
    "in_features", "intermediate_size", "n_channels", "normalized_shape", "num_channels", "num_features", "size",
}  # fmt: skip

_SMOKE_TESTED: set[tuple[type[Activation], str, int]] = set()  # (class, options, width)


def create(name: str, *, width: int | None = None, **options: Any) -> Activation:
    """A new activation module, for inputs (..., width) where the width is known.

    Raises BadInput for an unknown name, an unknown option, a wrong value, or a width that does not suit the options.
    """
    return _create(name, options, width)


def _create(name: str, options: Mapping[str, Any], width: int | None) -> Activation:
    import torch

    options = expand_single(name, options)
    device = torch.get_default_device()
    with on_cpu():  # the constructor may read tensor values, even if the model is on the meta device
        if problems := option_problems(name, options, width):
            keys = [name if key == "name" else f"{name}.{key}" for key, _, _ in problems]
            raise BadInput([Problem(m, key=key, hint=h) for key, (_, m, h) in zip(keys, problems, strict=True)])
        cls = get(name)
        try:
            return construct(cls, validate_options(cls, options), width).to(device)
        except ValueError as error:
            raise BadInput(Problem(str(error), key=name)) from None


def validate_options(cls: type[Activation], options: Mapping[str, Any]) -> dict[str, Any]:
    """Converts options to the constructor's annotated types. Raises BadInput with one problem per wrong key.

    As strict as recipes: "3" is not an integer and `true` is not a number, but 3 is a float and a list is a tuple.
    """
    model = options_model(cls)
    try:
        checked = model.model_validate_json(json.dumps(dict(options)))
    except ValidationError as error:
        by_key: dict[str, list[Any]] = {}
        for item in error.errors():
            by_key.setdefault(str(item["loc"][0]), []).append(item)
        raise BadInput([_problem(key, items, model) for key, items in by_key.items()]) from None
    except (TypeError, ValueError) as error:
        raise BadInput(f"options are text, numbers, true, false, lists and mappings: {error}") from None
    return {key: getattr(checked, key) for key in options}


def options_model(cls: type[Activation]) -> type[BaseModel]:
    """The constructor's arguments, without `width`, as a model whose field defaults are the constructor's.

    Raises BadInput for annotations that cannot be resolved.
    """
    try:
        return _options_model(cls)  # type: ignore[arg-type]  # mypy takes the instances' __hash__ for the class's
    except (NameError, TypeError, PydanticUserError) as error:
        message = f"the types of {cls.__name__}'s options: {str(error).partition('. ')[0]}"
        hint = "an option is text, a number, true or false, a list or a mapping"
        raise BadInput(Problem(message, hint=hint)) from None


def whole_number(value: Any) -> Any:
    """Converts a whole float to an integer: YAML reads 1e9 as a float, which is exact up to 2^53."""
    return int(value) if isinstance(value, float) and value.is_integer() and abs(value) <= 2**53 else value


@functools.cache
def _options_model(cls: type[Activation]) -> type[BaseModel]:
    hints = get_type_hints(cls.__init__, include_extras=True)
    fields: dict[str, Any] = {}
    for parameter in parameters_of(cls):
        default = ... if parameter.default is parameter.empty else parameter.default
        if parameter.name != WIDTH:
            hint = hints.get(parameter.name, Any)
            if _is_whole_number(hint):
                hint = Annotated[hint, BeforeValidator(whole_number)]
            fields[parameter.name] = (hint, None if _is_width(cls, parameter) else default)
    config = ConfigDict(extra="forbid", strict=True, arbitrary_types_allowed=True)  # arbitrary types keep the default
    return create_model(f"{cls.__name__}Options", __config__=config, **fields)


def _is_whole_number(hint: Any) -> bool:
    """Whether the type is int, also with constraints or in a union with None and literals."""
    if get_origin(hint) is Annotated:
        return _is_whole_number(get_args(hint)[0])
    if get_origin(hint) in (Union, UnionType):
        others = [member for member in get_args(hint) if member is not NoneType and get_origin(member) is not Literal]
        return len(others) == 1 and _is_whole_number(others[0])
    return hint is int


def parameters_of(function: Callable[..., Any]) -> list[inspect.Parameter]:
    """The arguments of a class or function, without *args and **kwargs; empty if it has no signature."""
    variable = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)
    with contextlib.suppress(ValueError):
        return [p for p in inspect.signature(function).parameters.values() if p.kind not in variable]
    return []


def _is_width(cls: Any, parameter: inspect.Parameter) -> bool:
    """Whether the argument receives F. Defaults are kept: `width=2` in published code may be a bump's width."""
    if parameter.name == WIDTH and not isinstance(parameter.default, float):
        return parameter.default in (None, parameter.empty) or not _is_plain(cls)
    return parameter.name in WIDTH_ALIASES and parameter.default is parameter.empty


def _is_plain(cls: Any) -> TypeGuard[type[Plain]]:
    from actbench.activations.custom.adapter import Plain

    return isinstance(cls, type) and issubclass(cls, Plain)


def _problem(key: str, items: list[Any], model: type[BaseModel]) -> Problem:
    """Merges pydantic's errors for one key; a union type gives one per alternative."""
    first = items[0]
    if first["type"] == "extra_forbidden":
        hint = nearest(key, list(model.model_fields)) or "this activation has no options"
        return Problem("unknown option", key=key, hint=hint)
    if first["type"] == "missing":
        return Problem("missing", key=key, hint="this option is required")
    if first["type"] == "needs_python_object":
        return Problem("no recipe can give a value of its type", key=key, hint="leave it out")
    messages = dict.fromkeys(item["msg"].replace("valid array", "list") for item in items)
    text = ", or ".join(message.removeprefix("Input should be ") for message in messages)
    prefix = "input should be " if first["msg"].startswith("Input should be ") else ""
    return Problem(f"{prefix}{text}, not {first['input']!r}", key=key)


def construct(cls: type[Activation], options: Mapping[str, Any], width: int | None) -> Activation:
    """Builds the activation, passing the width if it takes one. Raises ValueError if a required width is unknown.

    Its coefficients and buffers are at least fp32: in bf16, small updates would be lost.
    Random initialisation is the same in every run, and the constructor changes no setting of the process.
    """
    activation, _ = construct_as_written(cls, options, width)
    widen(activation)
    return activation


def construct_as_written(
    cls: type[Activation], options: Mapping[str, Any], width: int | None
) -> tuple[Activation, set[str]]:
    """The activation in the dtypes that its code names, and the names of torch's settings that its constructor set."""
    if _is_plain(cls):
        cls = cls.for_options(options)
    arguments = dict(options)
    for parameter in parameters_of(cls):
        if arguments.get(parameter.name) is None and _is_width(cls, parameter):
            if width is None and parameter.default is parameter.empty:
                raise ValueError(f"{parameter.name}: it needs to know the width")
            arguments[parameter.name] = width
    is_ours = cls.__module__.startswith("actbench.")
    with seeded() if is_ours else isolated(working_folder(cls)) as changed:
        activation = cls(**arguments)
    changed = changed or set()
    if DTYPE in changed or file_sets_dtype(cls):
        for part in activation.float().modules():  # `float` casts only parameters and buffers
            constants_to_fp32(vars(part))
    if activation.block_width is None:
        activation.block_width = width
    return activation, changed


def example_inputs(activation: Activation, width: int) -> list[Tensor]:
    """Two rows (2, F) for each input of the activation."""
    import torch

    return [torch.linspace(-1, 2, 2 * width).view(2, width) for _ in range(1 + activation.gated)]


def option_problems(name: str, options: Mapping[str, Any], width: int | None = None) -> list[tuple[str, str, str]]:
    """What is wrong with an activation's name and options, as (key, message, hint); empty when all is well."""
    checked: dict[str, Any] = {}
    try:
        cls = get(name)
        for expanded in cls.expand(options):
            checked = validate_options(cls, expanded)
            attempt = (cls, repr(sorted(checked.items())), width or suitable_width(cls, checked, 4))
            if attempt not in _SMOKE_TESTED:  # a study repeats this check for every run
                with isolated():
                    _smoke_test(cls, checked, attempt[-1])
                _SMOKE_TESTED.add(attempt)
    except BadInput as error:
        return [(p.key or "name", ": ".join(filter(None, (p.where, p.message))), p.hint) for p in error.problems]
    except ValueError as error:
        message = str(error)
        key = next((word for word in re.findall(r"\w+", message) if word in options), "name")
        return [(key, message.removeprefix(f"{key}: "), "")]
    except ModuleNotFoundError as error:
        return [("name", f"{cls.__name__} does not work: {error_text(error)}", f"install it, or {IMPORT_HINT}")]
    except (Exception, SystemExit) as error:  # a user's own code may raise anything
        fixed = cls.fixed_width(checked)
        hint = f"it works at a width of {fixed} only: set model.d_ff={fixed}, or take `width` in __init__"
        return [("name", f"{cls.__name__} does not work: {error_text(error)}", hint if fixed else "")]
    return []


def _smoke_test(cls: type[Activation], options: Mapping[str, Any], width: int) -> None:
    """Builds the activation and runs it on two rows, forward and backward. Raises whatever is wrong with it."""
    import torch

    if not hasattr(cls, "compute"):
        raise ValueError(f"{cls.__name__} has no compute(self, x)")
    x = torch.linspace(-1, 1, 2 * width).view(2, width).requires_grad_()
    inputs = [x] * (1 + cls.gated)  # cloned for each call: in a model they are not leaves
    activation, changed = construct_as_written(cls, options, width)
    if DEVICE in changed:  # torch cannot undo that where models are built on the meta device
        raise ValueError(f"{cls.__name__}'s constructor sets the default device: leave that to hardware.device")
    widen(activation.eval())
    state, _alive = _state_of(activation), list(activation.parameters())  # so that no new parameter gets an old id
    shape = activation.compute(*map(torch.clone, inputs)).shape
    y = activation(*map(torch.clone, inputs))
    for kind, before, after in (("shape", tuple(x.shape), tuple(shape)), ("dtype", x.dtype, y.dtype)):
        if before != after:
            raise ValueError(f"{cls.__name__} turns {kind} {before} into {after}; shape and dtype must not change")
    if _is_plain(cls) and mixes_tokens(lambda: activation, width):
        raise ValueError(f"{cls.__name__} {MIXES_TOKENS}")
    if y.requires_grad:
        y.sum().backward()
        # A second step fails if the constructor has computed with a parameter.
        activation.train()(*map(torch.clone, inputs)).sum().backward()
    if late := sorted({key for key, _ in _state_of(activation).items() ^ state.items()}):
        raise ValueError(f"{cls.__name__} makes {late[0]} when it is called, {TOO_LATE}")


def _state_of(activation: Activation) -> dict[str, Any]:
    """What the optimiser and a checkpoint rely on: the shape of each tensor, and each parameter's identity."""
    from torch import Tensor
    from torch.nn.parameter import is_lazy

    state: dict[str, Any] = {}
    for key, tensor in activation.state_dict(keep_vars=True).items():
        if isinstance(tensor, Tensor) and not is_lazy(tensor):
            state[key] = tensor.shape
    for key, parameter in activation.named_parameters():
        state[key] = state.get(key), id(parameter)
    return state


def mixes_tokens(build: Callable[[], Activation], width: int) -> bool:
    """Whether the output for the first of two rows changes with the second."""
    import torch

    x, outputs = torch.linspace(-1, 1, 2 * width).view(2, width), []
    for scale in (1, -3):
        activation = build()  # in training mode, a call may change its state
        with seeded():
            rows = x * x.new_tensor([[1], [scale]])
            outputs.append(activation(*[rows] * (1 + activation.gated))[0])
    return not outputs[0].allclose(outputs[1], atol=1e-6, equal_nan=True)


def changes_buffers(activation: Activation, width: int) -> bool:
    """Whether a call in training changes the activation's state, as it does a batch norm's running statistics."""
    import torch

    before = [buffer.clone() for buffer in activation.buffers()]
    with seeded():
        activation(*example_inputs(activation, width))
    return not all(map(torch.equal, before, activation.buffers()))


def changed_settings(activation: Activation, width: int) -> set[str]:
    """The names of torch's settings that a call of the activation changes. In training, nothing would restore them."""
    with isolated() as changed:
        activation(*example_inputs(activation, width))
    return changed


def has_unregistered_parameters(activation: Activation, width: int) -> bool:
    """Whether the output depends on a learnable tensor that is not among the parameters. Freezes the activation."""
    inputs = example_inputs(activation, width)
    return bool(activation.requires_grad_(False).eval()(*inputs).requires_grad)


def suitable_width(cls: type[Activation], options: Mapping[str, Any], near: int) -> int:
    """A width at which the activation works: preferably `near`, rounded up to a multiple of its groups."""
    shared = groups(options)
    near = -(-near // shared) * shared
    return cls.working_width(options, near) if _is_plain(cls) else cls.fixed_width(options) or near


def expand(name: str, options: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Calls the activation's `expand` on the options. Raises BadInput."""
    try:
        return get(name).expand(options)
    except ValueError as error:
        raise BadInput(Problem(str(error), key=name)) from None


def expand_single(name: str, options: Mapping[str, Any]) -> dict[str, Any]:
    """The expanded options. Raises BadInput if they expand to one set per slot."""
    first, *others = expand(name, options)
    if others:
        raise BadInput(Problem(f"these options are for {1 + len(others)} slots, one set each", key=name))
    return first


def canonical(name: str, options: Mapping[str, Any]) -> dict[str, Any]:
    """The options that differ from the activation's defaults. Raises BadInput as `get` does."""
    cls = get(name)
    try:
        checked = validate_options(cls, options)
    except BadInput:
        return dict(options)
    fields = options_model(cls).model_fields
    return {key: value for key, value in checked.items() if value != fields[key].default}


def has_coefficients(name: str, options: Mapping[str, Any]) -> bool:
    """Whether the activation has anything to learn. Raises BadInput as `create` does."""
    return next(example(name, options, 4).parameters(), None) is not None


def example(name: str, options: Mapping[str, Any], near: int) -> Activation:
    """The activation with these options, for a width near `near` that suits them. Raises BadInput as `create` does."""
    return _create(name, options, suitable_width(get(name), options, near))


def inner_activation(
    name: str, options: Mapping[str, Any] | None = None, width: int | None = None, key: str = "inner"
) -> Activation:
    """Builds the single-input activation that another one's option `key` names. Raises ValueError."""
    refuse_import_path(name, key)
    try:
        inner = _create(name, options or {}, width)
    except BadInput as error:
        raise ValueError(f"{key}: {error}") from None
    if not is_built_in(name):
        raise ValueError(
            f"{key}: '{name}' does not ship with actbench, and a run keeps only the outer activation's code: "
            "write the whole function as one activation of your own"
        )
    if inner.gated:
        raise ValueError(f"{key}: '{name}' is gated; it must be a function of one input")
    return inner


def refuse_import_path(name: str, key: str) -> None:
    """Raises ValueError if the option `key` is an import path: the options may come from a run that is not trusted."""
    if is_import_path(name):
        raise ValueError(f"{key}: an option cannot name an activation by its import path, as '{name}' does")


def groups(options: Mapping[str, Any]) -> int:
    """The number that must divide the width for the channels to split into the groups that `sharing` asks for."""
    inner = options.get("inner_options")
    shared = (options.get("sharing"), inner.get("sharing") if isinstance(inner, Mapping) else None)
    return math.lcm(*(number for number in map(whole_number, shared) if isinstance(number, int) and number > 0))


def curve(module: Activation, x: Tensor, inputs: Tensor) -> Tensor:
    """`module.curve`, which a user may have written, at the module's scale. Raises BadInput when it does not work."""
    k, c = module.matched_scale
    try:
        return c * module.curve(k * x, k * inputs)
    except Exception as error:
        hint = "curve(self, x, inputs) must turn any (N,) into (N,)"
        raise BadInput(Problem(f"{type(module).__name__} cannot be drawn: {error}", hint=hint)) from None
