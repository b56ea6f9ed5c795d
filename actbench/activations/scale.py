"""Scale matching: rescales an activation f to c f(k x), so that it has the scale of GELU.

The linear layers before and after an activation can absorb k and c, so every c f(k x) can represent the same set of
models. But k and c change those layers' effective initialisation and learning rate, which affects the loss as much as
most changes of shape do.

Matching needs no training. For normal inputs with the standard deviation that the layer has at initialisation,

- k makes the function as nonlinear as GELU: a linear fit leaves the same fraction of its variance unexplained;
- c gives its outputs GELU's root mean square.

Both steps cancel any constants that f already contains, so every rescaling of f is matched to the same function. If no
k is found, f(x) and f(4 x) may remain different, and the result carries a caveat. In a gated function, k scales the
gate. A learnable function is matched at its initial coefficients.

Shapes: R rows of F inputs.
"""

import math
from collections.abc import Callable, Sequence
from itertools import pairwise
from typing import NamedTuple

import torch
from torch import Tensor
from torch.nn import functional as F

from actbench.activations.base import UNSCALED, Activation, Scale

SAMPLE = 1 << 14  # number of input values on which functions are measured
DIGITS = 4  # significant digits of k and c, so that every machine gets the same constants
NEGLIGIBLE = 0.02  # a function stays unscaled if k and c are both this close to 1
INPUT_SCALES = [2 ** (half / 2) for half in range(-16, 17)]  # the search grid for k, from 1/256 to 256
# If the inputs reach a clamp only when k is above this value, the clamp is probably a safeguard, not part of the shape.
LARGE_INPUT_SCALE = 20
# Reducing k does not reduce f(0). If the outputs' mean makes up more than this fraction of their mean square, c would
# match that constant instead of the part that varies, which would put the function at a disadvantage. This happens with
# formulas that were fitted to learned functions.
MOSTLY_CONSTANT = 0.75
BISECTIONS = 24
# The largest standard deviation of the inputs used to find k. Above it, GELU is more nonlinear than ReLU, and most
# functions cannot match that.
MAX_STD = 0.8
PROPORTIONAL = 1e-6  # outputs count as proportional if a linear fit leaves less than this fraction of their variance
EQUAL = 2e-3  # the largest relative difference at which two functions count as the same

NO_INPUT_SCALE = "no input scale gives it the same nonlinearity as GELU, so only its output scale is matched"
DISTANT_BEND = "scaling its input would only reach a distant clamp or bend, so only its output scale is matched"
LEAVES_CONSTANT = "scaling its input would leave it almost constant at f(0), so only its output scale is matched"
LARGE_INPUTS = "scale matching makes its inputs far larger, so a clamp meant as a safeguard may now shape the function"
NO_OUTPUT_SCALE = "its outputs at initialisation are zero or not finite, so its scale is not matched"
OWN_FORWARD = "it overrides `forward`, so its scale is not matched (define only `compute`)"


class Match(NamedTuple):
    """The constants that match an activation's scale to GELU's. `caveat` says why, if matching is incomplete."""

    scale: Scale
    caveat: str = ""


OF_BLOCK = Match(UNSCALED, "a custom feed-forward block has no scale to match, so it is trained unscaled")
DIFFERS_BY_LAYER = Match(UNSCALED, "no constants match its scale in all layers, so it is trained unscaled")


def shared(matches: Sequence[Match]) -> Match:
    """Returns the first layer's match if its constants suit every layer, and otherwise no scaling."""
    first = matches[0]
    for other in matches:
        if not all(math.isclose(a, b, rel_tol=NEGLIGIBLE) for a, b in zip(first.scale, other.scale, strict=True)):
            return DIFFERS_BY_LAYER
    return first


@torch.no_grad()
def match(activation: Activation, width: int, std: float) -> Match:
    """Finds the constants that match the activation to GELU, on normal inputs with standard deviation `std`."""
    if type(activation).forward is not Activation.forward:
        return Match(UNSCALED, OWN_FORWARD)
    gate, value = _normal_inputs(width)
    function = activation.eval()._with_unit_value
    x = min(std, MAX_STD) * gate
    ignores_k = _unexplained_variance(function(4 * x), function(16 * x)) < PROPORTIONAL  # true for ReLU and PolyNorm
    # A normalisation would seem to depend on k where the inputs are as small as its epsilon.
    k = None if ignores_k and activation.whole_row else _input_scale(function, x)
    caveat = NO_INPUT_SCALE if k is None and not ignores_k else ""
    k = k or 1.0
    if k > 1 and _is_nonlinear_and_scale_free(function, x):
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

    False if either has parameters or other state, or draws random numbers: equal values at initialisation then say
    nothing about training.
    """
    if first.gated != second.gated:
        return False
    if any(activation.train().draws or activation.state_dict() for activation in (first, second)):
        return False
    for std in (0.1, 1.0, 30.0):
        first_results = _values_and_gradients(first, width, std)
        second_results = _values_and_gradients(second, width, std)
        for a, b in zip(first_results, second_results, strict=True):
            if not _root_mean_square(a - b) <= EQUAL * _root_mean_square(b):  # written with `not` to catch NaN
                return False
    return True


def _input_scale(function: Callable[[Tensor], Tensor], x: Tensor) -> float | None:
    """The smallest k at which function(k x) is as nonlinear as GELU(x); None if there is none."""
    target = _unexplained_variance(x, F.gelu(x))

    def excess(k: float) -> float:
        return _unexplained_variance(x, function(k * x)) - target

    excesses = {k: excess(k) for k in INPUT_SCALES}
    for low, high in pairwise(INPUT_SCALES):
        if excesses[low] * excesses[high] <= 0:  # false for NaN, which an overflowing function gives
            return _bisect(excess, low, high)
    return None


def _is_nonlinear_and_scale_free(function: Callable[[Tensor], Tensor], x: Tensor) -> bool:
    """Whether the function is nonlinear on these inputs, and keeps its shape on smaller ones. ReLU6 is an example.

    A function that is linear on these inputs, as a hard tanh may be, does not count: its distant bends are its only
    nonlinearity.
    """
    is_nonlinear = _unexplained_variance(x, function(x)) > 100 * PROPORTIONAL
    return is_nonlinear and _unexplained_variance(function(x / 4), function(x)) < PROPORTIONAL


def _constant_share(outputs: Tensor) -> float:
    return (outputs.mean().square() / outputs.square().mean()).item()


def _is_capped(outputs: Tensor) -> bool:
    return int((outputs == outputs.max()).sum()) > 1


def _bisect(function: Callable[[float], float], low: float, high: float) -> float:
    at_low = function(low)
    for _ in range(BISECTIONS):
        middle = (low + high) / 2
        if function(middle) * at_low > 0:
            low = middle
        else:
            high = middle
    return low


def _unexplained_variance(x: Tensor, y: Tensor) -> float:
    """Returns 1 - R² of a linear fit of y on x. NaN if x or y is constant or not finite."""
    correlation = torch.corrcoef(torch.stack([x.flatten(), y.flatten()]).double())[0, 1]
    return 1 - correlation.item() ** 2


def _normal_inputs(width: int) -> tuple[Tensor, Tensor]:
    """Returns two independent standard normal samples (R, F). Sobol points give even coverage, and need no seed."""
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
