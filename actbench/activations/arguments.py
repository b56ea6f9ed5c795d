"""The arguments that actbench passes to an activation's constructor besides its options: width F and layer index.

This module also names the options that actbench reads itself and does not pass to the constructor.
"""

import inspect
import math
from annotationlib import Format
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

WIDTH = "width"  # a constructor argument of this name is not an option: it receives F
WIDTH_ALIASES = {  # arguments with these names also receive F, unless they have a default
    "c1", "channels", "d_ff", "d_mlp", "d_model", "dim", "features", "hidden_dim", "hidden_size", "in_channels",
    "in_features", "intermediate_size", "n_channels", "normalized_shape", "num_channels", "num_features", "size",
}  # fmt: skip
LAYER_INDICES = {"block_id", "block_idx", "block_index", "layer_i", "layer_id", "layer_idx", "layer_index"}
PER_LAYER = "per_layer"  # as the value of a layer-index option: each layer receives its own index
BLOCK = "replaces_block"  # not "block", which a user's activation may have as an option
BLOCK_HINT = f"if it is a whole feed-forward block, give --block to try, or set model.activation.{BLOCK}=true"
ONLY_THE_GATE = "keep only the lines between its linear layers, as def f(gate, up)"
RESIZE = "resize_block"  # whether to override a block's default sizes; if it is absent, nn/width.py decides
AS_RELEASED = "read_as_in_0_2"  # set when loading a stored run that the current rules would build differently


class BlockContext(NamedTuple):
    """The model's settings, besides D, that a user's block can receive. The defaults are for checks without a model."""

    inner_width: int | None = None  # None: 4 D
    n_layers: int = 1
    bias: bool = False
    seed: int = 0  # seeds the random numbers that the constructor draws


def is_block(options: Mapping[str, Any]) -> bool:
    """Whether the options say that the module replaces the whole feed-forward block."""
    return options.get(BLOCK) is True


def is_wrapped_module(cls: type) -> bool:
    """Whether the class wraps a plain nn.Module or function, which was not written for actbench."""
    return getattr(cls, "_wraps_plain_code", False)


def for_constructor(options: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the options that are passed to the constructor, without those that actbench reads itself."""
    return {key: value for key, value in in_layer(options, 0).items() if key not in (BLOCK, RESIZE, AS_RELEASED)}


def with_width(cls: type, options: Mapping[str, Any], width: int | None) -> dict[str, Any]:
    """Returns the constructor's arguments: the options, and the width for each argument that takes it."""
    arguments = for_constructor(options)
    for parameter in parameters_of(cls):
        if arguments.get(parameter.name) is None and takes_width(cls, parameter):
            if width is None and parameter.default is parameter.empty:
                raise ValueError(f"{parameter.name}: the activation needs to know the width")
            arguments[parameter.name] = width
    return arguments


def takes_width(cls: type, parameter: inspect.Parameter) -> bool:
    """Whether this constructor argument receives the width F.

    A default is usually kept, because `width=2` in published code may mean something else, such as the width of a bump.
    """
    if parameter.name == WIDTH and not isinstance(parameter.default, float):
        return parameter.default in (None, parameter.empty) or not is_wrapped_module(cls)
    return parameter.name in WIDTH_ALIASES and parameter.default is parameter.empty


def open_indices(cls: type, options: Mapping[str, Any]) -> list[inspect.Parameter]:
    return [parameter for parameter in parameters_of(cls) if parameter.name in LAYER_INDICES - options.keys()]


def with_required_layer_index(cls: type, options: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the options, with PER_LAYER added for each unset layer-index argument that has no default."""
    required = [index.name for index in open_indices(cls, options) if index.default is index.empty]
    return {**options, **dict.fromkeys(required, PER_LAYER)}


def per_layer(options: Mapping[str, Any]) -> list[str]:
    """Returns the keys of the options that receive each layer's own index."""
    return [key for key, value in options.items() if key in LAYER_INDICES and value == PER_LAYER]


def in_layer(options: Mapping[str, Any], index: int) -> dict[str, Any]:
    """Returns the options with PER_LAYER replaced by `index`. Outside a model, callers use index 0."""
    return {**options, **dict.fromkeys(per_layer(options), index)}


def groups(options: Mapping[str, Any]) -> int:
    """Returns the number that the width must be a multiple of, so that the `sharing` groups have equal sizes."""
    sharings = [options.get("sharing")]
    inner_options = options.get("inner_options")
    if isinstance(inner_options, Mapping):
        sharings.append(inner_options.get("sharing"))
    counts = [count for count in map(whole_number, sharings) if isinstance(count, int) and count > 0]
    return math.lcm(*counts)


def whole_number(value: Any) -> Any:
    """Converts a whole float to an integer: YAML reads 1e9 as a float, which is exact up to 2^53."""
    if isinstance(value, float) and value.is_integer() and abs(value) <= 2**53:
        return int(value)
    return value


def parameters_of(function: Callable[..., Any]) -> list[inspect.Parameter]:
    """Returns the parameters of a class or function, without *args and **kwargs. Empty if it has no signature."""
    try:  # an annotation may use a name that is imported only for type checkers
        parameters = inspect.signature(function, annotation_format=Format.FORWARDREF).parameters.values()
    except ValueError:
        return []
    variadic = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)
    return [parameter for parameter in parameters if parameter.kind not in variadic]
