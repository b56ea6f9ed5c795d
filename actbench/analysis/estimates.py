"""Paired differences, t-tests and Holm's correction. verdicts.py turns the confidence intervals into verdicts."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import fmean, stdev, variance

Interval = tuple[float, float]

CONFIDENCE = 0.95
TAIL = (1 - CONFIDENCE) / 2


@dataclass(frozen=True)
class Estimate:
    """A difference of means. Its standard `error` is None for a single run, and where the runs do not vary."""

    mean: float
    error: float | None = None
    degrees: float = 0.0  # degrees of freedom

    @property
    def p_value(self) -> float | None:
        """The two-sided p-value of the t-test against zero."""
        if self.error is None:
            return None
        from scipy import special  # slow to import, and a single pair of runs does not need it

        return 2 * float(special.stdtr(self.degrees, -abs(self.mean) / self.error))

    def interval(self, tests: int = 1) -> Interval | None:
        """Returns the t-interval at a significance level of 5% / `tests`. The default is the 95% CI."""
        if self.error is None:
            return None
        from scipy import special

        half = -float(special.stdtrit(self.degrees, TAIL / tests)) * self.error
        return self.mean - half, self.mean + half


def paired(differences: Sequence[float]) -> Estimate:
    """Returns the mean of the paired differences, with its standard error."""
    n = len(differences)
    if math.isclose(min(differences), max(differences)):  # equal up to rounding: a t-test would claim certainty
        return Estimate(fmean(differences))
    return Estimate(fmean(differences), stdev(differences) / math.sqrt(n), n - 1)


def welch(treatment: Sequence[float], baseline: Sequence[float]) -> Estimate:
    """Estimates treatment minus baseline from independent runs whose variances may differ (Welch 1947).

    A few runs may be close together by chance, and Welch's test then underestimates their variance: two runs against
    ten give 10% false positives. So if a side has five runs or fewer, the standard error is at least the pooled one,
    and the degrees of freedom are capped at 3 (k - 1), where k is the smaller side's number of runs. The factor of
    three was found by simulation. Neither limit has an effect if both sides have the same number of runs.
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


def holm_corrected(family: Sequence[Estimate]) -> list[tuple[float, Interval | None]]:
    """Returns each estimate's Holm-adjusted p-value, and the confidence interval that is consistent with it.

    Rejecting at an adjusted p of 5% or less keeps the family-wise error rate at or below 5% (Holm 1979).

    Holm's method tests the smallest of m p-values at 5% / m, the next at 5% / (m - 1), and so on, until a test fails to
    reject. Each interval uses the significance level at which its difference was tested. The differences after the
    first non-rejection all use the level of that test. So an interval excludes zero if and only if the adjusted p-value
    is at most 5%. These are not simultaneous intervals: if many differences are real, their joint coverage is below
    95%.
    """
    p_values = [1.0 if estimate.p_value is None else estimate.p_value for estimate in family]
    n_remaining = {p: sum(other >= p for other in p_values) for p in p_values}  # the tests left at each step
    adjusted = [min(1.0, max(n * smaller for smaller, n in n_remaining.items() if smaller <= p)) for p in p_values]
    not_rejected = sum(p > 1 - CONFIDENCE for p in adjusted)
    tests = [max(n_remaining[p], not_rejected) for p in p_values]
    return list(zip(adjusted, map(Estimate.interval, family, tests, strict=True), strict=True))


def weighted_sum(terms: Sequence[tuple[float, Estimate]]) -> Estimate:
    """Returns the weighted sum of independent estimates, with the degrees of freedom of Satterthwaite (1946)."""
    mean = sum(weight * estimate.mean for weight, estimate in terms)
    variances = [((weight * estimate.error) ** 2, estimate.degrees) for weight, estimate in terms if estimate.error]
    if len(variances) < len(terms):
        return Estimate(mean)
    total = sum(variance for variance, _ in variances)
    return Estimate(mean, math.sqrt(total), total**2 / sum(variance**2 / degrees for variance, degrees in variances))
