"""One verdict on a claim that several experiments have tested."""

import pytest
from scipy import stats

from actbench.analysis.estimates import Estimate
from actbench.analysis.pooling import merged_by_seed, pooled_verdict


def test_a_seed_counts_once_however_many_experiments_have_it():
    merged = merged_by_seed([{0: 1.0, 1: 2.0, 2: 6.0}, {0: 3.0, 1: 4.0, 3: 5.0}])
    assert (merged.mean, merged.degrees) == (4, 3)
    assert merged.p_value == pytest.approx(stats.ttest_1samp([2, 3, 6, 5], 0).pvalue)


@pytest.mark.parametrize(
    ("pooled", "by_setup", "better", "verdict"),
    [
        (-5, [-5, -5], "lower", "supported"),
        (-5, [-5, -5], "higher", "refuted"),
        (0, [-5, 5], "lower", "depends on the set-up"),
        (-5, [-9, -9, 5], "lower", "depends on the set-up"),
        (-5, [-9, 2.8], "lower", "supported"),  # 2.8 is significant alone (2.57), but not as one of two (3.16)
        (0, [-1, 1], "lower", "not supported"),
    ],
)
def test_opposite_effects_are_not_averaged(pooled, by_setup, better, verdict):
    """The means are in standard errors."""
    estimates = [Estimate(mean, 1.0, 5) for mean in by_setup]
    assert pooled_verdict(Estimate(pooled, 1.0, 5), estimates, better) == verdict
