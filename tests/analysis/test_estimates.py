"""Welch's test agrees with SciPy's, and constant values give no interval."""

import numpy as np
import pytest
from scipy import stats

from actbench.analysis.estimates import holm_corrected, paired, welch


@pytest.mark.parametrize(("n", "m"), [(2, 2), (5, 5), (6, 11), (12, 7)])
def test_welchs_test_is_scipys(n, m):
    random = np.random.default_rng(0)
    treatment, baseline = random.normal(3, 0.01, n).tolist(), random.normal(3, 0.002, m).tolist()
    estimate, expected = welch(treatment, baseline), stats.ttest_ind(treatment, baseline, equal_var=False)
    assert estimate.p_value == pytest.approx(expected.pvalue)
    assert estimate.interval() == pytest.approx(tuple(expected.confidence_interval()))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("n_variants", "noise", "gain", "low", "high"),
    [(1, 1, 0, 0, 0.05), (5, 1, 0, 0, 0.05), (5, 3, 0, 0.02, 0.07), (1, 1, 3, 0.3, 1)],
)
def test_two_runs_against_ten_give_few_false_verdicts_and_can_show_a_gain(n_variants, noise, gain, low, high):
    random = np.random.default_rng(0)
    n_verdicts = 0
    for baseline in random.normal(size=(600, 10)).tolist():
        family = [welch(runs, baseline) for runs in random.normal(gain, noise, (n_variants, 2)).tolist()]
        n_verdicts += any(p < 0.05 for p, _ in holm_corrected(family))
    assert low <= n_verdicts / 600 <= high


def test_runs_that_show_no_noise_give_no_interval():
    equal_but_for_rounding = paired([3.2812 - 3.2811, 3.2872 - 3.2871, 3.2769 - 3.2768])
    for estimate in (welch([1.0], [2.0, 3.0]), welch([1.0, 1.0], [2.0, 2.0]), equal_but_for_rounding):
        assert estimate.interval() is None and estimate.p_value is None


def test_equal_variances_have_an_interval_and_constant_values_have_none():
    treatment, baseline = [1.0, 2, 3, 4, 5, 6], [3.0, 4, 5, 6, 7, 8]
    assert welch(treatment, baseline).p_value == pytest.approx(stats.ttest_ind(treatment, baseline).pvalue)
    assert welch([1.0] * 6, [2.0] * 6).interval() is None
