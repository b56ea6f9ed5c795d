"""Paired statistics over seeds, as pure functions of numbers.

Two runs with the same seed differ only in the activation, so the seed's shared effect cancels in their difference. The
independent unit is the pre-training seed: differences of fine-tuned runs are averaged within each pre-training seed
before they are tested.

Confidence intervals are t-intervals, which keep their nominal coverage with few seeds. benchmarks/coverage.py compares
them with bootstrap intervals, and docs/statistics.md shows the numbers.
"""

import math
from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import groupby
from statistics import fmean, stdev
from typing import Any

import numpy as np
from scipy import optimize, special, stats

from actbench.analysis.estimates import CONFIDENCE, TAIL, Estimate, Interval, holm_corrected, pair_up, paired
from actbench.analysis.verdicts import ENOUGH_PAIRS, Policy, Verdict, Withheld, decide, lies_within

Aggregate = Callable[[Mapping[Any, float]], Mapping[Any, float]]  # reduces values by seed to independent samples

RESAMPLES = 9_999  # a permutation test is exact up to 13 pairs, 2**13 = 8192; above, it samples this many sign flips
RANDOM_SEED = 0  # fixed, so that the same runs give the same numbers
MAX_T = 1e4  # scipy's noncentral t distribution fails for larger t statistics
MAX_SEEDS = 10_000  # upper limit of the search in `seeds_needed`


@dataclass(frozen=True)
class Spread:
    """A mean over independent seeds; `sd` is the sample standard deviation (n - 1), None for a single value."""

    mean: float
    sd: float | None
    seeds: int


@dataclass(frozen=True, kw_only=True)
class Difference:
    """Treatment minus baseline over pairs of runs, with its uncertainty.

    There are three versions of the t-interval of the mean:

    - `interval_95` is the ordinary 95% confidence interval, without correction for multiple comparisons.
    - `interval` is widened by Holm's correction for a family of `tests` comparisons, and excludes zero if and only if
      `holm_p` is at most 5%. For a single comparison it equals `interval_95`.
    - `bounds` is what verdicts use. It equals `interval`, except that it is (0, 0) instead of None if every paired
      difference is zero.

    A field is None if there are too few pairs: `mean` needs one pair, the t-intervals and `p_value` need two, `d_z`
    needs three, and the studentised bootstrap interval needs six. The t-intervals are also None if all paired
    differences are equal. After Welch's test of unpaired runs, `pairs` is 0, and `interval` is set but `interval_95` is
    not.
    """

    mean: float | None = None
    sd: float | None = None  # standard deviation of the paired differences
    interval_95: Interval | None = None
    """the 95% confidence interval of the mean, not corrected for multiple comparisons"""
    bootstrap_interval_95: Interval | None = None
    p_value: float | None = None
    holm_p: float | None = None  # adjusted by Holm's method for all comparisons that are reported together
    permutation_p: float | None = None
    least_permutation_p: float | None = None  # the smallest p-value that the permutation test could have given
    d_z: float | None = None
    d_z_interval_95: Interval | None = None
    pairs: int
    dropped: int  # runs that were left out because they have no paired run
    caution: str  # why the result is inconclusive, or empty
    tests: int = 1  # the number of comparisons in its family for Holm's correction
    interval: Interval | None = None
    """`interval_95` widened by Holm's correction (see `corrected`); the two are equal for a single comparison"""
    margin: float | None = None  # the equivalence margin: smaller differences are negligible. None for a score
    withheld: Withheld | None = None  # reported instead of a verdict, for the reason in `caution`

    @property
    def is_significant(self) -> bool:
        """Whether the difference can get a verdict, and its Holm-adjusted p-value is at most 5%."""
        p = self.p_value if self.holm_p is None else self.holm_p
        return not self.withheld and self.pairs >= ENOUGH_PAIRS and p is not None and p <= 1 - CONFIDENCE

    @property
    def estimate(self) -> Estimate:
        """The mean difference and its standard error."""
        if self.mean is None or self.sd is None:
            return Estimate(self.mean or 0.0)
        return Estimate(self.mean, self.sd / math.sqrt(self.pairs), self.pairs - 1)

    @property
    def bounds(self) -> Interval | None:
        """The interval that verdicts use: `interval`, but (0, 0) instead of None if every paired difference is zero.

        Identical results have no variance and so no t-interval, but should still count as equivalent.
        """
        return (0.0, 0.0) if self.interval is None and self.mean == 0 else self.interval

    @property
    def is_within_margin(self) -> bool:
        """Whether `bounds` lies entirely within ± `margin`."""
        return lies_within(self.bounds, self.margin)

    def verdict(self, policy: Policy, *, has_failures: bool = False) -> Verdict:
        """Returns "runs failed" if `has_failures`, else `withheld` if that is set, else the verdict under `policy`."""
        if has_failures:
            return "runs failed"
        return self.withheld or decide(self.bounds, self.pairs, policy)

    @property
    def loss_verdict(self) -> Verdict:
        """The verdict if the values are losses (lower is better), with this difference's `margin`."""
        return self.verdict(Policy(margin=self.margin))

    @property
    def is_level(self) -> bool:
        """Whether the two sides are equivalent: the confidence interval includes zero, and lies within the margin."""
        return self.loss_verdict == "level"


def spread(values: Iterable[float]) -> Spread:
    """Returns mean, standard deviation and count of independent values. Raises ValueError without any, or for NaN."""
    numbers = _finite(values)
    return Spread(fmean(numbers), stdev(numbers) if len(numbers) > 1 else None, len(numbers))


def mean_by_pretraining(values: Mapping[tuple[int, int], float]) -> dict[int, float]:
    """Averages {(pre-training seed, fine-tuning seed): value} within each pre-training seed."""
    by_seed = groupby(sorted(values), key=lambda seeds: seeds[0])
    return {seed: fmean(values[seeds] for seeds in group) for seed, group in by_seed}


def paired_difference(
    treatment: Mapping[Any, float], baseline: Mapping[Any, float], aggregate: Aggregate = dict
) -> Difference:
    """Returns the difference between two activations, from their values by seed. Seeds that one side lacks are dropped.

    `aggregate` turns the pairs' differences into independent ones: `mean_by_pretraining` for fine-tuned runs.
    """
    values = _finite(aggregate(pair_up(treatment, baseline)).values())
    dropped = len(treatment.keys() ^ baseline.keys())
    return with_second_opinions(replace(t_test(values), dropped=dropped), values)


def with_second_opinions(difference: Difference, values: Sequence[float]) -> Difference:
    """Adds a bootstrap interval, a permutation test and an effect size. `values` are the paired differences."""
    if difference.mean is None or difference.sd is None:
        return difference
    d_z, d_z_interval = effect_size(difference.mean, difference.sd, len(values))
    return replace(
        difference,
        bootstrap_interval_95=studentised_interval(values) if len(values) >= ENOUGH_PAIRS else None,
        permutation_p=permutation_p(values),
        d_z=d_z,
        d_z_interval_95=d_z_interval,
    )


def t_test(differences: Iterable[float]) -> Difference:
    """Runs a t-test of the mean of independent differences against zero. A verdict needs no other statistic."""
    values = _finite(differences)
    n = len(values)
    if n == 0:
        return Difference(pairs=0, dropped=0, caution="no seed in common")
    mean, least = fmean(values), max(2 / 2**n, 2 / (RESAMPLES + 1))
    difference = partial(Difference, mean=mean, least_permutation_p=least, pairs=n, dropped=0)
    if n == 1:
        return difference(caution="one seed: no interval")
    estimate = paired(values)
    if estimate.error is None:
        return difference(caution="equal differences: no interval")
    return difference(
        sd=stdev(values),
        interval_95=estimate.interval(),
        interval=estimate.interval(),
        p_value=estimate.p_value,
        caution="too few seeds" if n < ENOUGH_PAIRS else "",
    )


def half_width(sd: float, n: int, tests: int = 1) -> float:
    """Returns the half-width of the t-interval of a mean of n values, at a significance level of 5% / `tests`."""
    return -float(special.stdtrit(n - 1, TAIL / tests)) * sd / math.sqrt(n)


def _finite(values: Iterable[float]) -> list[float]:
    numbers = [float(value) for value in values]
    if not all(map(math.isfinite, numbers)):
        raise ValueError("statistics need finite numbers")
    return numbers


def permutation_p(differences: Sequence[float]) -> float:
    """Returns the two-sided p-value of the sign-flip test, which ranks the mean among all 2**n sign assignments."""
    values = np.asarray(differences)
    result = stats.permutation_test(
        (values / (np.abs(values).max() or 1.0),),
        lambda signed, axis: np.mean(signed, axis=axis).round(12),  # rounding errors must not break ties
        permutation_type="samples",
        vectorized=True,
        n_resamples=RESAMPLES,
        rng=RANDOM_SEED,
    )
    return float(result.pvalue)


def studentised_interval(differences: Sequence[float]) -> Interval:
    """Returns the mean's bootstrap-t interval (Efron & Tibshirani 1993, *An Introduction to the Bootstrap*, 12.5)."""
    values = np.asarray(differences)
    n = len(values)
    resampled = values[np.random.default_rng(RANDOM_SEED).integers(0, n, (RESAMPLES, n))]
    error, errors = (x.std(axis=-1, ddof=1) / math.sqrt(n) for x in (values, resampled))
    varied = errors > 1e-9 * error  # t is undefined for a resample that is constant up to rounding
    t = (resampled.mean(1) - values.mean())[varied] / errors[varied]
    low, high = np.quantile(t, [TAIL, 1 - TAIL])
    return float(values.mean() - high * error), float(values.mean() - low * error)


def effect_size(mean: float, sd: float, n: int) -> tuple[float, Interval] | tuple[None, None]:
    """Returns d_z = mean / sd of n paired differences, and its confidence interval; both are None if n < 3.

    Hedges' factor corrects the bias of d_z (Hedges 1981, *Distribution theory for Glass's estimator of effect size*,
    eq. 6e). The interval inverts the noncentral t distribution (Cumming & Finch 2001), and so excludes zero where the
    t-interval of the mean does.
    """
    t = mean / sd * math.sqrt(n)
    if n < 3 or abs(t) > MAX_T:
        return None, None

    def noncentrality(probability: float) -> float:
        def excess(center: float) -> float:  # scipy can return NaN for probabilities near 0
            return float(np.nan_to_num(stats.nct.cdf(abs(t), n - 1, center))) - probability

        return float(optimize.brentq(excess, float(stats.norm.ppf(TAIL)) - 1, 10 + 3 * abs(t)))

    low, high = noncentrality(1 - TAIL) / math.sqrt(n), noncentrality(TAIL) / math.sqrt(n)
    return hedges_factor(n - 1) * mean / sd, (low, high) if t >= 0 else (-high, -low)


def hedges_factor(degrees: int) -> float:
    """Returns J(degrees of freedom), the factor that makes mean / sd unbiased."""
    return math.exp(special.gammaln(degrees / 2) - special.gammaln((degrees - 1) / 2)) / math.sqrt(degrees / 2)


def corrected(family: Sequence[Difference]) -> list[Difference]:
    """Returns the differences with p-values and confidence intervals corrected as one family by Holm's method."""
    corrections = holm_corrected([difference.estimate for difference in family])
    tests = sum(p is not None for p, _ in corrections)
    return [
        replace(difference, holm_p=p, tests=tests, interval=interval)
        for difference, (p, interval) in zip(family, corrections, strict=True)
    ]


def power(difference: float, sd: float, n: int) -> float:
    """Returns the probability that the paired t-test over n seeds detects a true `difference` at the 5% level.

    `sd` is the standard deviation of paired differences (Cohen 1988, *Statistical Power Analysis for the Behavioral
    Sciences*, ch. 2). It must be positive, and n at least 2.
    """
    critical = float(stats.t.isf(TAIL, n - 1))
    center = abs(difference) / sd * math.sqrt(n)
    other_tail = np.nan_to_num(stats.nct.cdf(-critical, n - 1, center))  # scipy can return NaN near 0
    return float(stats.nct.sf(critical, n - 1, center) + other_tail)


def sd_interval(sd: float, n: int) -> Interval:
    """Returns the 95% confidence interval of the true standard deviation, given `sd` of n normal values."""
    low, high = (sd * math.sqrt((n - 1) / float(stats.chi2.ppf(q, n - 1))) for q in (1 - TAIL, TAIL))
    return low, high


def seeds_needed(difference: float, sd: float, n: int, target: float = 0.8) -> tuple[int | None, ...]:
    """Returns the number of seeds needed to detect `difference` with power `target`. `sd` was measured on `n` pairs.

    Returns three numbers: one for `sd`, and one for each end of its confidence interval. Each is at least
    ENOUGH_PAIRS, or None if more than MAX_SEEDS would be needed.
    """
    numbers = range(ENOUGH_PAIRS, MAX_SEEDS + 1)
    indices = (
        bisect_left(numbers, target, key=partial(power, difference, value)) for value in (sd, *sd_interval(sd, n))
    )
    return tuple(numbers[index] if index < len(numbers) else None for index in indices)


def minimum_detectable(sd: float, n: int, target: float = 0.8) -> tuple[float, ...]:
    """Returns the smallest difference that `n` seeds detect with the power `target`.

    Returns three numbers: one for `sd`, and one for each end of its confidence interval.
    """
    ratio = float(optimize.brentq(lambda ratio: power(ratio, 1.0, n) - target, 0.0, 1000.0))
    return tuple(ratio * value for value in (sd, *sd_interval(sd, n)))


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
