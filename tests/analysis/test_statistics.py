"""The statistics against hand-computed cases, scipy and published numbers, and what they refuse to conclude."""

import math
import runpy

import numpy as np
import pytest
from scipy import stats

from actbench.analysis.compare import compare
from actbench.analysis.estimates import Estimate, holm_corrected
from actbench.analysis.rows import Comparison, Observation
from actbench.analysis.statistics import power, sd_interval, seeds_needed
from support.paths import ROOT
from support.rows import SETUP, comparison_of


def compared(mine, base):
    """Both sides have their values by (seed, repeat)."""
    observations = [
        Observation(setup=SETUP, activation=label, seed=seed, repeat=repeat, value=value)
        for label, values in (("mine", mine), ("base", base))
        for (seed, repeat), value in values.items()
    ]
    return compare(observations, [Comparison(SETUP, "mine", "base")])[0]


def test_a_difference_is_scipys_and_pairs_by_seed():
    random = np.random.default_rng(1)
    baseline = random.normal(5, 1, 8)
    treatment = baseline + random.normal(-0.05, 0.05, 8)
    mine, base = ({(seed, 0): value for seed, value in enumerate(side)} for side in (treatment, baseline))
    result = compared({(9, 0): 99.0, **dict(reversed(mine.items()))}, {**base, (8, 0): -99.0})
    expected = stats.ttest_rel(treatment, baseline)
    assert result.p_value == pytest.approx(expected.pvalue)
    assert result.interval_95 == pytest.approx([*expected.confidence_interval(0.95)])
    assert (result.pairs, result.dropped, result.reason) == (8, 2, "")


def test_the_pretraining_seed_is_the_unit():
    """Within-seed means 1 and 3: n is 2, however many fine-tunings there were; a pair shares both seeds."""
    treatment = {(0, 0): 0.5, (0, 1): 1.5, (0, 2): 1.0, (1, 0): 3.0}
    result = compared({**treatment, (0, 7): 100.0}, {**dict.fromkeys(treatment, 0.0), (1, 5): -50.0})
    assert (result.pairs, result.dropped, result.mean) == (2, 2, pytest.approx(2.0))
    assert result.interval_95 == pytest.approx((2 - 12.7062, 2 + 12.7062), rel=1e-4)


def test_finetuning_seeds_of_one_pretrained_model_give_an_interval_but_no_verdict():
    result = compared({(0, 0): 1.0, (0, 1): 1.1, (0, 2): 1.3}, {(0, repeat): 0.0 for repeat in range(3)})
    assert result.interval == pytest.approx(stats.ttest_1samp([1.0, 1.1, 1.3], 0).confidence_interval())
    assert (result.verdict, result.holm_p) == ("not tested", None)


def test_too_few_or_equal_differences_have_no_interval():
    equal = comparison_of([i + 0.1 - i for i in range(6)])
    results = [compared({(0, 0): 1.0}, {(1, 0): 1.0}), comparison_of([0.5]), equal]
    assert [result.verdict for result in results] == ["too few seeds", "too few seeds", "not shown"]
    assert {(result.interval, result.p_value) for result in results} == {(None, None)}


def test_two_pairs_can_give_a_verdict():
    assert (comparison_of([1.0, 1.01]).verdict, comparison_of([1.0, 1.2]).verdict) == ("worse", "not shown")


@pytest.mark.slow
def test_the_manual_shows_the_simulated_coverage():
    table = runpy.run_path(str(ROOT / "benchmarks" / "coverage.py"))["table"]()
    assert table in (ROOT / "docs/statistics.md").read_text(encoding="utf-8")


def test_holm_by_hand():
    """4 x 0.005; 3 x 0.01; 2 x 0.03; 1 x 0.04, which may not fall below its smaller neighbour's 0.06."""

    def holm(*p_values):
        return [p for p, _ in holm_corrected([Estimate(stats.t.isf(p / 2, 5), 1.0, 5) for p in p_values])]

    assert holm(0.01, 0.04, 0.03, 0.005) == pytest.approx([0.03, 0.06, 0.06, 0.02])
    assert holm(0.01, 0.01) == pytest.approx([0.02, 0.02]) and holm(0.9, 0.8) == [1.0, 1.0]


def test_power_and_the_seeds_that_an_effect_needs():
    """The seeds are G*Power's for a two-sided paired t-test at 5 % and a power of 80 %."""
    seeds = {0.2: 199, 0.5: 34, 0.8: 15, 5.0: 3, 1e-5: None}
    assert {d_z: seeds_needed(d_z, 1.0, 20)[0] for d_z in seeds} == seeds
    x = np.random.default_rng(0).normal(0.9, 1.0, (20_000, 6))
    assert power(0.9, 1.0, 6) == pytest.approx(np.mean(stats.ttest_1samp(x, 0.0, axis=1).pvalue <= 0.05), abs=0.01)
    assert power(0.0, 2.0, 5) == pytest.approx(0.05)
    tails = [math.sqrt(2 / (-2 * math.log(tail))) for tail in (0.025, 0.975)]  # chi-squared with 2 degrees of freedom
    assert sd_interval(1.0, 3) == pytest.approx(tails)


@pytest.mark.parametrize(("d", "sd", "n", "target"), [(0.5, 1.0, 3, 0.8), (0.05, 0.2, 30, 0.99), (0.3, 3.0, 6, 0.1)])
def test_the_seeds_needed_have_the_requested_power(d, sd, n, target):
    seeds, low, high = seeds_needed(d, sd, n, target)
    assert low <= seeds <= high and power(d, sd, seeds - 1) < target <= power(d, sd, seeds)
