"""Verdicts, corrections, ratios and advice in cases that are small enough to work out by hand."""

import math
from dataclasses import replace

import pytest

from actbench.analysis.comparisons import compare_runs
from actbench.analysis.exchange import Worth, in_tokens, worth_of
from actbench.analysis.statistics import Difference, Spread, corrected, effect_size, ratio_interval, spread, t_test
from actbench.analysis.trials import Evidence, Failures, TrendOverSettings, course, outlook, seeds_to_decide
from support import fake_runs

# Two-sided critical values of t with 5 degrees of freedom, at 5 % divided by 1, 2 and 3.
T_1, T_2, T_3 = 2.5706, 3.1634, 3.5341


def pairs(mean, error):
    """Six differences with this mean and this standard error."""
    return [mean + sign * error * math.sqrt(5) for sign in (1, -1) * 3]


def measured(mean, error=1.0):
    """With a margin of 10, and an interval of the mean ± 2.57 errors."""
    return replace(corrected([t_test(pairs(mean, error))])[0], margin=10.0)


BETTER, LEVEL, WORSE, OPEN = measured(-30), measured(0), measured(30), measured(-5, 5)


def evidence(written, matched=None, to_written=None, **more):
    """A difference that is left out is the one before it."""
    matched = matched or written
    differences = {"as_written": written, "at_matched_scale": matched, "to_written_baseline": to_written or matched}
    return Evidence(**{"setting": "", "matched_by_seed": {}, **differences, **more})


def settings(*means):
    """Settings "0", "1", ... A change from the first has a standard error of 2."""
    made = []
    for number, mean in enumerate(means):
        by_seed = dict(enumerate(pairs(mean, -1 if number else 1)))
        made.append(evidence(measured(mean), setting=str(number), matched_by_seed=by_seed))
    return made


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
    assert measured(mean, error).loss_verdict == verdict


def test_small_numbers_keep_their_signs():
    assert t_test(pairs(0.5, 0.1)).interval == pytest.approx((0.5 - T_1 / 10, 0.5 + T_1 / 10), abs=1e-4)
    assert t_test(pairs(0.5, 0.1)).loss_verdict == "worse", "without a margin nothing is level"
    d_z, (low, high) = effect_size(mean=1, sd=4, n=3)
    assert d_z == pytest.approx(1 / 4 / math.sqrt(math.pi)) and -high < low < 0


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
    family = corrected([t_test(pairs(mean, 1)) for mean in means])
    for difference, mean, half in zip(family, means, half_widths, strict=True):
        assert difference.interval == pytest.approx((mean - half, mean + half), abs=1e-3)
        assert difference.is_significant == (mean > half)


def test_fiellers_interval_counts_the_covariance():
    """At t = 1, two values pass for a mean of zero if their signs differ. So the ends are the two pairs' own ratios."""
    assert ratio_interval([1, 3], [4, 6], critical_t=1) == pytest.approx((1 / 4, 3 / 6))
    assert ratio_interval([3, 1], [4, 6], critical_t=1) == pytest.approx((1 / 6, 3 / 4))
    assert ratio_interval([2, 3], [4, 6], critical_t=3) == pytest.approx((1 / 2, 1 / 2))
    assert ratio_interval([1, 3], [4, 6], critical_t=5) is None, "5 ± 5 is not shown to be above 0"


def test_the_worth_is_the_budgets_ratio_to_the_power_of_gain_over_cost():
    worth = in_tokens(pairs(5, 1), [10] * 6, 4, measured(-5))
    expected = (2, 4 ** (0.5 - T_1 / 10), 4 ** (0.5 + T_1 / 10))
    assert (worth.ratio, worth.at_least, worth.at_most) == pytest.approx(expected, rel=1e-4)
    assert in_tokens(pairs(15, 1), [10] * 6, 4, measured(-15)) == Worth(at_least=4)
    assert in_tokens(pairs(-15, 1), [10] * 6, 4, measured(15)) == Worth(at_most=1 / 4)
    assert in_tokens([5] * 6, [10] * 6, 4, measured(-5, 0)) == Worth()


def test_only_the_end_that_lies_beyond_the_budgets_is_dropped():
    gain, loss = (in_tokens(pairs(mean, 1), [10] * 6, 4, measured(-mean)) for mean in (9, -9))
    assert (gain.at_least, gain.at_most) == (pytest.approx(4 ** (0.9 - T_1 / 10), rel=1e-4), None)
    assert (loss.at_least, loss.at_most) == (None, pytest.approx(4 ** (T_1 / 10 - 0.9), rel=1e-4))


def test_the_worth_of_runs_needs_a_shorter_run_of_the_same_setup_for_every_pair(tmp_path):
    runs = fake_runs.over_seeds(tmp_path, {"gelu": [5.0] * 7, "relu": pairs(4.9, 0.01)})
    gelu, relu = compare_runs(runs, "gelu").pretraining
    shorter = {run.id: fake_runs.pretrain(tmp_path, seed=run.seed, steps=50, loss=5.2) for run in runs[:6]}

    def worth():
        return worth_of(relu.variant, gelu.variant, relu.difference, shorter)

    assert worth().ratio == pytest.approx(2), "half of what a quarter of the steps costs"
    shorter[runs[0].id].info["data"]["hash"] = "another text"
    assert worth().ratio is None
    del shorter[runs[0].id]
    assert worth() is None


def test_the_new_seeds_are_enough_for_the_noisier_difference():
    """The interval must shrink to ± 10/3.

    With an sd of 10, 37 seeds give 2.028 * 10 / √37 = 3.334, and 38 give 3.287. With 20, 140 give 3.342, and 141 3.330.
    """
    quieter, noisier = measured(-5, 10 / math.sqrt(6)), measured(-5, 20 / math.sqrt(6))
    assert (seeds_to_decide(quieter), seeds_to_decide(noisier)) == (38, 141)
    assert evidence(OPEN, quieter, noisier).new_seeds == evidence(OPEN, noisier, quieter).new_seeds == 141
    assert evidence(BETTER).new_seeds is None and seeds_to_decide(measured(0, 1000)) is None


@pytest.mark.parametrize(
    ("written", "matched", "to_written", "standing"),
    [
        (BETTER, BETTER, BETTER, "beats"),
        (BETTER, OPEN, OPEN, "undecided"),
        (BETTER, LEVEL, LEVEL, "leads as written"),
        (BETTER, measured(-6), LEVEL, "leads as written"),  # four fifths of the lead are gone
        (measured(-9), measured(-6), LEVEL, "small gain"),
        (measured(-8, 3), measured(-2), LEVEL, "leads as written"),
        (BETTER, WORSE, WORSE, "leads as written"),
        (WORSE, BETTER, BETTER, "beats once scaled"),
        (WORSE, BETTER, OPEN, "undecided"),
        (WORSE, BETTER, LEVEL, "weakened baseline"),
        (WORSE, LEVEL, WORSE, "weakened baseline"),
        (WORSE, LEVEL, BETTER, "gain by scale"),
        (WORSE, LEVEL, LEVEL, "level"),
        (measured(-7), measured(-7), measured(-7), "level"),  # better, but wholly below the margin
        (measured(-8), measured(-8), measured(-8), "beats"),
        (replace(BETTER, withheld="no verdict", caution="unfair"), BETTER, BETTER, "no verdict"),
        (LEVEL, WORSE, OPEN, "loses"),
        (BETTER, BETTER, Difference(pairs=0, dropped=6, caution=""), "too few pairs"),
    ],
)
def test_the_standing_follows_from_three_verdicts(written, matched, to_written, standing):
    made = evidence(written, matched, to_written)
    assert (made.standing, made.is_used_scaled) == (standing, standing == "beats once scaled")


def test_only_a_divergence_as_written_leaves_a_form_to_recommend():
    cases = {(True, True): "beats once scaled", (True, False): "failed runs", (False, True): "failed runs"}
    for (diverged, only_as_written), standing in cases.items():
        assert evidence(BETTER, failures=(Failures("f", 1, 12, diverged, only_as_written),)).standing == standing


def test_scale_is_blamed_for_a_loss_only_if_the_intervals_are_apart():
    assert evidence(WORSE, measured(24)).loses_by_scale and not evidence(WORSE, measured(25)).loses_by_scale


@pytest.mark.parametrize(
    ("means", "expected", "meaning"),
    [
        ((-30, -30, -24), TrendOverSettings("holds"), "gain everywhere"),  # 6 / 2 is below T_2
        (
            (-30, -30, -23),
            TrendOverSettings("holds"),
            "gain everywhere",
        ),  # significant, but not clear of the error of tuning
        ((-30, -30, -22), TrendOverSettings("fades", ["2"]), "smaller gain remains"),
        ((-30, -40, -30), TrendOverSettings("grows", ["1"]), "gain everywhere"),
        ((-30, 0, -30), TrendOverSettings("fades", ["1"]), "gain fades away"),
        ((0, 0, -30), TrendOverSettings("varies", ["2"]), "gain somewhere"),
        ((-30, 0, 30), TrendOverSettings("reverses"), "gain somewhere"),
        ((30, 30, 20), TrendOverSettings("fades", ["2"]), "no gain"),
        ((30, 30, 30), TrendOverSettings("holds"), "no gain"),
        ((0, 7, -7), TrendOverSettings("level"), "no gain"),
        ((-9, -6, -6), TrendOverSettings(None), "gain somewhere"),
    ],
)
def test_the_course_over_settings(means, expected, meaning):
    assert course(settings(*means)) == expected and outlook(settings(*means), expected.trend) == meaning


def test_a_change_must_be_clear_of_the_error_in_the_tuned_rates():
    first = evidence(BETTER, matched_by_seed=dict.fromkeys(range(7), 0.0))
    for change, trend in {0.004: "holds", 0.005: "fades"}.items():  # the interval begins at 0.0014 or 0.0024
        other = evidence(BETTER, matched_by_seed=dict(enumerate(pairs(change, 0.001))))
        assert course([first, other]).trend == trend


def test_the_outlook_without_a_win():
    cases = {"undecided": (OPEN,), "lead by scale": (BETTER, LEVEL), "gain by scale": (LEVEL, LEVEL, BETTER)}
    for meaning, differences in cases.items():
        assert outlook([evidence(WORSE), evidence(*differences)], "fades") == meaning
    assert outlook([evidence(BETTER), evidence(OPEN)], None) == "undecided"


def test_a_reversal_must_survive_the_correction_for_the_settings():
    barely_worse = evidence(measured(28, 10))  # t = 2.8 lies between T_1 and T_2
    assert course([evidence(BETTER), barely_worse]).trend == "reverses"
    assert course([evidence(BETTER), barely_worse, evidence(LEVEL)]).trend is None
