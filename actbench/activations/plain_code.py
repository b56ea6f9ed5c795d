"""Generates plain PyTorch source code for a built-in activation, with its learned coefficients as constants.

Each class that supports this returns its expression from `plain_formula`. tests/analysis/test_formula.py checks the
expression against `compute`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

import torch
from torch import Tensor

from actbench.activations import functions

if TYPE_CHECKING:
    from actbench.activations.base import Activation

DIGITS = 6  # significant digits of each constant


class NotWritten(Exception):
    """The activation cannot be written as a formula with a few constants. The message says why."""


class Code:
    """Collects, in `lines`, the assignments that must precede a generated expression."""

    def __init__(self) -> None:
        self.lines: list[str] = []

    def call(self, activation: Activation, x: str) -> str:
        """Returns the source code that applies the activation to the variable `x`. Raises NotWritten."""
        if not type(activation).__module__.startswith(functions.__name__):
            raise NotWritten(f"{activation.name or type(activation).__name__} is not built in")
        return activation.plain_formula(x, self)

    def variable(self, expression: str, name: str = "u") -> str:
        """Assigns the expression to a variable, so that it is computed only once. Returns the variable's name."""
        if expression.isidentifier():
            return expression
        n_taken = sum(line.startswith(name) for line in self.lines)
        variable = f"{name}{n_taken + 1}" if n_taken else name
        self.lines.append(f"{variable} = {expression}")
        return variable


@torch.no_grad()
def body_of(module: Activation) -> list[str]:
    """Returns the body of a function of `x`, or of `x` and `value` for a gated activation. Raises NotWritten."""
    if any(getattr(part, "sets", None) for part in module.modules()):
        raise NotWritten("the coefficients differ by channel")
    k, c = module.matched_scale
    code = Code()
    if k != 1:
        code.lines.append(f"x = {number(k)} * x")
    result = code.call(module, "x")
    if c != 1:
        result = f"{number(c)} * ({result})"
    if module.gated:
        result = f"({result}) * value"
    return [line.replace("+ -", "- ").replace("- -", "+ ") for line in [*code.lines, f"return {result}"]]


def powers(x: str, order: int) -> list[str]:
    return [x, *(f"{x}**{power}" for power in range(2, order + 1))]


def polynomial(coefficients: Iterable[Tensor | float], x: str) -> str:
    """Returns the source code of c_0 + x * (c_1 + x * (c_2 + ...))."""
    first, *others = coefficients
    if len(others) > 1:
        return f"{number(first)} + {x} * ({polynomial(others, x)})"
    return f"{number(first)} + {number(others[0]) if others else 0} * {x}"


def weighted_sum(coefficients: Sequence[Tensor | float], terms: Sequence[str]) -> str:
    """Returns the source code of c_0 + c_1 * term_1 + c_2 * term_2 + ..., omitting c_0 if it is zero."""
    constant, *weights = coefficients
    products = [f"{number(weight)} * {term}" for weight, term in zip(weights, terms, strict=True)]
    return " + ".join([number(constant), *products] if constant else products)


def number(value: Tensor | float) -> str:
    return f"{float(value):.{DIGITS}g}"
