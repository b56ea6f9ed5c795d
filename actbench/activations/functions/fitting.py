"""Fits a rational function of a given version and degrees to a function on an interval.

The differential correction algorithm (Barrodale, Powell & Roberts 1972, SIAM J. Numer. Anal. 9) minimises the maximum
error: if the denominator is positive and linear in its coefficients, each step is a linear programme, and the steps
converge to the global optimum. A non-linear least-squares fit starts from that result. Both are deterministic.

P is the numerator, of degree m, and Q the denominator, of degree n. The *version* (A, B, C, D or N) selects the formula
of Q; see `RAF` in rational.py.
"""

from collections.abc import Callable
from dataclasses import dataclass
from operator import itemgetter
from typing import Any, Literal

import numpy as np
import torch
from numpy.polynomial.polynomial import polyval
from numpy.typing import NDArray

from actbench.activations.options import create
from actbench.errors import BadInput

Array = NDArray[np.floating[Any]]
Function = Callable[[Array], Array]  # (N,) -> (N,)
Version = Literal["A", "B", "C", "D", "N"]
Form = Literal["terms", "sum", "odd sum", "positive"]

ALIASES = {"swish": "silu"}  # alternative names of target activations
MAX_DEGREE = 16
C_OFFSET = 0.1  # version C's denominator never falls below it
POINTS = 12001  # evenly spaced points at which errors are measured
SAMPLES = 801  # points used by the least-squares fit
OUTSIDE = np.geomspace(1, 1e5, 401)  # points outside the interval at which Q is checked, in units of the interval
MAX_DIP = 0.01  # the largest relative drop of Q that is tolerated at those points; Q should grow there
# Lower bounds on the denominator Q, and on its slope outside the interval, once its largest coefficient is scaled to 1.
MIN_VALUE = 5e-4
MIN_SLOPE = 1e-6


@dataclass(frozen=True)
class Fit:
    """Fitted coefficients a_0..a_m and b_1..b_n (version C: b_0..b_n), and the errors of the fit."""

    numerator: tuple[float, ...]
    denominator: tuple[float, ...]
    max_error: float
    at: float  # the x at which the error is largest
    rms_error: float


def function_of(name: str) -> Function:
    """An activation as an fp64 NumPy function, with its default options and initial coefficients.

    Raises ValueError if the name is unknown or the activation is not a scalar function.
    """
    try:
        with torch.device("cpu"):  # whatever the device of the model that is being built
            module = create(ALIASES.get(name, name)).double().eval()
    except BadInput as error:
        raise ValueError(str(error).removeprefix(f"{name}: ")) from None
    if module.gated or module.whole_row:
        kind = "gated" if module.gated else "a function of whole rows"
        raise ValueError(f"'{name}' is {kind}: only a scalar function can be fitted")

    def function(x: Array) -> Array:
        with torch.device("cpu"), torch.no_grad():
            values: Array = module(torch.from_numpy(x)).numpy()
        return values

    return function


def fit(
    target: Function,
    version: Version = "A",
    degrees: tuple[int, int] = (5, 4),
    interval: tuple[float, float] = (-3.0, 3.0),
    minimize: Literal["max", "rms"] = "max",
) -> Fit:
    """Fits a rational function to `target`, minimising the maximum or the RMS error.

    The fit has no pole. Its denominator does not decrease beyond |x| = max(|low|, |high|), because a decrease would put
    a bump in the function. In version N, this forces the last coefficient to be zero if n is odd.

    Raises ValueError for degrees outside (0, 1) to (16, 16), an empty or infinite interval, or a target that is not
    finite on the interval.
    """
    m, n = degrees
    low, high = interval
    if not (0 <= m <= MAX_DEGREE and 1 <= n <= MAX_DEGREE):
        raise ValueError(f"degrees {degrees} must be from (0, 1) to ({MAX_DEGREE}, {MAX_DEGREE})")
    if not -np.inf < low < high < np.inf:
        raise ValueError(f"the range must be increasing, not from {low:g} to {high:g}")
    x = np.linspace(low, high, POINTS)
    values: Array = np.asarray(target(x), dtype=np.float64)
    if not np.isfinite(values).all():
        raise ValueError(f"the function is not finite at x = {x[~np.isfinite(values)][0]:g}")
    # Fit in normalised units, in which x and the values lie in [-1, 1].
    width = max(abs(low), abs(high))
    height = np.abs(values).max() or 1.0
    points = x / width
    values = values / height

    def scaled(s: Array) -> Array:
        return np.asarray(target(s * width), dtype=np.float64) / height

    fits: list[tuple[float, Array, Array, Array]] = []
    for form, terms in _forms(version, n):
        minimax = _as_version(version, form, n, points, *_best_fit(form, m, terms, scaled, points))
        least_squares = _least_squares(version, form, terms, scaled, points, *minimax)
        for a, b in (minimax, least_squares):
            denominator = _denominator(version, b, points)
            if denominator.min() > 0 and _grows_outside(version, b):
                errors: Array = polyval(points, a) / denominator - values
                size = np.abs(errors).max() if minimize == "max" else np.square(errors).mean()
                fits.append((float(size), a, b, errors))
    if not fits:
        raise ValueError("no fit without a pole was found")
    _, a, b, errors = min(fits, key=itemgetter(0))
    worst = int(np.abs(errors).argmax())
    powers = np.arange(len(b)) + (version != "C")
    return Fit(
        tuple((height * a / width ** np.arange(len(a)) + 0.0).tolist()),  # + 0.0: no -0.0
        tuple((b / width**powers + 0.0).tolist()),
        float(height * abs(errors[worst])),
        float(x[worst]),
        float(height * np.sqrt(np.square(errors).mean())),
    )


def _grows_outside(version: Version, b: Array) -> bool:
    """Whether the denominator Q never drops by more than MAX_DIP as x moves away from the interval, on either side."""
    for side in (-1, 1):
        q = _denominator(version, b, side * OUTSIDE)
        highest_so_far = np.maximum.accumulate(q)
        if not (q >= (1 - MAX_DIP) * highest_so_far).all():
            return False
    return True


def _denominator(version: Version, b: Array, x: Array) -> Array:
    """Evaluates the denominator Q at x (N,). Version D's noise is left out."""
    if version == "A":
        return polyval(np.abs(x), np.r_[1.0, np.abs(b)])
    if version == "C":
        return C_OFFSET + np.abs(polyval(x, b))
    inner = polyval(x, np.r_[0.0, b])
    return 1 + (inner if version == "N" else np.abs(inner))


def _forms(version: Version, n: int) -> list[tuple[Form, int]]:
    """Lists the ways to write a version's denominator as 1 + sum_j b_j z_j(x), each with its degree.

    These forms have no absolute value around the coefficients:

    - "terms": z_j = |x|^j and b_j >= 0.
    - "sum": z_j = x^j and the sum is >= 0.
    - "odd sum": z_j = sign(x) x^j and the sum is >= 0.
    - "positive": z_j = x^j and Q > 0.

    For Q to grow on both sides, the degree must be odd for "odd sum", and even for "sum" and "positive".
    """
    if version == "A":
        return [("terms", n)]
    even = n - n % 2
    odd = n - 1 + n % 2
    if version == "N":
        return [("positive", even)]
    return [("positive" if version == "C" else "sum", even), ("odd sum", odd)]


def _as_version(version: Version, form: Form, n: int, x: Array, a: Array, b: Array) -> tuple[Array, Array]:
    """Converts P and Q with Q(0) = 1 to the version's coefficients, keeping the function's values at x."""
    b = np.r_[b, np.zeros(n - len(b))]
    if version != "C":
        return a, b
    if form == "odd sum":
        return C_OFFSET * a, C_OFFSET * np.r_[0.0, b]
    factor = max(1.0, C_OFFSET / max(float(_denominator("N", b, x).min()), 1e-6))
    return factor * a, np.r_[factor - C_OFFSET, factor * b]


def _powers(form: Form, n: int, x: Array) -> Array:
    """Evaluates the basis functions 1, z_1, ..., z_n of `_forms` at x: (N,) -> (N, 1 + n)."""
    powers = np.vander(np.abs(x) if form == "terms" else x, n + 1, increasing=True)
    if form == "odd sum":
        powers[:, 1:] *= np.sign(x)[:, None]
    return powers


def _constraints(form: Form, n: int, x: Array) -> tuple[Array, Array]:
    """The linear constraints on Q: a matrix (K, 1 + n) and floors (K,), with matrix @ (1, b) >= floors."""
    if form == "terms":
        return np.zeros((0, 1 + n)), np.zeros(0)
    positive = float(form == "positive")
    at_x = _powers(form, n, x)
    at_x[:, 0] = positive
    inverse = np.r_[1 / OUTSIDE, 0][:, None]
    j = np.arange(n + 1)
    growth = j * inverse ** (n - j)  # Q's slope divided by |x|^(n - 1), for x > 0; `mirrored` is for x < 0
    mirrored = growth * (-1.0) ** (j + (form == "odd sum"))
    floors = np.r_[np.full(len(x), positive * MIN_VALUE), np.full(2 * len(inverse), MIN_SLOPE if n else 0.0)]
    return np.vstack([at_x, growth, mirrored]), floors


def _best_fit(form: Form, m: int, n: int, target: Function, dense: Array) -> tuple[Array, Array]:
    """The a_0..a_m and b_1..b_n that minimise the maximum error at the sorted points `dense` (N,).

    The fit starts on 301 points. It is then repeated with more points, added wherever the error on `dense` peaks above
    the largest error on the points fitted so far.
    """
    low = dense[0]
    high = dense[-1]
    x = (low + high) / 2 - (high - low) / 2 * np.cos(np.linspace(0, np.pi, 301))
    a: Array = np.linalg.lstsq(_powers("sum", m, x), target(x), rcond=None)[0]
    b: Array = np.zeros(n)
    values = target(dense)
    for _ in range(8):
        a, b, largest = _minimax_fit(form, x, target(x), a, b)
        p = _powers("sum", m, dense) @ a
        q = _powers(form, n, dense) @ np.r_[1.0, b]
        error = np.abs(values - p / q)
        if error.max() <= 1.0001 * largest + 1e-12:
            break
        peaks = (error[1:-1] >= error[:-2]) & (error[1:-1] >= error[2:]) & (error[1:-1] > largest)
        x = np.union1d(x, dense[1:-1][peaks])
    return a, b


def _minimax_fit(form: Form, x: Array, y: Array, a: Array, b: Array) -> tuple[Array, Array, float]:
    """Refines (a, b) to the minimax fit at the points x. Also returns its maximum error.

    Each step finds the P and Q that give the largest reduction w of |y Q - P| - (current error) Q, relative to the
    current Q. Q is scaled so that its largest coefficient is at most one.
    """
    from scipy.optimize import linprog

    p_basis = _powers("sum", len(a) - 1, x)
    q_basis = _powers(form, len(b), x)
    constraints, floors = _constraints(form, len(b), x)
    unit = 1 / max(1.0, float(np.abs(b).max(initial=0.0)))
    q = q_basis @ np.r_[1.0, b] * unit
    largest = np.abs(y - unit * p_basis @ a / q).max()
    # The programme's variables are P's coefficients, then Q's, and last -w, which is minimised.
    objective = np.r_[np.zeros(len(a) + 1 + len(b)), 1.0]
    lowest = 0.0 if form == "terms" else -1.0
    bounds = [(None, None)] * len(a) + [(1e-4, 1.0)] + [(lowest, 1.0)] * len(b) + [(None, None)]
    constraint_rows = np.hstack([np.zeros((len(constraints), len(a))), -constraints, np.zeros((len(constraints), 1))])
    limits = np.r_[np.zeros(2 * len(x)), -floors]
    for _ in range(60):
        too_low = np.hstack([-p_basis, (y - largest)[:, None] * q_basis, -q[:, None]])
        too_high = np.hstack([p_basis, (-y - largest)[:, None] * q_basis, -q[:, None]])
        result = linprog(objective, A_ub=np.vstack([too_low, too_high, constraint_rows]), b_ub=limits, bounds=bounds)
        if result.status != 0:
            break
        p = result.x[: len(a)]
        z = result.x[len(a) : -1]
        error = np.abs(y - p_basis @ p / (q_basis @ z)).max()
        gain = largest - error
        if gain > 0:
            a = p / z[0]
            b = z[1:] / z[0]
            q = q_basis @ z
            largest = error
        if gain <= 1e-5 * largest:
            break
    return a, b, float(largest)


def _least_squares(
    version: Version, form: Form, n: int, target: Function, points: Array, a: Array, b: Array
) -> tuple[Array, Array]:
    """The least-squares fit of the version's own formula, starting from (a, b)."""
    from scipy.optimize import least_squares

    x = np.linspace(points[0], points[-1], SAMPLES)
    y = target(x)
    constraints, floors = _constraints(form, n, x if version == "N" else x[:0])

    def residuals(v: Array) -> Array:
        numerator = v[: len(a)]
        denominator = v[len(a) :]
        error = polyval(x, numerator) / _denominator(version, denominator, x) - y
        inner = denominator if version == "C" else np.r_[1.0, denominator]
        violations = np.minimum(0, constraints @ inner[: n + 1] - floors)
        return np.r_[error, 100 * violations]

    lowest = np.r_[np.full(len(a), -np.inf), np.full(len(b), 0.0 if version == "A" else -np.inf)]
    start = np.maximum(np.r_[a, b], lowest)
    with np.errstate(all="ignore"):
        solution = least_squares(residuals, start, bounds=(lowest, np.inf), x_scale="jac", max_nfev=200).x
    return solution[: len(a)], solution[len(a) :]
