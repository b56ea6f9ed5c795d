"""What a difference of losses is worth in training tokens.

The baseline is trained a second time, on a smaller budget with a whole schedule of its own. Its two losses give the
exchange rate between nats and tokens: near these budgets, the loss is taken to fall linearly in the log of the tokens.
tests/analysis/test_exchange.py simulates how often "it pays" is wrong.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

import numpy as np

from actbench.analysis.cohorts import Variant
from actbench.analysis.comparisons import result_of
from actbench.analysis.statistics import ENOUGH_PAIRS, Difference, ratio_interval
from actbench.analysis.two_runs import unshared_keys
from actbench.store import Run

BUDGET = ("budget.steps", "budget.tokens")
ShorterRuns = Mapping[str, Run]  # the baseline's finished runs on the smaller budget, by the id of the full run


@dataclass(frozen=True)
class Worth:
    """The tokens that the baseline needs to equal an activation, over those that both were trained on.

    At equal time, the activation wins if the time of its step, over the baseline's, is below this ratio.
    `at_least` and `at_most` bound it with the confidence of the difference's own interval. No figure is farther from 1
    than the two budgets are from each other: a bound is then weakened to that limit, or is None, as `ratio` is. All
    three are None if the baseline's shorter runs are not significantly worse, or had another text or hardware.
    """

    ratio: float | None = None
    at_least: float | None = None
    at_most: float | None = None
    runs: tuple[str, ...] = ()  # the shorter ones

    @property
    def verdict(self) -> Literal["more", "fewer", "not shown"]:
        """Whether the activation is shown to be worth more tokens than it was trained on, or fewer."""
        if self.at_least is not None and self.at_least > 1:
            return "more"
        if self.at_most is not None and self.at_most < 1:
            return "fewer"
        return "not shown"


def worth_of(variant: Variant, baseline: Variant, difference: Difference | None, shorter: ShorterRuns) -> Worth | None:
    """What the variant's `difference` to the baseline is worth.

    None without enough pairs, without a shorter run for each of them, and for a difference that gets no verdict.
    """
    seeds = sorted(variant.runs.keys() & baseline.runs.keys())
    full_runs = [baseline.runs[seed] for seed in seeds]
    if difference is None or len(seeds) < ENOUGH_PAIRS or any(run.id not in shorter for run in full_runs):
        return None
    if difference.withheld:
        return None
    shorter_runs = [shorter[run.id] for run in full_runs]
    ids = tuple(run.id for run in shorter_runs)
    # But for its budget, a shorter run must be a pair with the full one. `auto` can choose a precision by the length.
    if any(unshared_keys(run, shorter[run.id], chosen=BUDGET) for run in full_runs):
        return Worth(runs=ids)
    losses = np.array([result_of(run) for run in full_runs])
    gains = losses - [result_of(variant.runs[seed]) for seed in seeds]
    costs = [result_of(run) for run in shorter_runs] - losses
    budget_ratio = full_runs[0].summary["tokens"] / shorter_runs[0].summary["tokens"]
    return in_tokens(list(gains), list(costs), budget_ratio, difference, ids)


def in_tokens(
    gains: Sequence[float], costs: Sequence[float], budget_ratio: float, tested: Difference, runs: tuple[str, ...] = ()
) -> Worth:
    """Turns each seed's gain over the baseline into tokens. `costs` are what the smaller budget costs the baseline.

    `tested` is the test of the gains. The bounds get its level, so they exclude 1 exactly if its interval excludes 0.
    """
    if tested.interval is None or tested.sd is None:
        return Worth(runs=runs)
    low, high = tested.interval
    critical_t = (high - low) / 2 / (tested.sd / math.sqrt(tested.pairs))
    exponents = ratio_interval(gains, costs, critical_t)
    if exponents is None:
        return Worth(runs=runs)
    lowest, highest = exponents
    exponent = sum(gains) / sum(costs)
    return Worth(
        ratio=budget_ratio**exponent if abs(exponent) <= 1 else None,
        at_least=budget_ratio ** min(lowest, 1) if lowest >= -1 else None,
        at_most=budget_ratio ** max(highest, -1) if highest <= 1 else None,
        runs=runs,
    )
