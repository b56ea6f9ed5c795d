"""Writes a built-in activation with its learned coefficients as plain PyTorch with constants.

tests/analysis/test_formula.py holds each of these against the activation's own `compute`.
"""

from collections.abc import Iterable, Sequence
from typing import Any

import torch
from torch import Tensor
from torch.nn import functional as F

from actbench.activations import Activation, functions
from actbench.activations.functions.fitting import C_OFFSET
from actbench.activations.functions.poly_norm import RowNorm

DIGITS = 6  # significant ones
FIXED = {  # what a learnable function may have inside, or beside it in another layer
    "relu": "F.relu({x})",
    "relu2": "F.relu({x}) ** 2",
    "silu": "F.silu({x})",
    "mish": "F.mish({x})",
    "tanh": "torch.tanh({x})",
    "sigmoid": "torch.sigmoid({x})",
}


class NotWritten(Exception):
    """The activation has no formula with a few constants. The message says why."""


@torch.no_grad()
def body_of(module: Activation) -> list[str]:
    """The statements of a function of x, or of x and `value` if it is gated. Raises NotWritten."""
    if any(getattr(part, "sets", None) for part in module.modules()):
        raise NotWritten("the coefficients differ by channel")
    k, c = module.matched_scale
    lines = [] if k == 1 else [f"x = {_number(k)} * x"]
    result = _expression(module, "x", lines)
    if c != 1:
        result = f"{_number(c)} * ({result})"
    if module.gated:
        result = f"({result}) * value"
    return [line.replace("+ -", "- ").replace("- -", "+ ") for line in [*lines, f"return {result}"]]


def _expression(f: Any, x: str, lines: list[str]) -> str:
    """The function of the variable `x`. Statements that it needs first are added to `lines`."""
    if type(f) is RowNorm:
        return _norm(f, x)
    if not type(f).__module__.startswith(functions.__name__):
        raise NotWritten(f"{f.name or type(f).__name__} is not built in")
    match f.name:
        case name if name in FIXED:
            return FIXED[name].format(x=x)
        case "gelu":
            return f"F.gelu({x})" if f.approximate == "none" else f'F.gelu({x}, approximate="tanh")'
        case "glu":
            return _expression(f.inner, x, lines)
        case "raf":
            return _rational(f, x, lines)
        case "poly_relu":
            return _horner([f.bias, *f.weight], _named(f"F.relu({x})", lines))
        case "poly_prelu":
            return _horner([f.bias, *f.weight], _named(f"F.leaky_relu({x}, {_number(f.slope)})", lines))
        case "poly_norm" | "poly_norm_glu" | "poly_relu_norm":
            x = _named(f"F.relu({x})", lines) if f.name == "poly_relu_norm" else x
            norms = [_named(_norm(f, power), lines, "n") for power in _powers(x, len(f.weight))]
            return _sum([f.bias, *f.weight], norms)
        case "polycom" if f.kind == 1:
            return _horner([f.bias, *f.weight], _named(_expression(f.inner, x, lines), lines))
        case "polycom":
            terms = [_expression(f.inner, _named(power, lines), lines) for power in _powers(x, len(f.weight))]
            return _sum([f.bias, *f.weight], [f"({term})" for term in terms])
        case "prelu":
            return f"F.leaky_relu({x}, {_number(f.slope)})"
        case "srelu":
            hinges = [f"F.relu({x} - {_number(f.right)})", f"F.relu({_number(f.left)} - {x})"]
            return f"{x} + {_sum([0, f.right_slope - 1, 1 - f.left_slope], hinges)}"
        case "apl":
            return f"F.relu({x}) + {_sum([0, *f.slopes], [f'F.relu({_number(b)} - {x})' for b in f.hinges])}"
        case "splash":
            hinges = [f"F.relu({sign}{x} - {_number(b)})" for sign in ("", "-") for b in f.hinges]
            return _sum([0, *f.right, *f.left], hinges)
        case "swish_beta":
            return f"{x} * torch.sigmoid({_number(f.beta)} * {x})"
        case "xielu":
            above = f"{_number(F.softplus(f.p))} * {x} * {x}"
            below = f"{_number(f.BETA + F.softplus(f.n))} * (torch.expm1({x}.clamp(max={f.EPS})) - {x})"
            return f"torch.where({x} > 0, {above}, {below}) + {f.BETA} * {x}"
        case "rbf":
            steps = _named(f"({x} - {_number(f.low)}) / {_number(f.spacing)}", lines)
            weights = ", ".join(map(_number, f.weight))
            return f"sum(w * torch.exp(-0.5 * ({steps} - k) ** 2) for k, w in enumerate([{weights}]))"
    raise NotWritten(f"{f.name} has no written form")


def _rational(raf: Any, x: str, lines: list[str]) -> str:
    """Version D is version B here: its noise is for training the coefficients."""
    inside = x if raf.outside == "extrapolate" else _named(f"{x}.clamp({raf.range[0]}, {raf.range[1]})", lines)
    b = raf.denominator.abs() if raf.version == "A" else raf.denominator
    numerator = _named(_horner(raf.numerator, inside), lines, "p")
    if raf.version == "A":
        denominator = _horner([1, *b], _named(f"{inside}.abs()", lines))
    elif raf.version == "N":
        denominator = _horner([1, *b], inside)
    elif raf.version == "C":
        denominator = f"{C_OFFSET} + ({_horner(b, inside)}).abs()"
    else:
        denominator = f"1 + ({inside} * ({_horner(b, inside)})).abs()"
    ratio = f"{numerator} / {_named(denominator, lines, 'q')}"
    if raf.outside == "extrapolate":
        return ratio
    low, high = (_number(raf.slope_at(end)) for end in raf.range)
    return f"{ratio} + torch.where({x} > 0, {high}, {low}) * ({x} - {inside})"


def _norm(norm: Any, x: str) -> str:
    if norm.norm == "rms":
        return f"F.rms_norm({x}, x.shape[-1:], eps={norm.eps:g})"
    return f"{x} * torch.rsqrt(({x}).square().sum(-1, keepdim=True) + {norm.eps:g})"


def _named(expression: str, lines: list[str], name: str = "u") -> str:
    """Gives a value a variable, so that it is computed once, and returns that."""
    if expression.isidentifier():
        return expression
    n_taken = sum(line.startswith(name) for line in lines)
    variable = f"{name}{n_taken + 1}" if n_taken else name
    lines.append(f"{variable} = {expression}")
    return variable


def _powers(x: str, order: int) -> list[str]:
    return [x, *(f"{x}**{power}" for power in range(2, order + 1))]


def _horner(coefficients: Iterable[Tensor | float], x: str) -> str:
    """c_0 + x * (c_1 + x * (c_2 + ...))."""
    first, *others = coefficients
    if len(others) > 1:
        return f"{_number(first)} + {x} * ({_horner(others, x)})"
    return f"{_number(first)} + {_number(others[0]) if others else 0} * {x}"


def _sum(coefficients: Sequence[Tensor | float], terms: Sequence[str]) -> str:
    """c_0 + c_1 * term_1 + c_2 * term_2 + ..., without a c_0 of zero."""
    constant, *weights = coefficients
    products = [f"{_number(weight)} * {term}" for weight, term in zip(weights, terms, strict=True)]
    return " + ".join([_number(constant), *products] if constant else products)


def _number(value: Tensor | float) -> str:
    return f"{float(value):.{DIGITS}g}"
