"""Verdicts, corrections and ratios in cases that are small enough to work out by hand."""

import math

import pytest

from actbench.analysis.exchange import Worth, in_tokens, token_equivalent
from actbench.analysis.results import compare_runs
from actbench.analysis.statistics import Spread, ratio_interval, spread
from support import fake_runs
from support.rows import comparison_of, family_of

# Two-sided critical values of t with 5 degrees of freedom, at 5 % divided by 1, 2 and 3.
T_1, T_2, T_3 = 2.5706, 3.1634, 3.5341


def pairs(mean, error):
    """Six differences with this mean and this standard error."""
    return [mean + sign * error * math.sqrt(5) for sign in (1, -1) * 3]


def measured(mean, error=1.0):
    """With a margin of 10, and an interval of the mean ± 2.57 errors."""
    return comparison_of(pairs(mean, error), margin=10.0)


@pytest.mark.parametrize(
    ("mean", "error", "verdict"),
    [
        (7, 1, "worse"),  # [4.4, 9.6]
        (8, 1, "worse"),  # [5.4, 10.6]
        (-7, 1, "better"),
        (2, 3, "level"),  # [-5.7, 9.7]
        (-8, 1, "better"),
        (3, 3, "not shown"),  # [-4.7, 10.7]
        (-3, 3, "not shown"),
        (0, 0, "level"),
        (30, 0, "not shown"),
    ],
)
def test_equivalence_needs_zero_within_the_interval_and_both_ends_within_the_margin(mean, error, verdict):
    assert measured(mean, error).verdict == verdict


def test_a_spread_needs_two_values():
    assert (spread([3]), spread([1, 3])) == (Spread(3, None, 1), Spread(2, math.sqrt(2), 2))


@pytest.mark.parametrize(
    ("means", "half_widths"),
    [
        ((9, 8, 7), (T_3, T_2, T_1)),
        ((9, 3, 2.8), (T_3, T_2, T_2)),  # 3 fails at its level, so 2.8 is not tested at the next, which it would pass
        ((3.4, 3.3, 2.8), (T_3, T_3, T_3)),
    ],
)
def test_after_holms_first_failure_all_intervals_keep_its_level(means, half_widths):
    family = family_of(*(pairs(mean, 1) for mean in means))
    for difference, mean, half in zip(family, means, half_widths, strict=True):
        assert difference.interval == pytest.approx((mean - half, mean + half), abs=1e-3)
        assert (difference.verdict == "worse") == (mean > half)


def test_fiellers_interval_counts_the_covariance():
    """At t = 1, two values pass for a mean of zero if their signs differ. So the ends are the two pairs' own ratios."""
    assert ratio_interval([1, 3], [4, 6], critical_t=1) == pytest.approx((1 / 4, 3 / 6))
    assert ratio_interval([3, 1], [4, 6], critical_t=1) == pytest.approx((1 / 6, 3 / 4))
    assert ratio_interval([2, 3], [4, 6], critical_t=3) == pytest.approx((1 / 2, 1 / 2))
    assert ratio_interval([1, 3], [4, 6], critical_t=5) is None, "5 ± 5 is not shown to be above 0"


def test_the_worth_is_the_budgets_ratio_to_the_power_of_gain_over_cost():
    worth = in_tokens(measured(-5), [10] * 6, 4)
    expected = (2, 4 ** (0.5 - T_1 / 10), 4 ** (0.5 + T_1 / 10))
    assert (worth.ratio, worth.at_least, worth.at_most) == pytest.approx(expected, rel=1e-4)
    assert in_tokens(measured(-15), [10] * 6, 4) == Worth(at_least=4)
    assert in_tokens(measured(15), [10] * 6, 4) == Worth(at_most=1 / 4)
    assert in_tokens(measured(-5, 0), [10] * 6, 4) == Worth()


def test_only_the_end_that_lies_beyond_the_budgets_is_dropped():
    gain, loss = (in_tokens(measured(-mean), [10] * 6, 4) for mean in (9, -9))
    assert (gain.at_least, gain.at_most) == (pytest.approx(4 ** (0.9 - T_1 / 10), rel=1e-4), None)
    assert (loss.at_least, loss.at_most) == (None, pytest.approx(4 ** (T_1 / 10 - 0.9), rel=1e-4))


def test_the_worth_of_runs_needs_a_shorter_run_of_the_same_setup_for_every_pair(tmp_path):
    runs = fake_runs.over_seeds(tmp_path, {"gelu": [5.0] * 7, "relu": pairs(4.9, 0.01)})
    (relu,) = compare_runs(runs, "gelu").pretraining
    shorter = {run.id: fake_runs.pretrain(tmp_path, seed=run.seed, steps=50, loss=5.2) for run in runs[:6]}

    def worth():
        return token_equivalent(relu, shorter)

    assert worth().ratio == pytest.approx(2), "half of what a quarter of the steps costs"
    shorter[runs[0].id].info["data"]["hash"] = "another text"
    assert worth().ratio is None
    del shorter[runs[0].id]
    assert worth() is None
