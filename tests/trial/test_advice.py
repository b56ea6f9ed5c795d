"""How often the advice is wrong in simulated trials with a known truth, for a user who follows every hint.

`pytest -n 0 -s` prints the rates. Those in docs/statistics.md are for ACTBENCH_TEST_TRIALS=2000.
"""

import math
import os
from collections import Counter
from dataclasses import replace

import numpy as np
import pytest

from actbench.analysis.estimates import Estimate
from actbench.analysis.learning_rates import vertex_lr
from actbench.analysis.statistics import Difference, corrected, t_test
from actbench.analysis.trials import WINS, Evidence, course, seeds_to_decide
from actbench.analysis.verdicts import ENOUGH_PAIRS, MARGIN
from support.findings import finding_of

pytestmark = pytest.mark.slow

TRIALS = int(os.environ.get("ACTBENCH_TEST_TRIALS", "300"))
ABOUT_5_PERCENT = 0.055 + 2 * math.sqrt(0.05 * 0.95 / TRIALS)  # with the simulation's own error


def difference(values):
    """A test that is alone in its family, where a false verdict is likeliest."""
    n, mean, sd = len(values), float(values.mean()), float(values.std(ddof=1))
    estimate = Estimate(mean, sd / math.sqrt(n), n - 1)
    test = {"interval": estimate.interval(), "p_value": estimate.p_value, "holm_p": estimate.p_value}
    return Difference(mean=mean, sd=sd, pairs=n, dropped=0, caution="", margin=MARGIN, **test)


def test_the_simulated_difference_is_the_one_that_a_trial_finds():
    values = np.random.default_rng(0).normal(-0.002, 0.004, ENOUGH_PAIRS)
    simulated, found = difference(values), finding_of(*values).difference
    assert (*simulated.interval, simulated.holm_p) == pytest.approx((*found.interval, found.holm_p))
    assert simulated.margin == found.margin


def trial(rng, seeds, truth, sd, weakened_by=0.0, setting=""):
    """A function that is `truth` from the baseline, rescaled or not. Rescaling costs the baseline `weakened_by`."""
    written, matched, baseline, rescaled = rng.normal(0, sd / math.sqrt(2), (4, seeds))
    pairs = truth + matched - (rescaled + weakened_by if weakened_by else baseline)
    at_matched_scale = difference(pairs)
    return Evidence(
        setting=setting,
        as_written=difference(truth + written - baseline),
        at_matched_scale=at_matched_scale,
        to_written_baseline=difference(truth + matched - baseline) if weakened_by else at_matched_scale,
        matched_by_seed=dict(enumerate(pairs)),
    )


def last_standing(rng, *truth):
    evidence = trial(rng, ENOUGH_PAIRS, *truth)
    while evidence.standing == "undecided" and evidence.new_seeds:
        evidence = trial(rng, evidence.new_seeds, *truth)
    return "beats" if evidence.standing in WINS else evidence.standing


def best_of_grid(losses):
    return min(losses, key=losses.get)


def cost_of_tuning(rng, sd, choose):
    """What an activation loses, in every seed alike, because one noisy run judges each rate of its grid."""
    best_rate = 2 ** rng.uniform(-0.5, 0.5)

    def excess(rate):  # no parabola: half the best rate costs 0.024 nats, and twice that rate 0.017
        octaves = math.log2(rate / best_rate)
        return 0.16 * (math.exp(-octaves / 2) - 1 + octaves / 2)

    losses = {rate: excess(rate) + rng.normal(0, sd / math.sqrt(2)) for rate in (0.25, 0.5, 1, 2, 4)}
    return excess(choose(losses))


def last_trend(rng, truths, sd, choose=vertex_lr):
    truths = [truth + cost_of_tuning(rng, sd, choose) - cost_of_tuning(rng, sd, choose) for truth in truths]
    seeds, trend = ENOUGH_PAIRS, None
    while seeds and trend is None:
        settings = [trial(rng, seeds, truth, sd, setting=str(number)) for number, truth in enumerate(truths)]
        trend = course(settings).trend
        seeds = max(each.new_seeds or 0 for each in settings)
    return trend


def rates(simulate, *truth):
    rng = np.random.default_rng(0)
    counts = Counter(simulate(rng, *truth) for _ in range(TRIALS))
    shares = Counter({outcome: count / TRIALS for outcome, count in counts.items()})
    print(truth, dict(shares))
    return shares


@pytest.mark.parametrize("sd", [0.005, 0.01, 0.02])
def test_an_equal_function_seldom_beats_or_loses(sd):
    shares = rates(last_standing, 0.0, sd)
    assert shares["beats"] < 0.05 and shares["beats"] + shares["loses"] < ABOUT_5_PERCENT


def test_a_weakened_baseline_is_seldom_beaten_by_an_equal_function():
    assert rates(last_standing, 0.0, 0.01, 0.05)["beats"] < ABOUT_5_PERCENT


def test_a_real_gain_is_found_and_holds():
    assert rates(last_standing, -0.02, 0.01)["beats"] > 0.9
    shares = rates(last_trend, [-0.02] * 4, 0.01)
    assert shares["holds"] > 0.9 and shares["fades"] + shares["grows"] + shares["varies"] < ABOUT_5_PERCENT


@pytest.mark.parametrize("sd", [0.003, 0.005])
def test_the_best_rate_of_a_grid_fakes_trends_and_the_vertex_does_not(sd):
    assert 1 - rates(last_trend, [-0.02] * 4, sd, best_of_grid)["holds"] > ABOUT_5_PERCENT
    assert 1 - rates(last_trend, [-0.02] * 4, sd)["holds"] < ABOUT_5_PERCENT


@pytest.mark.parametrize("sd", [0.005, 0.01])
def test_a_gain_by_shape_is_seldom_blamed_on_scale(sd):
    assert rates(last_standing, -0.01, sd)["leads as written"] < 0.01


@pytest.mark.parametrize(
    ("truths", "sd", "wrong"),
    [
        ((-0.01, -0.01, -0.01, 0), 0.005, ("holds", "grows", "reverses")),
        ((-0.02, -0.02, -0.02, 0), 0.01, ("holds", "grows", "reverses")),
        ((-0.01, -0.01, -0.03, 0), 0.005, ("holds", "grows", "reverses")),
        ((-0.05, 0, 0, 0), 0.01, ("holds", "grows", "reverses")),
        ((0, 0, 0, 0), 0.01, ("holds", "grows", "reverses", "fades", "varies")),
    ],
)
def test_a_gain_that_is_missing_in_a_setting_seldom_gets_a_wrong_trend(truths, sd, wrong):
    shares = rates(last_trend, truths, sd)
    assert sum(shares[trend] for trend in wrong) < ABOUT_5_PERCENT


def test_the_new_seeds_mostly_decide_even_the_hardest_difference():
    def second_verdict(rng, truth, sd):
        seeds = None
        while seeds is None:
            seeds = seeds_to_decide(difference(rng.normal(truth, sd, ENOUGH_PAIRS)))
        return difference(rng.normal(truth, sd, seeds)).loss_verdict

    assert rates(second_verdict, MARGIN / 2, 0.01)["not shown"] < 0.1


def test_widened_intervals_are_not_simultaneous():
    def all_cover(rng, comparisons):
        truths = -0.02 * np.arange(1, comparisons + 1)
        family = corrected([t_test(rng.normal(truth, 0.01, ENOUGH_PAIRS)) for truth in truths])
        return all(each.interval[0] < truth < each.interval[1] for each, truth in zip(family, truths, strict=True))

    assert 0.8 < rates(all_cover, 13)[True] < 0.95


def usual_trial(rng, seeds, written, matched, sd):
    """The long runs of a function with these true differences. Its scale is tested only if the trial asks for that.

    `matched` is None for a function that is at GELU's scale as it is written. The same runs then decide both tests.
    """
    noise = rng.normal(0, sd / math.sqrt(2), (3, seeds))
    as_written, at_scale = (
        difference((truth or 0) + own - noise[2]) for truth, own in zip((written, matched), noise, strict=False)
    )
    if matched is None:
        at_scale = as_written
    untested = {"at_matched_scale": None, "to_written_baseline": None, "matched_by_seed": {}, "is_scale_tested": False}
    evidence = Evidence(setting="", as_written=as_written, **untested)
    if not evidence.needs_scale_test:
        return evidence
    return replace(evidence, at_matched_scale=at_scale, to_written_baseline=at_scale, is_scale_tested=True)


def usual_advice(rng, written, matched, sd, follows_hints=True):
    evidence = usual_trial(rng, ENOUGH_PAIRS, written, matched, sd)
    while follows_hints and evidence.standing == "undecided" and not evidence.rules_out_gain:
        evidence = usual_trial(rng, evidence.new_seeds, written, matched, sd)
    if evidence.standing in ("level", "undecided") and evidence.rules_out_gain:
        return "no gain"
    return "beats" if evidence.standing in WINS else evidence.standing


@pytest.mark.parametrize("sd", [0.004, 0.008])
@pytest.mark.parametrize(
    ("written", "matched", "least", "most"),
    [
        (0.005, 0.005, 0, 0.005),
        (0, 0, 0, 0.03),
        (0, None, 0, ABOUT_5_PERCENT),
        (-0.02, 0, 0, ABOUT_5_PERCENT),  # its scale must not pass for shape
        (-0.001, -0.001, 0, 0.1),  # a real gain, far below the margin
        (-0.005, -0.005, 0.85, 1),
        (-0.01, -0.01, 0.95, 1),
    ],
)
def test_the_usual_trial_finds_lasting_gains_and_seldom_any_other(written, matched, least, most, sd):
    at_once = rates(usual_advice, written, matched, sd, False)["beats"]
    in_the_end = rates(usual_advice, written, matched, sd)["beats"]
    assert at_once <= most and least <= in_the_end <= most
    if sd == 0.004 and least:  # the spread of the real long runs, where six seeds mostly find a gain
        assert at_once > (0.95 if written == -0.01 else 0.45)
