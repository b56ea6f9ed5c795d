"""Finds the option that a message about a block tells the user to type. Each is tried before it is suggested."""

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
from actbench.activations.custom.blocks.behaviour import adds_input, biased_layers, dropout_rates, is_frozen
from actbench.activations.custom.blocks.blueprint import BlockFactory, observing
from actbench.activations.custom.blocks.sizing import INNER_WIDTH, WIDTH, size_settings, size_values, sized_arguments
from actbench.activations.custom.faults import matrix_parameters, perturbed
from actbench.activations.validation import validate_options

SIZES = (D_MODEL, [D_MODEL, D_FF, D_MODEL])  # a KAN takes a list of widths
EXAMPLES = (0.0, 2, "gelu", *SIZES, None, False)  # for a rate, a count, a function, sizes, and the rest
MAX_ATTEMPTS = 400


def to_type(before: Mapping[str, Any], after: Mapping[str, Any]) -> str:
    """Names the options that have changed, in a form that both `try` and YAML read."""
    changes = [f"{name}={value!r}" for name, value in after.items() if name not in before or before[name] != value]
    return "in the recipe, or in try's NAME(...), give " + ", ".join(changes).replace("'", '"')


def working_options(cls: type[Activation], options: Mapping[str, Any]) -> Mapping[str, Any] | None:
    """The options, completed so that the block runs; None if none are found. Values other than sizes are examples."""
    blueprint = BlockFactory(cls, options, WIDTH, BlockContext(INNER_WIDTH))
    with observing():
        attempts = itertools.chain.from_iterable(map(_completions, _starts(blueprint)))
        for attempt in itertools.islice(attempts, MAX_ATTEMPTS):
            if attempt is not None:
                return _with_open_size(attempt, options).options
    return None


def _with_open_size(completed: BlockFactory, options: Mapping[str, Any]) -> BlockFactory:
    """The call without example values for its size, which would keep it from being matched."""
    sizes = size_settings(completed.cls, completed.options, "option")
    examples = [setting for setting in sizes if not has_setting(options, setting)]
    opened = replace(completed, options=without_settings(completed.options, examples))
    with suppress(Exception):
        if _works(opened):
            completed = opened
    if size_values(completed.cls, {**completed.options, RESIZE: True}, completed.width, completed.model):
        return completed
    return _with_inner_width(completed) or completed


def _starts(blueprint: BlockFactory) -> Iterator[BlockFactory]:
    """Yields the call as it is, and then with the model's sizes in one setting after another."""
    yield blueprint
    settings = [parameter.name for parameter in block_parameters(blueprint.cls) if not is_config(parameter)]
    settings += open_fields(blueprint.cls)
    with suppress(Exception):  # which fields of a config it reads is known only if the constructor works
        settings = list(blueprint.settings())
    for setting, value in itertools.product(settings, SIZES):
        yield blueprint.changed(setting, value)


def _completions(blueprint: BlockFactory) -> Iterator[BlockFactory | None]:
    """Tries values for all that the call lacks. Yields each attempt that works, and None for each other."""
    try:
        given = sized_arguments(blueprint.cls, blueprint.options, blueprint.width, blueprint.model)
        missing = missing_arguments(blueprint.cls, given)
        if not missing:
            yield blueprint if _works(blueprint) else None
    except MissingField as error:
        missing = missing_fields(blueprint.cls, blueprint.options, error)
    except Exception:  # a user's own code may raise anything
        missing = []
        yield None
    if missing:
        for value in (*_values_in_file(blueprint.cls, missing[0]), *_examples(blueprint.cls, missing[0])):
            for attempt in _completions(blueprint.changed(missing[0], value)):
                adds_dropout = attempt is not None and value in list(dropout_rates(attempt.build()))
                yield None if adds_dropout else attempt


def _examples(cls: type, setting: str) -> list[Any]:
    """The EXAMPLES, but no rate for an argument that is annotated as a whole number."""
    is_whole = any(each.name == setting and each.annotation in (int, "int") for each in block_parameters(cls))
    return [value for value in EXAMPLES if not (is_whole and isinstance(value, float))]


def _values_in_file(cls: type, setting: str) -> list[Any]:
    """The first value that a config beside the block has for this field, as LlamaConfig has for LlamaMLP."""
    _, _, key = setting.partition(".")
    for config in list(vars(sys.modules[cls.__module__]).values()):
        if key and (type(config) is dict or inspect.isclass(config)):
            value = fields_of(config).get(key)
            if isinstance(value, str | int | float):
                return [value]
    return []


def _works(blueprint: BlockFactory) -> bool:
    """Whether the block has matrices, and an output of width D that depends on its input. May raise anything."""
    validate_options(blueprint.cls, blueprint.options)
    block = perturbed(blueprint.build()).eval()
    x = blueprint.tokens(4)
    y = block.compute(x)
    return bool(matrix_parameters(block) and y.shape == x.shape and y.std(0).max() > 0)


def _shapes(blueprint: BlockFactory) -> dict[str, tuple[int, ...]]:
    return {name: tuple(parameter.shape) for name, parameter in blueprint.build().named_parameters()}


def _with_inner_width(blueprint: BlockFactory) -> BlockFactory | None:
    """The call with F in the setting that gives the matrices that width. None if it has F, or has no such setting."""
    shapes = _shapes(blueprint)
    settings = blueprint.settings()
    if INNER_WIDTH in settings.values() or any(INNER_WIDTH in shape for shape in shapes.values()):
        return None
    for setting, value in settings.items():
        if value is None or type(value) is int:
            attempt = blueprint.changed(setting, D_FF)
            with suppress(Exception):
                new_shapes = _shapes(attempt)
                has_it = any(shape[-2:] == (WIDTH, INNER_WIDTH) for shape in new_shapes.values())
                if has_it and new_shapes.keys() == shapes.keys() and _works(attempt):
                    return attempt
    return None


def option_for_inner_width(blueprint: BlockFactory) -> str:
    """The option that passes F to a block which has other widths too, and so is not sized unasked; "" if none does."""
    with observing(), suppress(Exception):  # it may work at one width only
        if small := _with_inner_width(replace(blueprint, width=WIDTH, model=BlockContext(INNER_WIDTH))):
            return to_type(blueprint.options, small.options)
    return ""


def option_against(blueprint: BlockFactory, has_fault: Callable[[BlockFactory], bool]) -> str:
    """The option that ends the fault, by flipping a switch or by setting a number to zero; "" if there is none."""
    with observing():
        for setting, value in blueprint.settings().items():
            if isinstance(value, bool | float):
                attempt = blueprint.changed(setting, not value if isinstance(value, bool) else 0.0)
                with suppress(Exception):
                    if _works(attempt) and not has_fault(attempt):
                        return to_type(blueprint.options, attempt.options)
    return ""


def option_against_biases(blueprint: BlockFactory) -> str:
    """The switches that remove all biases and leave the matrices as they are; "" if there are none."""
    current = blueprint
    with observing():
        for setting, value in blueprint.settings().items():
            if isinstance(value, bool):
                attempt = current.changed(setting, not value)
                with suppress(Exception):
                    has_fewer = biased_layers(attempt) < biased_layers(current)
                    if has_fewer and _matrix_shapes(attempt) == _matrix_shapes(current) and _works(attempt):
                        current = attempt
        return "" if biased_layers(current) else to_type(blueprint.options, current.options)


def _matrix_shapes(blueprint: BlockFactory) -> list[tuple[int, ...]]:
    return [tuple(table.shape) for table in matrix_parameters(blueprint.build()).values()]


def why_not_comparable(blueprint: BlockFactory) -> str:
    """Says what would make any verdict on the block meaningless, and how to mend it; "" if nothing would."""
    if is_frozen(blueprint):
        return "learns nothing, because all its parameters are frozen (build them with requires_grad=True)"
    if adds_input(blueprint):
        hint = option_against(blueprint, adds_input) or "take the sum, and any norm around it, out of its forward"
        return f"adds its input to its output, and so does the model: the residual path would count twice ({hint})"
    return ""
