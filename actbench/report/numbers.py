"""Formats numbers for display: a true minus sign, no false precision, and a dash for a missing value."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from statistics import fmean, stdev
from typing import TYPE_CHECKING, TypedDict

if TYPE_CHECKING:
    from actbench.analysis.rows import Comparison

MINUS, NOTHING = "\N{MINUS SIGN}", "\N{EN DASH}"
SIGNIFICANT, MAX_DIGITS = 2, 10  # a number that needs more than MAX_DIGITS decimals is rounding error, shown as zero


def digits_for(values: Iterable[float], usual: int) -> int:
    """Returns the number of decimals for a cell: more than `usual` if a small value would look like zero.

    The smallest such number then shows two significant digits.
    """
    digits = usual
    for value in values:
        looks_like_zero = value != 0 and float(f"{value:.{usual}f}") == 0
        if looks_like_zero:
            needed = SIGNIFICANT - 1 - math.floor(math.log10(abs(value)))
            if needed <= MAX_DIGITS:
                digits = max(digits, needed)
    return digits


def fixed(digits: int, sign: str = "") -> Callable[[float], str]:
    """Formats a number with `digits` decimals: 0.021 or −0.021; with the sign "+", +0.021."""

    def show(value: float) -> str:
        text = f"{value:{sign},.{digits}f}"
        is_zero = not text.strip("-0.")  # avoids "−0.00"
        return text.replace("-", "" if is_zero else MINUS)

    return show


class Bold(str):
    """A cell that is shown in bold, because it is the best of its column."""

    def __str__(self) -> str:
        return self


def significant(value: float, digits: int, sign: str = "") -> str:
    """Formats a number with `digits` decimals, or with more if it would otherwise look like zero."""
    return fixed(digits_for([value], digits), sign)(value)


class MeanSd(TypedDict):
    mean: float
    sd: float | None


def mean_sd(values: Iterable[float]) -> MeanSd:
    """Returns the mean and the sample standard deviation as JSON data. The sd of a single value is None."""
    numbers = [float(value) for value in values]
    return {"mean": fmean(numbers), "sd": stdev(numbers) if len(numbers) > 1 else None}


def mean_and_sd(digits: int, factor: float = 1) -> Callable[[MeanSd], str]:
    """Returns a formatter of {"mean", "sd"} times `factor`, as in "5.012 ± 0.004". One seed shows only the mean."""

    def show(spread: MeanSd) -> str:
        values = [factor * value for value in (spread["mean"], spread["sd"]) if value is not None]
        return " ± ".join(map(fixed(digits_for(values, digits)), values))

    return show


def with_interval(value: float | None, ends: Sequence[float] | None, digits: int, sign: str = "") -> str:
    """Formats a value with its interval, if it has one, as in "71.20 [70.10, 72.30]". For `sign`, see `fixed`."""
    if value is None:
        return NOTHING
    if ends is None:
        return significant(value, digits, sign)
    # The interval sets the decimals: a mean near zero in a wide interval is not precise enough to need more.
    return "{} [{}, {}]".format(*map(fixed(digits_for(ends, digits), sign), (value, *ends)))


def difference_cell(difference: Comparison, digits: int = 3) -> str:
    """Formats a comparison's difference with its corrected interval, as in "−0.021 [−0.031, −0.011]"."""
    return with_interval(difference.mean, difference.interval, digits, "+")


def p_value(value: float) -> str:
    """Formats a p-value, as in "0.034" or "< 0.001"."""
    return "< 0.001" if value < 0.001 else f"{value:.3f}"


def count(value: float) -> str:
    """Formats a count, as in "434,816", "12.3 M" or "1.2 B"."""
    for unit, name in ((1e9, "B"), (1e6, "M")):
        if float(f"{value:.4g}") >= unit:
            return f"{value / unit:.4g} {name}"
    return f"{value:,.0f}"


def millions(parameters: float) -> str:
    """Formats a model's size with two digits, as in "0.43 M" or "110 M"."""
    rounded = float(f"{parameters / 1e6:.2g}")
    return f"{rounded:,g} M"


def value_range(values: Sequence[float], show: Callable[[float], str] = count) -> str:
    """Formats the minimum and the maximum, as in "100 to 300", or one number if both format the same."""
    return " to ".join(dict.fromkeys((show(min(values)), show(max(values)))))


def duration(seconds: float) -> str:
    """Formats a duration, as in "48 s", "12.3 min", "4.5 h" or "3.1 d"."""
    for unit, name in ((86400.0, "d"), (3600.0, "h"), (60.0, "min")):
        if seconds >= 1.5 * unit:
            return f"{seconds / unit:.1f} {name}"
    return f"{seconds:.0f} s"


def plural(number: int, noun: str) -> str:
    """Formats a number with its noun, as in "1 run" or "2 runs"."""
    return f"{number} {noun}" if number == 1 else f"{number:,} {noun}s"


def join(words: Iterable[str]) -> str:
    """Joins words, as in "a, b and c"."""
    *others, last = list(words) or [""]
    return f"{', '.join(others)} and {last}" if others else last
