"""How often the advice is wrong in simulated trials with a known truth, for a user who follows every hint.

`pytest -n 0 -s` prints the rates. Those in docs/statistics.md are for ACTBENCH_TEST_TRIALS=2000.
"""

import math
import os

import numpy as np
import pytest

from actbench.analysis.compare import compare
from actbench.analysis.rows import Comparison, Observation, Setup
from actbench.analysis.trials import deciding, is_gain, needs_scale_matching, seeds_to_decide
from actbench.analysis.verdicts import DEFAULT_SEEDS

pytestmark = pytest.mark.slow

TRIALS = int(os.environ.get("ACTBENCH_TEST_TRIALS", "300"))
ABOUT_5_PERCENT = 0.055 + 2 * math.sqrt(0.05 * 0.95 / TRIALS)  # with the simulation's own error
SETUP = Setup("simulated")


def row(losses, baseline_losses):
    """A comparison that is alone in its family, where a false verdict is likeliest."""
    observations = []
    for name, values in {"mine": losses, "base": baseline_losses}.items():
        observations += [Observation(setup=SETUP, activation=name, seed=n, value=x) for n, x in enumerate(values)]
    return compare(observations, [Comparison(SETUP, "mine", "base")])[0]


def default_trial(rng, seeds, unscaled, matched, sd, weakened_by):
    """The deciding row of a function with these true differences. It is scale-matched only if the trial asks for that.

    `matched` is None for a function that scale matching leaves unchanged. It costs the baseline `weakened_by`.
    """
    own, rescaled, baseline, rescaled_baseline = rng.normal(0, sd / math.sqrt(2), (4, seeds))
    first = row(unscaled + own, baseline)
    if matched is None or not needs_scale_matching(first):
        return first
    second = row(matched + rescaled, rescaled_baseline + weakened_by if weakened_by else baseline)
    return deciding(first, second, bool(weakened_by))


def rates_of_wins(unscaled, matched, sd, weakened_by=0.0):
    """How often the function wins after the first trial, and after all the trials on new seeds that are suggested."""
    rng, at_once, in_the_end = np.random.default_rng(0), 0, 0
    for _ in range(TRIALS):
        decided = default_trial(rng, DEFAULT_SEEDS, unscaled, matched, sd, weakened_by)
        at_once += is_gain(decided)
        while seeds := seeds_to_decide(decided):
            decided = default_trial(rng, seeds, unscaled, matched, sd, weakened_by)
        in_the_end += is_gain(decided)
    print(unscaled, matched, sd, at_once / TRIALS, in_the_end / TRIALS)
    return at_once / TRIALS, in_the_end / TRIALS


@pytest.mark.parametrize("sd", [0.004, 0.008])
@pytest.mark.parametrize(
    ("unscaled", "matched", "least", "most"),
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
def test_the_default_trial_finds_real_gains_and_seldom_any_other(unscaled, matched, least, most, sd):
    at_once, in_the_end = rates_of_wins(unscaled, matched, sd)
    assert at_once <= most and least <= in_the_end <= most
    if sd == 0.004 and least:  # the spread of the real long runs, where six seeds mostly find a gain
        assert at_once > (0.95 if unscaled == -0.01 else 0.45)


def test_a_function_seldom_wins_because_scale_matching_weakened_the_baseline():
    assert rates_of_wins(0.01, 0.01, 0.004, weakened_by=0.05)[1] < 0.005
