"""Builds an activation module from a recipe's name and options, or reports which key is wrong.

A recipe says `activation: {name: raf, degrees: [3, 2]}`, and `create("raf", degrees=[3, 2])` builds that RAF.

A mistake, such as `degree: [3, 2]`, must be found before training starts, and be reported with its line. The options
are the arguments of the class's constructor, so `option_problems` checks them by building the activation, and by
running it if it is user-defined. If the constructor raises, each option is left out in turn to find the faulty one.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from actbench.activations.arguments import (
    BLOCK,
    BLOCK_HINT,
    LAYER_INDICES,
    PER_LAYER,
    is_block,
    parameters_of,
    per_layer,
    with_required_layer_index,
)
from actbench.activations.constructor import construct, is_custom, suitable_width
from actbench.activations.context import on_cpu
from actbench.activations.custom.blocks.arguments import MissingField, is_config
from actbench.activations.custom.faults import smoke_test
from actbench.activations.custom.isolation import isolated
from actbench.activations.custom.loading import IMPORT_HINT, error_text
from actbench.activations.notation import name_and_options, outer_name_and_options
from actbench.activations.registry import get, is_built_in, is_import_path
from actbench.activations.validation import options_model, validate_options
from actbench.errors import BadInput, Problem

if TYPE_CHECKING:
    from torch import Tensor

    from actbench.activations.base import Activation, Scale

SMALL_WIDTH = 4  # the width at which an activation is checked if the model's width is unknown

_PASSED: set[tuple[type[Activation], str, int]] = set()  # (class, options, width)


def create(
    name: str, *, width: int | None = None, matched_scale: Mapping[str, float] | None = None, **options: Any
) -> Activation:
    """Creates an activation module. `width` is the size of the inputs' last dimension, if it is known.

    Options may also follow the name, as in "raf(degrees=[3, 2])". With a `matched_scale` of {"input": k, "output": c},
    the module computes c f(k x).

    Raises BadInput for an unknown name, an unknown option, a wrong value, or a width that does not suit the options.
    """
    activation = create_with(*name_and_options(name, options), width)
    if matched_scale is not None:
        activation.matched_scale = scale_from(matched_scale)
    return activation


def scale_from(constants: Any) -> Scale:
    """Converts a user's {"input": k, "output": c} to a Scale. Raises BadInput for anything else."""
    from actbench.activations.base import Scale

    with suppress(TypeError):
        scale = Scale(**constants)
        if all(0 < constant < math.inf for constant in scale):
            return scale
    hint = 'for c f(k x), give {"input": k, "output": c}, both positive'
    raise BadInput(Problem(f"{constants!r} is not a scale", key="matched_scale", hint=hint))


def create_with(name: str, options: Mapping[str, Any], width: int | None, seed: int = 0) -> Activation:
    """Like `create`, but takes the name and the options separately, as a run or a checkpoint stores them.

    The options are a mapping, so their keys cannot clash with the arguments of `create`. `seed` determines a
    random initialisation.
    """
    import torch

    cls = get(name)  # called first, because it rejects a name with parentheses
    options = expand_single(name, options)
    device = torch.get_default_device()
    with on_cpu():  # the constructor may read tensor values, even if the model is on the meta device
        problems = []
        for key, message, hint in option_problems(name, options, width):
            full_key = name if key == "name" else f"{name}.{key}"
            problems.append(Problem(message, key=full_key, hint=hint))
        if problems:
            raise BadInput(problems)
        try:
            activation = construct(cls, validate_options(cls, options), width, seed)
        except ValueError as error:
            raise BadInput(Problem(str(error), key=name)) from None
        if any(parameter.is_meta for parameter in activation.parameters()):
            hint = 'create or swap it after init_empty_weights has ended, or use torch.device("meta") instead'
            raise BadInput(Problem("its coefficients are on the meta device, without values", key=name, hint=hint))
        return activation.to(device)


def option_problems(name: str, options: Mapping[str, Any], width: int | None = None) -> list[tuple[str, str, str]]:
    """Checks an activation's name and options. Returns a (key, message, hint) for each problem found."""
    try:
        name, options = outer_name_and_options(name, options)
    except BadInput as error:
        return [_key_message_and_hint(problem) for problem in error.problems]
    problems = _option_problems(name, options, width)
    lacks_option = any(problem.kind == "no option" and problem.key not in LAYER_INDICES for problem in problems)
    if problems and is_block(options):
        problems = _with_working_options(problems, name, options)
    elif lacks_option and looks_like_block(name, options):
        problems = [replace(problem, hint=BLOCK_HINT) for problem in problems]
    return [_key_message_and_hint(problem) for problem in problems]


def _with_working_options(problems: list[Problem], name: str, options: Mapping[str, Any]) -> list[Problem]:
    from actbench.activations.custom.blocks.hints import to_type

    completed = _completed_options(name, options)
    if completed is not None and completed != options:
        hint = f"these example values make it run; {to_type(options, completed)}"
    elif missing := [f"{problem.key}=..." for problem in problems if problem.kind == "no option"]:
        hint = f"write a default into its constructor, or give {', '.join(missing)}"
    else:
        return problems
    return [*problems[:-1], replace(problems[-1], hint=hint)]


def _completed_options(name: str, options: Mapping[str, Any]) -> Mapping[str, Any] | None:
    from actbench.activations.custom.blocks.hints import working_options

    with suppress(BadInput):  # the code does not load, or is not a module
        options_model(get(name), options)
        return working_options(get(name), options)
    return None


def looks_like_block(name: str, options: Mapping[str, Any]) -> bool:
    """Whether the module works as a whole feed-forward block, and has at least two weight matrices.

    Raises BadInput if `get` does.
    """
    from actbench.activations.custom.blocks.matrices import has_linear_layers

    as_block: Mapping[str, Any] = with_required_layer_index(get(name), {**options, BLOCK: True})
    if _option_problems(name, as_block, None):
        as_block = _completed_options(name, as_block) or as_block
    if _option_problems(name, as_block, None):
        return False
    width = suitable_width(get(name), as_block, SMALL_WIDTH)
    return has_linear_layers(create_with(name, as_block, width), width)


def _option_problems(name: str, options: Mapping[str, Any], width: int | None) -> list[Problem]:
    try:
        cls = get(name)
        _try_out(cls, options, width)
    except BadInput as error:
        return error.problems
    except ValueError as error:
        key = _faulty_option(cls, options, width)
        return [Problem(str(error).removeprefix(f"{key}: "), key=key)]
    except MissingField as error:
        config = next(parameter.name for parameter in parameters_of(cls) if is_config(parameter))
        hint = f'give {config}={{"{error.name}": ...}}'
        return [Problem(f"{cls.__name__} reads {config}.{error.name}, which has no value", hint=hint)]
    except ModuleNotFoundError as error:
        return [Problem(f"{cls.__name__} does not work: {error_text(error)}", hint=f"install it, or {IMPORT_HINT}")]
    except (Exception, SystemExit) as error:  # a user's own code may raise anything
        hint = ""
        if fixed := cls.fixed_width(options):
            key = "d_model" if is_block(options) else "d_ff"
            hint = f"it works at a width of {fixed} only: take `width` in __init__, or set model.{key}={fixed}"
        return [Problem(f"{cls.__name__} does not work: {error_text(error)}", hint=hint)]
    return []


def _try_out(cls: type[Activation], options: Mapping[str, Any], width: int | None) -> None:
    """Builds the activation, and runs it if it is user-defined. Any error in its code or options propagates."""
    for expanded in cls.expand(options):
        checked = validate_options(cls, expanded)
        tried_width = width or suitable_width(cls, checked, SMALL_WIDTH)
        attempt = (cls, repr(sorted(checked.items())), tried_width)
        if attempt in _PASSED:  # a study repeats this check for every run
            continue
        if is_custom(cls):
            with isolated():
                smoke_test(cls, checked, tried_width)
        else:
            construct(cls, checked, tried_width)
        _PASSED.add(attempt)


def _faulty_option(cls: type[Activation], options: Mapping[str, Any], width: int | None) -> str:
    """Returns the first option without which the activation works, or "name" if there is none."""
    for key in options:
        if key == BLOCK:
            continue
        others = {other: value for other, value in options.items() if other != key}
        with suppress(Exception):
            _try_out(cls, others, width)
            return key
    return "name"


def _key_message_and_hint(problem: Problem) -> tuple[str, str, str]:
    message = ": ".join(part for part in (problem.where, problem.message) if part)
    return problem.key or "name", message, problem.hint


def expand(name: str, options: Mapping[str, Any]) -> list[dict[str, Any]]:
    name, options = outer_name_and_options(name, options)
    try:
        return get(name).expand(options)
    except ValueError as error:
        raise BadInput(Problem(str(error), key=name)) from None


def expand_single(name: str, options: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the expanded options. Raises BadInput if they expand to one set per layer."""
    first, *others = expand(name, options)
    if others:
        raise BadInput(Problem(f"these options are for {1 + len(others)} layers, one set each", key=name))
    return first


def canonical(name: str, options: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the options that differ from the activation's defaults. Raises BadInput for an unknown name."""
    name, options = outer_name_and_options(name, options)
    cls = get(name)
    try:
        checked = validate_options(cls, options)
    except BadInput:
        return dict(options)
    checked |= dict.fromkeys(per_layer(options), PER_LAYER)
    fields = options_model(cls, options).model_fields
    return {key: value for key, value in checked.items() if value != fields[key].default}


def has_coefficients(name: str, options: Mapping[str, Any]) -> bool:
    """Whether the activation has learnable coefficients. Raises BadInput for a bad name or bad options."""
    name, options = outer_name_and_options(name, options)
    if is_block(options):  # a block's parameters count as ordinary weights
        return False
    parameters = list(example(name, options, SMALL_WIDTH).parameters())
    return len(parameters) > 0


def example(name: str, options: Mapping[str, Any], near: int) -> Activation:
    return create_with(name, options, suitable_width(get(name), options, near))


def inner_activation(
    name: str, options: Mapping[str, Any] | None = None, width: int | None = None, key: str = "inner"
) -> Activation:
    """Builds the single-input activation named by an outer activation's option `key`. Raises ValueError."""
    refuse_import_path(name, key)
    try:
        inner = create_with(name, options or {}, width)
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


def curve(module: Activation, x: Tensor, inputs: Tensor) -> Tensor:
    """Evaluates `module.curve` with the module's matched scale. Raises BadInput if a user's `curve` fails."""
    k, c = module.matched_scale
    try:
        return c * module.curve(k * x, k * inputs)
    except Exception as error:
        hint = "curve(self, x, inputs) must turn any (N,) into (N,)"
        raise BadInput(Problem(f"{type(module).__name__} cannot be plotted: {error}", hint=hint)) from None
