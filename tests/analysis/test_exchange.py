"""What a difference is worth in tokens: exact cases, and simulated trials with a known truth.

`ACTBENCH_TEST_TRIALS=4000 pytest -n 0 -s` prints the rates of docs/statistics.md.
"""

import math
import os

import numpy as np
import pytest

from actbench.analysis.exchange import Worth, in_tokens
from actbench.analysis.verdicts import SIGNIFICANT
from actbench.report.tokens import worth_sentence
from support.rows import family_of

TRIALS = int(os.environ.get("ACTBENCH_TEST_TRIALS", "1000"))
BUDGETS = 1.5
NOISE = np.array([1.0, -1.2, 0.8, -0.9, 1.1, -0.8])


def worth(gains, costs, other_tests=()):
    tested, *_ = family_of(-np.asarray(gains), *other_tests)
    return in_tokens(tested, list(costs), BUDGETS), tested


def test_half_of_what_the_smaller_budget_costs_is_worth_the_root_of_the_budgets_ratio():
    gain, _ = worth(0.05 + 0.004 * NOISE, 0.1 + 0.004 * np.roll(NOISE, 1))
    loss, _ = worth(-0.05 + 0.004 * NOISE, 0.1 + 0.004 * np.roll(NOISE, 1))
    assert (gain.ratio, loss.ratio) == pytest.approx((BUDGETS**0.5, BUDGETS**-0.5))
    assert loss.at_least < loss.ratio < loss.at_most < 1 < gain.at_least < gain.ratio < gain.at_most


def test_no_figure_is_farther_out_than_the_budgets_are_apart():
    costs = 0.1 + 0.004 * np.roll(NOISE, 1)
    assert worth(0.3 + 0.004 * NOISE, costs)[0] == Worth(None, at_least=BUDGETS, at_most=None)
    assert worth(-0.3 + 0.004 * NOISE, costs)[0] == Worth(None, at_least=None, at_most=pytest.approx(1 / BUDGETS))


def test_there_is_no_figure_unless_the_smaller_budget_is_shown_to_cost():
    for costs in (0.002 + 0.01 * np.roll(NOISE, 1), -0.1 + 0.004 * NOISE):
        assert worth(0.05 + 0.004 * NOISE, costs)[0] == Worth()


def test_the_worth_never_contradicts_the_corrected_verdict():
    rng = np.random.default_rng(0)
    verdicts = set()
    for _ in range(200):
        gains, *others = rng.normal(0.01, 0.01, (3, 6))
        result, tested = worth(gains, rng.normal(0.15, 0.01, 6), others)
        assert (result.verdict != "not shown") == (tested.verdict in SIGNIFICANT)
        verdicts.add(tested.verdict)
    assert verdicts >= {"better", "not shown"}


@pytest.mark.slow
@pytest.mark.parametrize("truth", [0.85, 1.0, 1.1, 1.25])
def test_it_pays_is_rarely_wrong(truth):
    """The loss is a power of the tokens, as scaling laws have it, and so not the straight line that is assumed."""

    def loss(tokens):
        return 2 + tokens**-0.3

    rng = np.random.default_rng(0)
    wrong = covered = 0
    for _ in range(TRIALS):
        noise = rng.normal(0, 0.01 / math.sqrt(2), (3, 6))
        baseline, shorter, mine = np.array([[loss(1)], [loss(1 / BUDGETS)], [loss(truth)]]) + noise
        result, _ = worth(baseline - mine, shorter - baseline)
        wrong += (result.at_least or 0) > max(1, truth) or (result.at_most or math.inf) < min(1, truth)
        covered += (result.at_least or 0) <= truth <= (result.at_most or math.inf)
    print(f"worth {truth}: wrong advice {wrong / TRIALS:.1%}, interval right {covered / TRIALS:.1%}")
    assert wrong / TRIALS <= 0.055 + 2 * math.sqrt(0.05 * 0.95 / TRIALS) and covered / TRIALS > 0.8


@pytest.mark.parametrize(
    ("figures", "words"),
    [
        (
            (1.22, 1.15, 1.3),
            "needs 1.22× (95% CI 1.15 to 1.30) the tokens to reach mine's loss. "
            "So mine saves time here if its steps take less than 1.15× as long.",
        ),
        ((1.45, 1.31, None), "So mine saves time here if its steps take less than 1.31× as long."),
        ((None, None, 2 / 3), "needs at most 0.67× the tokens to reach mine's loss."),
        ((1.02, 0.99, 1.06), "needs 1.02× (95% CI 0.99 to 1.06) the tokens to reach mine's loss."),
        ((), "the runs cannot show how many tokens the baseline needs to reach mine's loss."),
    ],
)
def test_the_sentence_takes_the_cautious_end_for_its_advice(figures, words):
    assert worth_sentence("mine", Worth(*figures), None).endswith(words)
