"""Finds the option that an error or warning about a block should suggest. Each candidate is tested first.

A *setting* is a constructor argument of the block, or a field of its config argument, such as "config.ratio".
"""

import inspect
import itertools
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

from actbench.activations.arguments import RESIZE, BlockContext
from actbench.activations.base import Activation
from actbench.activations.custom.blocks.arguments import (
    D_FF,
    D_MODEL,
    MissingField,
    block_parameters,
    fields_of,
    has_setting,
    is_config,
    missing_arguments,
    missing_fields,
    open_fields,
    without_settings,
)
from actbench.activations.custom.blocks.behaviour import biased_layers, dropout_rates, has_residual, is_frozen
from actbench.activations.custom.blocks.blueprint import BlockFactory, observing
from actbench.activations.custom.blocks.sizing import INNER_WIDTH, WIDTH, size_settings, size_values, sized_arguments
from actbench.activations.custom.faults import matrix_parameters, perturbed
from actbench.activations.validation import validate_options

SIZES = (D_MODEL, [D_MODEL, D_FF, D_MODEL])  # a KAN takes a list of widths
EXAMPLES = (0.0, 2, "gelu", *SIZES, None, False)  # for a probability, a count, a function, sizes, anything else
MAX_ATTEMPTS = 400


def to_type(before: Mapping[str, Any], after: Mapping[str, Any]) -> str:
    """Returns a hint that lists the changed options, in a syntax that is valid both for `try` and in YAML."""
    changes = [f"{name}={value!r}" for name, value in after.items() if name not in before or before[name] != value]
    return "in the recipe, or in try's NAME(...), give " + ", ".join(changes).replace("'", '"')


def working_options(cls: type[Activation], options: Mapping[str, Any]) -> Mapping[str, Any] | None:
    """Adds the options that the block needs in order to run; None if no working values are found.

    Apart from the model's sizes, the added values are only examples.
    """
    factory = BlockFactory(cls, options, WIDTH, BlockContext(INNER_WIDTH))
    with observing():
        attempts = itertools.chain.from_iterable(map(_completions, _starting_points(factory)))
        for attempt in itertools.islice(attempts, MAX_ATTEMPTS):
            if attempt is not None:
                return _with_open_size(attempt, options).options
    return None


def _with_open_size(completed: BlockFactory, options: Mapping[str, Any]) -> BlockFactory:
    """Drops example values that fix the block's size, if possible: they would prevent matching its parameter count."""
    sizes = size_settings(completed.cls, completed.options, "option")
    examples = [setting for setting in sizes if not has_setting(options, setting)]
    opened = replace(completed, options=without_settings(completed.options, examples))
    with suppress(Exception):
        if _works(opened):
            completed = opened
    if size_values(completed.cls, {**completed.options, RESIZE: True}, completed.width, completed.model):
        return completed
    return _with_inner_width(completed) or completed


def _starting_points(factory: BlockFactory) -> Iterator[BlockFactory]:
    yield factory
    settings = [parameter.name for parameter in block_parameters(factory.cls) if not is_config(parameter)]
    settings += open_fields(factory.cls)
    with suppress(Exception):  # the config fields in use are known only if the constructor succeeds
        settings = list(factory.settings())
    for setting, value in itertools.product(settings, SIZES):
        yield factory.changed(setting, value)


def _completions(factory: BlockFactory) -> Iterator[BlockFactory | None]:
    """Tries values for all missing arguments. Yields a factory for each attempt that works, else None."""
    try:
        given = sized_arguments(factory.cls, factory.options, factory.width, factory.model)
        missing = missing_arguments(factory.cls, given)
        if not missing:
            yield factory if _works(factory) else None
    except MissingField as error:
        missing = missing_fields(factory.cls, factory.options, error)
    except Exception:  # user code may raise anything
        missing = []
        yield None
    if missing:
        for value in (*_values_in_file(factory.cls, missing[0]), *_examples(factory.cls, missing[0])):
            for attempt in _completions(factory.changed(missing[0], value)):
                adds_dropout = attempt is not None and value in list(dropout_rates(attempt.build()))
                yield None if adds_dropout else attempt


def _examples(cls: type, setting: str) -> list[Any]:
    is_whole = any(each.name == setting and each.annotation in (int, "int") for each in block_parameters(cls))
    return [value for value in EXAMPLES if not (is_whole and isinstance(value, float))]


def _values_in_file(cls: type, setting: str) -> list[Any]:
    """Looks up a config field in the configs of the block's file, such as LlamaConfig. Returns [first value] or []."""
    _, _, key = setting.partition(".")
    for config in list(vars(sys.modules[cls.__module__]).values()):
        if key and (type(config) is dict or inspect.isclass(config)):
            value = fields_of(config).get(key)
            if isinstance(value, str | int | float):
                return [value]
    return []


def _works(factory: BlockFactory) -> bool:
    """Whether the block has weight matrices and an input-dependent output of width D. May raise any exception."""
    validate_options(factory.cls, factory.options)
    block = perturbed(factory.build()).eval()
    x = factory.tokens(4)
    y = block.compute(x)
    return bool(matrix_parameters(block) and y.shape == x.shape and y.std(0).max() > 0)


def _shapes(factory: BlockFactory) -> dict[str, tuple[int, ...]]:
    return {name: tuple(parameter.shape) for name, parameter in factory.build().named_parameters()}


def _with_inner_width(factory: BlockFactory) -> BlockFactory | None:
    """Returns a factory that sets the block's inner width to F; None if it already uses F, or no setting does that."""
    shapes = _shapes(factory)
    settings = factory.settings()
    if INNER_WIDTH in settings.values() or any(INNER_WIDTH in shape for shape in shapes.values()):
        return None
    for setting, value in settings.items():
        if value is None or type(value) is int:
            attempt = factory.changed(setting, D_FF)
            with suppress(Exception):
                new_shapes = _shapes(attempt)
                has_it = any(shape[-2:] == (WIDTH, INNER_WIDTH) for shape in new_shapes.values())
                if has_it and new_shapes.keys() == shapes.keys() and _works(attempt):
                    return attempt
    return None


def option_for_inner_width(factory: BlockFactory) -> str:
    """Returns a hint that names the option which passes F to the block; "" if there is none.

    A block that has several widths is not resized automatically, and needs this option.
    """
    with observing(), suppress(Exception):  # the block may support only one width
        if small := _with_inner_width(replace(factory, width=WIDTH, model=BlockContext(INNER_WIDTH))):
            return to_type(factory.options, small.options)
    return ""


def option_against(factory: BlockFactory, has_fault: Callable[[BlockFactory], bool]) -> str:
    """Returns a hint that removes the fault by flipping one flag or setting one float to 0; "" if there is none."""
    with observing():
        for setting, value in factory.settings().items():
            if isinstance(value, bool | float):
                attempt = factory.changed(setting, not value if isinstance(value, bool) else 0.0)
                with suppress(Exception):
                    if _works(attempt) and not has_fault(attempt):
                        return to_type(factory.options, attempt.options)
    return ""


def option_against_biases(factory: BlockFactory) -> str:
    """Returns a hint that names the flags which remove all biases but keep the weight shapes; "" if none do."""
    current = factory
    with observing():
        for setting, value in factory.settings().items():
            if isinstance(value, bool):
                attempt = current.changed(setting, not value)
                with suppress(Exception):
                    has_fewer = biased_layers(attempt) < biased_layers(current)
                    if has_fewer and _matrix_shapes(attempt) == _matrix_shapes(current) and _works(attempt):
                        current = attempt
        return "" if biased_layers(current) else to_type(factory.options, current.options)


def _matrix_shapes(factory: BlockFactory) -> list[tuple[int, ...]]:
    return [tuple(matrix.shape) for matrix in matrix_parameters(factory.build()).values()]


def why_not_comparable(factory: BlockFactory) -> str:
    """Returns why a comparison with this block would be meaningless, and how to fix it; "" if the block is fine."""
    if is_frozen(factory):
        return "cannot be trained, because all its parameters are frozen (build them with requires_grad=True)"
    if has_residual(factory):
        hint = option_against(factory, has_residual) or "remove the sum, and any norm around it, from its forward"
        return f"adds its input to its output, and so does the model: the residual path would count twice ({hint})"
    return ""
