"""Pairs, t-tests and Holm's correction: from the values of runs to the intervals that verdicts.py decides on."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from statistics import fmean, stdev, variance
from typing import TypeVar

from scipy import special

Interval = tuple[float, float]
Seed = TypeVar("Seed", int, str, tuple[int, int])

CONFIDENCE = 0.95
TAIL = (1 - CONFIDENCE) / 2


@dataclass(frozen=True)
class Estimate:
    """A difference of means. Its standard `error` is None for a single run, and where the runs do not vary."""

    mean: float
    error: float | None = None
    degrees: float = 0.0  # of freedom

    @property
    def p_value(self) -> float | None:
        """The two-sided p of the t-test against zero."""
        if self.error is None:
            return None
        return 2 * float(special.stdtr(self.degrees, -abs(self.mean) / self.error))

    def interval(self, tests: int = 1) -> Interval | None:
        """The t-interval at a level of 5 % / `tests`."""
        if self.error is None:
            return None
        half = -float(special.stdtrit(self.degrees, TAIL / tests)) * self.error
        return self.mean - half, self.mean + half


def pair_up(treatment: Mapping[Seed, float], baseline: Mapping[Seed, float]) -> dict[Seed, float]:
    """Treatment minus baseline for each seed that both have, in the order of the seeds."""
    return {seed: treatment[seed] - baseline[seed] for seed in sorted(treatment.keys() & baseline.keys())}


def paired(differences: Sequence[float]) -> Estimate:
    """The mean of the pairs' differences."""
    n = len(differences)
    if math.isclose(min(differences), max(differences)):  # equal up to rounding: a t-test would claim certainty
        return Estimate(fmean(differences))
    return Estimate(fmean(differences), stdev(differences) / math.sqrt(n), n - 1)


def welch(treatment: Sequence[float], baseline: Sequence[float]) -> Estimate:
    """Treatment minus baseline, for independent runs whose variances may differ (Welch 1947).

    A few runs may agree by chance, and against many runs Welch's test believes them: two against ten give 10 % of
    false verdicts. So with up to five runs on a side, the error is at least that of the pooled variance, and the
    degrees of freedom are at most three times that side's, a factor found by simulation. Sides of equal size are
    within both bounds anyway.
    """
    mean = fmean(treatment) - fmean(baseline)
    n, m = len(treatment), len(baseline)
    if min(n, m) < 2:
        return Estimate(mean)
    u, v = variance(treatment) / n, variance(baseline) / m  # the variances of the two means
    if u + v == 0:
        return Estimate(mean)
    weight = u / (u + v)
    error = math.sqrt(u + v)
    degrees = 1 / (weight**2 / (n - 1) + (1 - weight) ** 2 / (m - 1))
    if min(n, m) <= 5:
        pooled = (u * n * (n - 1) + v * m * (m - 1)) / (n + m - 2)
        error = max(error, math.sqrt(pooled / n + pooled / m))
        degrees = min(degrees, 3 * (min(n, m) - 1))
    return Estimate(mean, error, degrees)


def holm(p_values: Sequence[float | None]) -> list[float | None]:
    """Adjusts the p-values of tests that are reported together by Holm's method (1979); None marks a missing test.

    Rejecting at an adjusted p of 5 % or less keeps the family-wise error rate at or below 5 %.
    """
    tested = sorted((p, index) for index, p in enumerate(p_values) if p is not None)
    adjusted: list[float | None] = [None] * len(p_values)
    highest = 0.0
    for rank, (p, index) in enumerate(tested):
        adjusted[index] = highest = max(highest, min(1.0, (len(tested) - rank) * p))
    return adjusted


def holm_corrected(family: Sequence[Estimate]) -> list[tuple[float | None, Interval | None]]:
    """Each estimate's adjusted p, and the interval that agrees with it.

    The method tests the smallest of m p-values at 5 % / m, the next at 5 % / (m - 1), and so on, until one is too
    large. Each interval has the level at which its difference was tested; after that one, all share its level. So an
    interval excludes zero exactly if the adjusted p is at most 5 %. These are not simultaneous intervals: where many
    differences are real, all of them together cover the truth less often than 95 % of the time.
    """
    p_values = [estimate.p_value for estimate in family]
    adjusted = holm(p_values)
    not_rejected = sum(p > 1 - CONFIDENCE for p in adjusted if p is not None)
    intervals = []
    for estimate, own_p in zip(family, p_values, strict=True):
        remaining = sum(p >= (own_p or 0) for p in p_values if p is not None)
        intervals.append(estimate.interval(tests=max(remaining, not_rejected)))
    return list(zip(adjusted, intervals, strict=True))


def weighted_sum(terms: Sequence[tuple[float, Estimate]]) -> Estimate:
    """The sum of independent estimates, with the degrees of freedom of Satterthwaite (1946)."""
    mean = sum(weight * estimate.mean for weight, estimate in terms)
    variances = [((weight * estimate.error) ** 2, estimate.degrees) for weight, estimate in terms if estimate.error]
    if len(variances) < len(terms):
        return Estimate(mean)
    total = sum(variance for variance, _ in variances)
    return Estimate(mean, math.sqrt(total), total**2 / sum(variance**2 / degrees for variance, degrees in variances))
