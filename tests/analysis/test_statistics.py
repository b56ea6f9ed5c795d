"""The statistics against hand-computed cases, scipy and published numbers, and what they refuse to conclude."""

import itertools
import math
import runpy

import numpy as np
import pytest
from scipy import stats

from actbench.analysis import statistics
from actbench.analysis.estimates import holm
from actbench.analysis.statistics import minimum_detectable, paired_difference, power, seeds_needed
from support.paths import ROOT


def difference(*values):
    """Of pairs that differ by so much."""
    return paired_difference(dict(enumerate(values)), dict.fromkeys(range(len(values)), 0.0))


def test_a_difference_is_scipys_and_pairs_by_seed():
    random = np.random.default_rng(1)
    baseline = random.normal(5, 1, 8)
    treatment = baseline + random.normal(-0.05, 0.05, 8)
    by_seed = dict(reversed(list(enumerate(treatment))))
    result = paired_difference({**by_seed, 9: 99.0}, {**dict(enumerate(baseline)), 8: -99.0})
    expected = stats.ttest_rel(treatment, baseline)
    assert result.p_value == pytest.approx(expected.pvalue)
    assert result.interval_95 == pytest.approx([*expected.confidence_interval(0.95)])
    assert (result.pairs, result.dropped, result.caution) == (8, 2, "")


def test_the_pretraining_seed_is_the_unit():
    """Within-seed means 1 and 3: n is 2, however many fine-tunings there were; a pair shares both seeds."""
    treatment = {(0, 0): 0.5, (0, 1): 1.5, (0, 2): 1.0, (1, 0): 3.0}
    baseline = {**dict.fromkeys(treatment, 0.0), (1, 5): -50.0}
    result = paired_difference({**treatment, (0, 7): 100.0}, baseline, statistics.mean_by_pretraining)
    assert (result.pairs, result.dropped, result.mean) == (2, 2, pytest.approx(2.0))
    assert result.interval_95 == pytest.approx((2 - 12.7062, 2 + 12.7062), rel=1e-4)


def test_too_few_or_equal_differences_have_no_interval():
    cases = {
        "no seed in common": paired_difference({0: 1.0}, {1: 1.0}),
        "one seed: no interval": difference(0.5),
        "equal differences: no interval": difference(*(i + 0.1 - i for i in range(6))),
    }
    for caution, result in cases.items():
        assert (result.interval_95, result.p_value, result.caution) == (None, None, caution)


def test_resamples_that_are_constant_up_to_rounding_do_not_widen_the_bootstrap():
    right, gains = np.array([143, 136, 149, 160, 153, 137]), np.array([2, 2, 2, 2, 1, 0])
    scores = (dict(enumerate(100 * (answers / 277))) for answers in (right + gains, right))
    assert max(map(abs, paired_difference(*scores).bootstrap_interval_95)) < 2


def test_six_pairs_are_needed_however_small_p():
    five, six = (difference(*(1 + 1e-3 * i for i in range(n))) for n in (5, 6))
    assert five.p_value < 1e-6
    assert (five.is_significant, five.caution, five.bootstrap_interval_95) == (False, "too few seeds", None)
    assert six.is_significant and six.caution == "" and six.bootstrap_interval_95 is not None


def test_the_permutation_test_counts_all_signs():
    """Twice the smaller tail among all choices of signs, ties included."""
    random = np.random.default_rng(3)
    cases = [[1.0, 2.0, -0.5], [*[0.0] * 5, -1.2, -2.5, 3.7], *(random.integers(-9, 9, n) / 10 for n in range(2, 9))]
    for values in (*cases, random.normal(0.9, 1, 15)):
        signed = np.mean(np.array(list(itertools.product((1, -1), repeat=len(values)))) * values, 1)
        tails = np.mean(signed >= np.mean(values) - 1e-9), np.mean(signed <= np.mean(values) + 1e-9)
        expected = pytest.approx(min(1.0, 2 * min(tails)), abs=1e-9 if len(values) < 14 else 0.005)
        assert statistics.permutation_p(values) == expected
    for n, least in ((3, 0.25), (6, 0.03125), (40, 2e-4)):
        result = difference(*(1 + 0.01 * i for i in range(n)))
        assert [result.least_permutation_p, result.permutation_p] == pytest.approx([least, least])


def test_the_reported_intervals_cover_the_truth_and_the_rejected_ones_do_not(monkeypatch):
    """Small versions of the simulations in benchmarks/coverage.py."""
    simulation = runpy.run_path(str(ROOT / "benchmarks" / "coverage.py"))
    coverage, methods = simulation["coverage"], simulation["METHODS"]
    normal, skewed = np.random.default_rng(0).normal(size=(300, 4)), np.random.default_rng(1).exponential(size=(600, 8))
    assert coverage(methods["t"], normal) > 0.92 and coverage(methods["percentile"], normal) < 0.87
    assert coverage(methods["studentised"], skewed - 1) > max(0.9, coverage(methods["t"], skewed - 1) + 0.02)
    monkeypatch.setattr("actbench.analysis.aggregates.RESAMPLES", 399)
    assert min(simulation["reported_coverage"](8, 150, 0.98)) > 0.89, "over tasks whose scores are correlated"
    monkeypatch.setitem(simulation["studentised"].__globals__, "RESAMPLES", statistics.RESAMPLES)
    simulated = np.ravel(simulation["studentised"](skewed[:1]))
    assert statistics.studentised_interval(skewed[0]) == pytest.approx(simulated), "the simulation is of this interval"


def test_the_effect_size_by_hand_and_on_average():
    """Mean 2, sd 1, n 3: J(2) = Gamma(1) / (sqrt(1) Gamma(1/2)) = 1 / sqrt(pi)."""
    assert difference(1.0, 2.0, 3.0).d_z == pytest.approx(2 / math.sqrt(math.pi))
    assert difference(1.0, 2.0).d_z is None, "of two pairs the ratio has no mean to correct"
    x = np.random.default_rng(0).normal(0.8, 1, (40_000, 5))
    assert statistics.hedges_factor(4) * (x.mean(1) / x.std(1, ddof=1)).mean() == pytest.approx(0.8, abs=0.02)


@pytest.mark.parametrize("values", [(1, 2, 4), (-3, 1, 2), (-90, -100, -99, -95), (0.01, -0.02, 0.05, 0.04, 0.03)])
def test_the_effect_sizes_interval_inverts_the_noncentral_t(values):
    n, t = len(values), stats.ttest_1samp(values, 0.0).statistic
    centers = np.multiply(difference(*values).d_z_interval_95, math.sqrt(n))
    assert stats.nct.cdf(t, n - 1, centers) == pytest.approx([0.975, 0.025], abs=1e-4)


def test_holm_by_hand():
    """4 x 0.005; 3 x 0.01; 2 x 0.03; 1 x 0.04, which may not fall below its smaller neighbour's 0.06."""
    adjusted = holm([0.01, 0.04, None, 0.03, 0.005])
    assert adjusted == [pytest.approx(x) if x else None for x in (0.03, 0.06, 0, 0.06, 0.02)]
    assert holm([None, 0.04]) == [None, 0.04] and holm([0.9, 0.8]) == [1.0, 1.0]


def test_power_and_the_seeds_that_an_effect_needs():
    """The seeds are G*Power's for a two-sided paired t-test at 5 % and a power of 80 %, and never fewer than six."""
    seeds = {0.2: 199, 0.5: 34, 0.8: 15, 5.0: 6, 1e-5: None}
    assert {d_z: seeds_needed(d_z, 1.0, 20)[0] for d_z in seeds} == seeds
    x = np.random.default_rng(0).normal(0.9, 1.0, (20_000, 6))
    assert power(0.9, 1.0, 6) == pytest.approx(np.mean(stats.ttest_1samp(x, 0.0, axis=1).pvalue <= 0.05), abs=0.01)
    assert power(0.0, 2.0, 5) == pytest.approx(0.05)
    tails = [math.sqrt(2 / (-2 * math.log(tail))) for tail in (0.025, 0.975)]  # chi-squared with 2 degrees of freedom
    assert statistics.sd_interval(1.0, 3) == pytest.approx(tails)


@pytest.mark.parametrize(("d", "sd", "n", "target"), [(0.5, 1.0, 3, 0.8), (0.05, 0.2, 30, 0.99), (0.3, 3.0, 6, 0.1)])
def test_seeds_and_detectable_differences_have_the_requested_power(d, sd, n, target):
    seeds, low, high = seeds_needed(d, sd, n, target)
    assert low <= seeds <= high and power(d, sd, seeds - 1) < target <= power(d, sd, seeds)
    visible, low, high = minimum_detectable(sd, n, target)
    assert power(visible, sd, n) == pytest.approx(target, abs=1e-6) and low < visible < high
