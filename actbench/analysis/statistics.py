"""The spread of values, the seeds that a test needs, and the confidence interval of a ratio."""

import math
from bisect import bisect_left
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from statistics import fmean, stdev

import numpy as np

from actbench.analysis.estimates import TAIL, Estimate, Interval
from actbench.analysis.verdicts import FEWEST_SEEDS

MAX_SEEDS = 10_000  # upper limit of the search in `seeds_needed`


@dataclass(frozen=True)
class Spread:
    """A mean over independent seeds; `sd` is the sample standard deviation (n - 1), None for a single value."""

    mean: float
    sd: float | None
    seeds: int


def spread(values: Iterable[float]) -> Spread:
    """Returns mean, standard deviation and count of independent values. Raises ValueError without any."""
    numbers = [float(value) for value in values]
    return Spread(fmean(numbers), stdev(numbers) if len(numbers) > 1 else None, len(numbers))


def half_width(sd: float, n: int, tests: int = 1) -> float:
    """Returns the half-width of the t-interval of a mean of n values, at a significance level of 5% / `tests`."""
    interval = Estimate(0.0, sd / math.sqrt(n), n - 1).interval(tests)
    assert interval is not None
    return interval[1]


def power(difference: float, sd: float, n: int) -> float:
    """Returns the probability that the paired t-test over n seeds detects a true `difference` at the 5% level.

    `sd` is the standard deviation of paired differences (Cohen 1988, *Statistical Power Analysis for the Behavioral
    Sciences*, ch. 2). It must be positive, and n at least 2.
    """
    from scipy import stats  # slow to import

    critical = float(stats.t.isf(TAIL, n - 1))
    center = abs(difference) / sd * math.sqrt(n)
    other_tail = np.nan_to_num(stats.nct.cdf(-critical, n - 1, center))  # scipy can return NaN near 0
    return float(stats.nct.sf(critical, n - 1, center) + other_tail)


def sd_interval(sd: float, n: int) -> Interval:
    """Returns the 95% confidence interval of the true standard deviation, given `sd` of n normal values."""
    from scipy import stats

    low, high = (sd * math.sqrt((n - 1) / float(stats.chi2.ppf(q, n - 1))) for q in (1 - TAIL, TAIL))
    return low, high


def seeds_needed(difference: float, sd: float, n: int, target: float = 0.8) -> tuple[int | None, ...]:
    """Returns the number of seeds needed to detect `difference` with power `target`. `sd` was measured on `n` pairs.

    Returns three numbers: one for `sd`, and one for each end of its confidence interval. Each is at least
    FEWEST_SEEDS, or None if more than MAX_SEEDS would be needed.
    """
    numbers = range(FEWEST_SEEDS, MAX_SEEDS + 1)
    indices = (
        bisect_left(numbers, target, key=partial(power, difference, value)) for value in (sd, *sd_interval(sd, n))
    )
    return tuple(numbers[index] if index < len(numbers) else None for index in indices)


def ratio_interval(numerators: Sequence[float], denominators: Sequence[float], critical_t: float) -> Interval | None:
    """Returns the confidence interval of the ratio of two means of paired values (Fieller 1954).

    It contains every r for which a t-test does not reject that `numerators - r * denominators` has a mean of zero.
    Returns None unless the mean of `denominators` is significantly above zero.
    """
    top, bottom = float(np.mean(numerators)), float(np.mean(denominators))
    noise = np.cov(numerators, denominators) * critical_t**2 / len(numerators)
    # The test accepts r where a r² - 2 b r + c ≤ 0.
    a = bottom**2 - noise[1, 1]
    b = top * bottom - noise[0, 1]
    c = top**2 - noise[0, 0]
    if bottom <= 0 or a <= 0:
        return None
    root = math.sqrt(max(0.0, b**2 - a * c))
    return float((b - root) / a), float((b + root) / a)
