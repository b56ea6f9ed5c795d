"""Brings an activation to GELU's scale: f becomes c f(k x).

The matrices before and after an activation can absorb k and c, so every c f(k x) gives the same set of models. But
they start at other sizes and learn at other rates, which moves the loss as much as most changes of shape do.

The rule needs no training. On normal inputs of the size that the layer starts with,

- k makes the function as nonlinear as GELU: a straight line leaves the same share of its variance unexplained;
- c gives its outputs GELU's root mean square.

Both steps undo any constants that were there before, so all of c f(k x) are matched to one function. Where no k
is found, f(x) and f(4 x) may remain two, and a caveat says so. In a gated function k scales the gate. A learnable
function is matched as it starts.

Shapes: R rows of F inputs.
"""

import math
from collections.abc import Callable
from itertools import pairwise
from typing import NamedTuple

import torch
from torch import Tensor
from torch.nn import functional as F

from actbench.activations.base import UNSCALED, Activation, Scale

SAMPLE = 1 << 14  # inputs on which functions are measured
DIGITS = 4  # of k and c, so that every machine finds the same
NEGLIGIBLE = 0.02  # a function whose k and c are both this near to 1 stays as it is written
INPUT_SCALES = [2 ** (half / 2) for half in range(-16, 17)]  # k is looked for between 1/256 and 256
LARGE_INPUT_SCALE = 20  # a cap that takes a larger k to reach was hardly meant as part of the shape
# A smaller k leaves f(0) as it is. Beyond this share of the outputs' mean square, c would match that constant
# instead of the part that varies, and the function would lose by it. The formulas of learned functions are like that.
MOSTLY_CONSTANT = 0.75
BISECTIONS = 24
# On larger inputs GELU is less like a line than ReLU is, and most functions never get that far.
MAX_STD = 0.8
PROPORTIONAL = 1e-6  # outputs are proportional if a line through them leaves less than this share of their variance
EQUAL = 2e-3  # the relative difference up to which two functions are the same

NO_INPUT_SCALE = "no input scale makes it as nonlinear as GELU, so only the size of its outputs is matched"
DISTANT_BEND = "an input scale would only bring a distant clamp or bend into reach, so only its outputs are matched"
LEAVES_CONSTANT = "an input scale would leave little but its constant f(0), so only its outputs are matched"
LARGE_INPUTS = "matching makes its inputs far larger, so a clamp that is meant as a guard may now shape the function"
NO_OUTPUT_SCALE = "its first outputs are zero or not finite, so its scale is not matched"
OWN_FORWARD = "it has its own `forward`, so its scale is not matched (write `compute` alone)"


class Match(NamedTuple):
    """The constants that bring an activation to GELU's scale. `caveat` says where the rule does not apply."""

    scale: Scale
    caveat: str = ""


OF_BLOCK = Match(UNSCALED, "a whole block has no scale to match, so it is trained as written")


@torch.no_grad()
def match(activation: Activation, width: int, std: float) -> Match:
    """Matches an activation of that `width` to GELU, for normal inputs with the standard deviation `std`."""
    if type(activation).forward is not Activation.forward:
        return Match(UNSCALED, OWN_FORWARD)
    gate, value = _normal_inputs(width)
    function = activation.eval()._with_unit_value
    x = min(std, MAX_STD) * gate
    ignores_k = _unexplained(function(4 * x), function(16 * x)) < PROPORTIONAL  # as ReLU and PolyNorm do
    # A normalisation would seem to depend on k where the inputs are as small as its epsilon.
    k = None if ignores_k and activation.whole_row else _input_scale(function, x)
    caveat = NO_INPUT_SCALE if k is None and not ignores_k else ""
    k = k or 1.0
    if k > 1 and _is_bent_without_a_scale(function, x):
        k, caveat = 1.0, DISTANT_BEND
    elif k < 1 and not activation.gated and _constant_share(function(k * x)) > MOSTLY_CONSTANT:
        k, caveat = 1.0, LEAVES_CONSTANT
    elif k > LARGE_INPUT_SCALE and _is_capped(function(k * x)):
        caveat = LARGE_INPUTS

    inputs = [k * std * gate, std * value] if activation.gated else [k * std * gate]
    size = _root_mean_square(activation.compute(*inputs))
    if not 0 < size < math.inf:
        return Match(UNSCALED, NO_OUTPUT_SCALE)
    c = _root_mean_square(F.gelu(std * gate)) / size
    if max(abs(k - 1), abs(c - 1)) < NEGLIGIBLE:
        return Match(UNSCALED, caveat)
    return Match(Scale(_rounded(k), _rounded(c)), caveat)


def are_same_function(first: Activation, second: Activation, width: int) -> bool:
    """Whether two activations have the same values and gradients, on small and on large inputs.

    False if one of them learns or draws random numbers: equal values at the start say nothing of training then.
    """
    if first.gated != second.gated:
        return False
    if any(activation.train().draws or activation.state_dict() for activation in (first, second)):
        return False
    for std in (0.1, 1.0, 30.0):
        of_first = _values_and_gradients(first, width, std)
        of_second = _values_and_gradients(second, width, std)
        for a, b in zip(of_first, of_second, strict=True):
            if not _root_mean_square(a - b) <= EQUAL * _root_mean_square(b):  # also for NaN
                return False
    return True


def _input_scale(function: Callable[[Tensor], Tensor], x: Tensor) -> float | None:
    """The smallest k at which function(k x) is as nonlinear as GELU(x); None if there is none."""
    target = _unexplained(x, F.gelu(x))

    def excess(k: float) -> float:
        return _unexplained(x, function(k * x)) - target

    excesses = {k: excess(k) for k in INPUT_SCALES}
    for low, high in pairwise(INPUT_SCALES):
        if excesses[low] * excesses[high] <= 0:  # false for NaN, as of a function that overflows
            return _bisect(excess, low, high)
    return None


def _is_bent_without_a_scale(function: Callable[[Tensor], Tensor], x: Tensor) -> bool:
    """Whether the function is nonlinear on these inputs, and has the same shape on smaller ones, as ReLU6 has.

    A function that is a line there, as a hard tanh may be, has no other shape than its distant bends.
    """
    is_bent = _unexplained(x, function(x)) > 100 * PROPORTIONAL
    return is_bent and _unexplained(function(x / 4), function(x)) < PROPORTIONAL


def _constant_share(outputs: Tensor) -> float:
    """The share of their mean square that is due to their mean."""
    return (outputs.mean().square() / outputs.square().mean()).item()


def _is_capped(outputs: Tensor) -> bool:
    return int((outputs == outputs.max()).sum()) > 1


def _bisect(function: Callable[[float], float], low: float, high: float) -> float:
    """A zero of a function that changes its sign between `low` and `high`."""
    at_low = function(low)
    for _ in range(BISECTIONS):
        middle = (low + high) / 2
        if function(middle) * at_low > 0:
            low = middle
        else:
            high = middle
    return low


def _unexplained(x: Tensor, y: Tensor) -> float:
    """The share of y's variance that no line in x explains; NaN if one of them is constant or not finite."""
    correlation = torch.corrcoef(torch.stack([x.flatten(), y.flatten()]).double())[0, 1]
    return 1 - correlation.item() ** 2


def _normal_inputs(width: int) -> tuple[Tensor, Tensor]:
    """Two independent standard normal samples (R, F). Sobol's points cover the distribution evenly, without a seed."""
    rows = math.ceil(SAMPLE / width)
    points = torch.quasirandom.SobolEngine(2).draw(rows * width, dtype=torch.float64)
    normal = torch.special.ndtri(points + 0.25 / len(points))  # the first point is 0, which would give minus infinity
    gate, value = normal.float().t().reshape(2, rows, width)
    return gate, value


@torch.enable_grad()
def _values_and_gradients(activation: Activation, width: int, std: float) -> list[Tensor]:
    samples = _normal_inputs(width)
    inputs = [(std * x).requires_grad_() for x in samples[: 1 + activation.gated]]
    outputs = activation(*(x.clone() for x in inputs))
    weights = samples[1].flip(0)  # not all equal, because the plain sum of a normalised row may have no gradient
    gradients = torch.autograd.grad(outputs, inputs, weights, materialize_grads=True)
    return [outputs.detach(), *gradients]


def _root_mean_square(x: Tensor) -> float:
    return x.double().square().mean().sqrt().item()


def _rounded(number: float) -> float:
    return float(f"{number:.{DIGITS}g}")
