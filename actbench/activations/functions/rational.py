"""Rational activation functions: RAF, of RAFT (Fang et al. 2023, arXiv 2208.14111). Each layer learns its own.

             P(x)     a_0 + a_1 x + ... + a_5 x^5
    RAF(x) = ---- = -------------------------------
             Q(x)   1 + |b_1 x| + ... + |b_4 x^4|

Q is at least 1, so the function has no pole. The ten coefficients are initialised by a fit to GELU.

`Rational` implements that formula. `RAF` adds the options of a recipe: the initialisation, other denominators, and the
behaviour far from zero. `_EagerRAF` is a faster implementation for eager mode on a CPU.
"""

import functools
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any, ClassVar, Literal

import torch
from pydantic import Field
from torch import Tensor, nn

from actbench.activations.base import Activation, ElementwiseActivation, Sharing, horner
from actbench.activations.eager import EagerForm, derivative, horner_in_place, power_sums
from actbench.activations.functions.coefficients import Entry, load, names_file, read
from actbench.activations.functions.fitting import ALIASES, C_OFFSET, MAX_DEGREE, Version, fit, function_of
from actbench.activations.options import refuse_import_path
from actbench.activations.plain_code import Code, number, polynomial
from actbench.activations.registry import get, is_built_in, register
from actbench.activations.validation import validate_options
from actbench.errors import BadInput


class Rational(ElementwiseActivation):
    """P(x) / Q(x) with the denominator of RAFT's code, which is called "version A"."""

    numerator: nn.Parameter  # a_0 .. a_m
    denominator: nn.Parameter  # b_1 .. b_n

    def compute(self, x: Tensor) -> Tensor:
        """(..., F) -> (..., F), element by element."""
        a = self.terms(self.numerator)
        b = self.terms(_magnitude(self.denominator))
        return self.ratio(a, b, x)

    def ratio(self, a: Sequence[Tensor], b: Sequence[Tensor], x: Tensor) -> Tensor:
        """P(x) / Q(x), where `b` are |b_1| .. |b_n|. Since |b_j x^j| = |b_j| |x|^j, Q is a polynomial in |x|."""
        q: Tensor = horner([1.0, *b], x.abs())  # 1 + |b_1| |x| + |b_2| |x|^2 + ...
        p: Tensor = horner(a, x)  # a_0 + a_1 x + a_2 x^2 + ...
        return p / q


def _magnitude(value: Tensor) -> Tensor:
    """|value|, with a derivative of 1 at zero. With torch.abs it would be 0, so a b_j of zero would never change."""
    return torch.where(value >= 0, value, -value)


Finite = Annotated[float, Field(allow_inf_nan=False)]

DEFAULT_INIT = "gelu"
PUBLISHED = str(Path(__file__).with_name("published.json"))  # initial values by function, for the default options
NOISE = 0.1  # version D's coefficients are multiplied by a number from [1 - NOISE, 1 + NOISE]
CONSTANT_TERMS = {"A": 1.0, "B": 0.0, "D": 0.0, "N": 1.0}  # for `RAF._inner`; B and D add 1 later, and C learns b_0
SAFE_DEGREE = 7  # up to this degree, powers of any fp16 value stay far below fp32's maximum
FORMULA = r"\frac{\sum_{i=0}^{m} a_i x^i}{%s}"
DENOMINATORS: dict[Version, str] = {
    "A": r"1 + \sum_{j=1}^{n} |b_j x^j|",
    "B": r"1 + \left|\sum_{j=1}^{n} b_j x^j\right|",
    "C": r"0.1 + \left|\sum_{j=0}^{n} b_j x^j\right|",
    "D": r"1 + \left|\sum_{j=1}^{n} b_j x^j\right|",
    "N": r"1 + \sum_{j=1}^{n} b_j x^j",
}


@register("raf")
class RAF(Rational):
    """RAFT's learnable rational function, with ten scalars per layer at the default degrees (5, 4).

    `version` selects the denominator. With S = b_1 x + ... + b_n x^n, A is 1 + |b_1 x| + ... + |b_n x^n|, B is 1 + |S|,
    C is 0.1 + |b_0 + S|, and N is 1 + S, which may become zero. D is B with noise: in training, each coefficient is
    multiplied by a random number from [0.9, 1.1], drawn once for the whole input (the CUDA kernel of
    k4ntz/activation-functions draws one per element).

    The coefficients are initialised to approximate the activation `init`: with the published values for version A and
    degrees (5, 4) on [-3, 3], and otherwise by a fit on `range`. Alternatively, give `numerator` (a_0..a_m) and
    `denominator` (b_1..b_n, or b_0..b_n for C). In a recipe, `init` may also be a coefficient file, FILE.json or
    FILE.json:MODEL. Outside `range` the function follows its formula or, if `outside` is "linear", the tangents at the
    ends of the range.

    In fp32 the output is finite for |x| <= 65504, and up to 1e7 at degrees (5, 4). Above degree 7, the function is
    constant for large |x|, where the powers would overflow. Raises ValueError for inconsistent options.
    """

    spelling = "RAF"
    formula = FORMULA % DENOMINATORS["A"]
    source = (
        "Fang et al. 2023, Transformers with Learnable Activation Functions, Findings of EACL, "
        "arXiv 2208.14111; after Molina et al. 2020, Padé Activation Units, ICLR, arXiv 1907.06732"
    )
    symbols: ClassVar = {"numerator": r"a_0, \dots, a_m", "denominator": r"b_1, \dots, b_n"}
    # `range` as two CPU tensors, set if it differs between layers. With floats, torch.compile would recompile for each.
    range_tensors: Sequence[Tensor] = ()

    def __init__(
        self,
        degrees: tuple[Annotated[int, Field(ge=0, le=MAX_DEGREE)], Annotated[int, Field(ge=1, le=MAX_DEGREE)]] = (5, 4),
        version: Version = "A",
        init: str = DEFAULT_INIT,
        numerator: list[Finite] | None = None,
        denominator: list[Finite] | None = None,
        outside: Literal["extrapolate", "linear"] = "extrapolate",
        range: tuple[Finite, Finite] = (-3.0, 3.0),
        sharing: Sharing = "layer",
        width: int | None = None,
    ):
        super().__init__(sharing, width)
        if not range[0] < 0 < range[1]:
            raise ValueError(f"range must go from a negative to a positive number, not from {range[0]} to {range[1]}")
        if init != DEFAULT_INIT and (numerator is not None or denominator is not None):
            raise ValueError(f"give init '{init}' or coefficients, not both")
        self.degrees = degrees
        self.version = version
        self.outside = outside
        self.range = range
        if numerator is None and denominator is None:
            if names_file(init):
                raise ValueError(f"init: the file {init} is read only by recipes and by `create`")
            numerator, denominator = map(list, _initial(init, version, degrees, range))
        if numerator is None or denominator is None:
            raise ValueError("give both numerator and denominator, or neither")
        sizes = degrees[0] + 1, degrees[1] + (version == "C")
        if (len(numerator), len(denominator)) != sizes:
            numbers = f"{sizes[0]} numerator and {sizes[1]} denominator coefficients"
            raise ValueError(f"degrees {degrees} need {numbers}, not {len(numerator)} and {len(denominator)}")
        self.numerator, self.denominator = self.coefficient(numerator), self.coefficient(denominator)
        self.formula = FORMULA % DENOMINATORS[version]  # type: ignore[misc]
        if version == "C":
            self.symbols = {**self.symbols, "denominator": r"b_0, \dots, b_n"}  # type: ignore[misc]

    @property
    def draws(self) -> bool:
        return self.version == "D" and self.training

    def compute(self, x: Tensor) -> Tensor:
        """P(x) / Q(x), (..., F) -> (..., F)."""
        if self._is_as_in_raft:
            return super().compute(x)
        return self._with_coefficients(x, self.numerator, self.denominator)

    @property
    def _is_as_in_raft(self) -> bool:
        return self.version == "A" and self.outside == "extrapolate" and max(self.degrees) <= SAFE_DEGREE

    def _compute_eagerly(self, *inputs: Tensor) -> Tensor:
        if type(self) is RAF and self._is_as_in_raft and self.sets is None and min(self.degrees) >= 2:
            return _EagerRAF(self)(*inputs, self.numerator, self.denominator)
        return self.compute(*inputs)

    def _with_coefficients(self, x: Tensor, numerator: Tensor, denominator: Tensor) -> Tensor:
        if self.draws:
            numerator = numerator * torch.empty_like(numerator).uniform_(1 - NOISE, 1 + NOISE)
            denominator = denominator * torch.empty_like(denominator).uniform_(1 - NOISE, 1 + NOISE)
        a = self.terms(numerator)
        b = self.terms(_magnitude(denominator) if self.version == "A" else denominator)
        if self.outside == "linear":
            low, high = self._ends(x)
            inside = x.clamp(low, high)
            slope = torch.where(x > 0, self._slope(a, b, high), self._slope(a, b, low))
            return self.ratio(a, b, inside) + slope * (x - inside)
        if max(self.degrees) > SAFE_DEGREE:
            limit = torch.finfo(x.dtype).max ** (0.9 / max(self.degrees))
            x = x.clamp(-limit, limit)
        return self.ratio(a, b, x)

    def _ends(self, x: Tensor) -> Sequence[Any]:
        if self.range_tensors and torch.compiler.is_compiling():
            return [x.new_zeros(()) + end for end in self.range_tensors]  # a CPU scalar can be added on any device
        return self.range

    def ratio(self, a: Sequence[Tensor], b: Sequence[Tensor], x: Tensor) -> Tensor:
        """P(x) / Q(x); for version A, `b` are the magnitudes."""
        if self.version == "A":
            return super().ratio(a, b, x)
        inner = horner(self._inner(b), x)
        ratio: Tensor = horner(a, x) / (inner if self.version == "N" else self._offset + _magnitude(inner))
        return ratio

    def _inner(self, b: Sequence[Tensor]) -> Sequence[Tensor | float]:
        """Returns the coefficients of the polynomial inside the denominator: in |x| for version A, otherwise in x."""
        return b if self.version == "C" else (CONSTANT_TERMS[self.version], *b)

    @property
    def _offset(self) -> float:
        return C_OFFSET if self.version == "C" else 1.0

    def slope_at(self, x: float) -> Tensor:
        """The derivative at an x that is not zero: () or (F,)."""
        b = _magnitude(self.denominator) if self.version == "A" else self.denominator
        return self._slope(self.terms(self.numerator), self.terms(b), x)

    def _slope(self, a: Sequence[Tensor], b: Sequence[Tensor], x: Any) -> Tensor:
        """The derivative at an x that is not zero, by the quotient rule: () or (F,)."""
        inner = self._inner(b)
        t = abs(x) if self.version == "A" else x
        p = horner(a, x)
        q = horner(inner, t)
        dp = horner(derivative(a[1:]) or [0.0], x)  # P may be a constant
        dq = horner(derivative(inner[1:]), t)
        if self.version == "A":
            dq = dq * (x / t)  # the sign of x
        elif self.version in "BCD":
            dq = torch.where(q >= 0, dq, -dq)
            q = self._offset + _magnitude(q)
        slope: Tensor = (dp - p / q * dq) / q
        return slope

    def plain_formula(self, x: str, code: Code) -> str:
        """Version D is written as version B, because its noise applies only in training."""
        low, high = self.range
        inside = x if self.outside == "extrapolate" else code.variable(f"{x}.clamp({low}, {high})")
        b = self.denominator
        p = code.variable(polynomial(self.numerator, inside), "p")
        if self.version == "A":
            q = polynomial([1, *b.abs()], code.variable(f"{inside}.abs()"))
        elif self.version == "N":
            q = polynomial([1, *b], inside)
        elif self.version == "C":
            q = f"{C_OFFSET} + ({polynomial(b, inside)}).abs()"
        else:
            q = f"1 + ({inside} * ({polynomial(b, inside)})).abs()"
        ratio = f"{p} / {code.variable(q, 'q')}"
        if self.outside == "extrapolate":
            return ratio
        slope = f"torch.where({x} > 0, {number(self.slope_at(high))}, {number(self.slope_at(low))})"
        return f"{ratio} + {slope} * ({x} - {inside})"

    @classmethod
    def expand(cls, options: Mapping[str, Any]) -> list[dict[str, Any]]:
        """Replaces an `init` that is not built in with explicit coefficients, read from a file or fitted."""
        init = options.get("init")
        others = {key: value for key, value in options.items() if key != "init"}
        if names_file(init):
            try:
                _, entries = read(str(init))
            except ValueError as error:
                raise ValueError(f"init: {error}") from None
            return [_with_entry(others, entry) for entry in entries]
        refuse_import_path(str(init), "init")
        try:
            if not isinstance(init, str) or is_built_in(ALIASES.get(init, init)):
                return [dict(options)]
            with torch.device("cpu"):
                module = cls(**{**validate_options(cls, options), "sharing": "layer"})
        except BadInput:  # reported when the options are validated
            return [dict(options)]
        return [{**others, "numerator": module.numerator.tolist(), "denominator": module.denominator.tolist()}]


@dataclass
class _EagerRAF(EagerForm):
    """Version A with hand-written passes. On one Xeon core, a training step of femto/gpt is 1.2 times as fast."""

    activation: RAF

    def formula(self, x: Tensor, *coefficients: Tensor) -> Tensor:
        return self.activation._with_coefficients(x, *coefficients)

    def forward(self, x: Tensor, *coefficients: Tensor) -> tuple[Tensor, ...]:
        a, b = (tensor.tolist() for tensor in coefficients)
        magnitude = x.abs()
        q = horner_in_place([1.0, *map(abs, b)], magnitude)
        p = horner_in_place(a, x, out=magnitude)
        return p / q, p, q

    def backward(self, grad: Tensor, *saved: Tensor) -> tuple[Tensor, ...]:
        x, numerator, denominator, p, q = saved
        a = numerator.tolist()
        b = denominator.tolist()
        grad_p = grad / q  # the gradient of the loss with respect to P
        grad_minus_q = torch.mul(grad_p, p).div_(q)

        grad_x = horner_in_place(derivative(a[1:]), x).mul_(grad_p)
        grad_a = power_sums(grad_p, x, len(a))

        sign = torch.sign(x, out=grad_p)  # from here on, each result overwrites a tensor that is no longer needed
        signed = grad_minus_q.mul_(sign)
        magnitude = sign.mul_(x)
        slope_of_q = horner_in_place(derivative([abs(b_j) for b_j in b]), magnitude)
        grad_x.addcmul_(slope_of_q, signed, value=-1)
        grad_b = power_sums(signed.mul_(x), magnitude, len(b))
        grad_b.mul_(x.new_tensor([-1.0 if b_j >= 0 else 1.0 for b_j in b]))  # d|b|/db is 1 at 0, as in `_magnitude`
        return grad_x, grad_a, grad_b


def _initial(
    init: str, version: Version, degrees: tuple[int, int], interval: tuple[float, float]
) -> tuple[Sequence[float], Sequence[float]]:
    """Returns a_0..a_m and b_1..b_n (version C: b_0..b_n) that approximate the activation `init` (or an alias).

    Uses the published values for version A, degrees (5, 4) and [-3, 3], and otherwise the minimax fit on the interval.
    Raises ValueError when there is no such function, or it cannot be fitted.
    """
    init = ALIASES.get(init, init)
    try:
        return _cached_initial(init, get(init), version, degrees, interval)  # type: ignore[arg-type]  # it is hashable
    except (BadInput, ValueError) as error:
        raise ValueError(f"init: {error}") from None


@functools.lru_cache
def _cached_initial(
    init: str, cls: type[Activation], version: Version, degrees: tuple[int, int], interval: tuple[float, float]
) -> tuple[Sequence[float], Sequence[float]]:
    """Computes the result of `_initial`. `cls` is only a cache key, which distinguishes versions of a user's file."""
    published = load(PUBLISHED)
    if (version, degrees, interval) == ("A", (5, 4), (-3.0, 3.0)) and init in published:
        [entry] = published[init]
        return entry.numerator, entry.denominator
    fitted = fit(function_of(init), version, degrees, interval)
    return fitted.numerator, fitted.denominator


def _with_entry(options: Mapping[str, Any], entry: Entry) -> dict[str, Any]:
    """Returns the options with the entry's coefficients added. Raises ValueError if an option contradicts the entry."""
    recorded = {**vars(entry), "degrees": list(entry.degrees)}
    for key, value in recorded.items():
        option = options.get(key, value)
        comparable = list(option) if isinstance(option, tuple) else option
        if comparable != value:
            raise ValueError(f"{key}: {option} contradicts the coefficient file, which has {value}")
    return {**options, **recorded}
