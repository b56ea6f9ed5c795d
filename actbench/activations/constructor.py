"""Builds an activation from its class and validated options. To build one from its name, see options.py.

An `Activation` declares whether it is gated and which widths it supports. For a plain module or function, actbench
finds this out by calling it, so the answer may depend on the options.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, cast

from actbench.activations.arguments import BlockContext, groups, is_block, is_wrapped_module, with_width
from actbench.activations.context import seeded, widen
from actbench.activations.custom.construction import construct_custom

if TYPE_CHECKING:
    from actbench.activations.base import Activation
    from actbench.activations.custom.adapter import Plain


def is_custom(cls: type[Activation]) -> bool:
    """Whether the class is third-party code, which needs the safeguards in custom/. Built-in classes do not."""
    return is_wrapped_module(cls) or not cls.__module__.startswith("actbench.")


def construct(cls: type[Activation], options: Mapping[str, Any], width: int | None, seed: int = 0) -> Activation:
    """Builds the activation, passing the width if it takes one. Raises ValueError if a required width is unknown.

    Random numbers in the constructor are drawn from `seed`, and leave the process's generators untouched.
    """
    if is_custom(cls):
        return construct_custom(cls, options, width, BlockContext(seed=seed))
    with seeded(seed):
        activation = cls(**with_width(cls, options, width))
    widen(activation)
    if activation.block_width is None:
        activation.block_width = width
    return activation


def is_gated(cls: type[Activation], options: Mapping[str, Any]) -> bool:
    """Whether the activation takes two inputs, a gate and a value."""
    if is_block(options):
        return False
    if is_wrapped_module(cls):
        return cast("type[Plain]", cls).is_gated_with(options)
    return cls.gated


def suitable_width(cls: type[Activation], options: Mapping[str, Any], near: int) -> int:
    """Returns a width at which the activation works: preferably `near`, rounded up to a multiple of its group count."""
    n_groups = groups(options)
    preferred = math.ceil(near / n_groups) * n_groups
    if is_wrapped_module(cls):
        return cast("type[Plain]", cls).working_width(options, preferred)
    return cls.fixed_width(options) or preferred
