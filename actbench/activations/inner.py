"""Helpers for activations that wrap another activation."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from actbench.activations.base import Activation
from actbench.activations.options import create
from actbench.activations.registry import is_built_in
from actbench.errors import BadInput


def inner_activation(
    name: str, options: Mapping[str, Any] | None = None, width: int | None = None, key: str = "inner"
) -> Activation:
    """Builds the single-input activation named by the option `key`, for inputs (..., width). Raises ValueError."""
    try:
        inner = create(name, width=width, **(options or {}))
    except BadInput as error:
        raise ValueError(f"{key}: {error}") from None
    if not is_built_in(name):
        raise ValueError(
            f"{key}: '{name}' does not ship with actbench, and a run keeps the code of a slot's activation alone: "
            "write the whole function as one activation of your own"
        )
    if inner.gated:
        raise ValueError(f"{key}: '{name}' is gated; it must be a function of one input")
    return inner


def adopt(outer: Activation, inner: Activation) -> None:
    """Makes `inner` a submodule of `outer`, which inherits its parameters' symbols and `whole_row`."""
    outer.inner = inner
    outer.whole_row = inner.whole_row  # type: ignore[misc]  # here it depends on an option
    symbols = {f"inner.{parameter}": symbol for parameter, symbol in inner.symbols.items()}
    outer.symbols = {**outer.symbols, **symbols}  # type: ignore[misc]
