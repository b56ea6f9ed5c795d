"""Converts a difference in loss into its equivalent in training tokens.

The baseline is trained a second time, on a smaller budget with its own complete learning-rate schedule. Its two losses
give the conversion from nats to tokens, on the assumption that near these budgets the loss falls linearly in the log of
the token count. tests/analysis/test_exchange.py simulates how often the conclusion that an activation pays off is
wrong.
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
    """A gain's equivalent in training tokens.

    `ratio` is the number of tokens that the baseline needs to match the activation's loss, divided by the number of
    tokens that each was actually trained on. At equal training time, the activation wins if its time per step, relative
    to the baseline's, is below this ratio. `at_least` and `at_most` bound the ratio at the same confidence level as the
    difference's interval.

    No value is extrapolated by a larger factor than the ratio of the two budgets. Beyond that limit, `ratio` is None,
    and a bound is clamped to the limit if it stays valid that way, or else is None. `ratio` and both bounds are None if
    the baseline's shorter runs are not significantly worse than its full runs, or used another corpus or other
    hardware.
    """

    ratio: float | None = None
    at_least: float | None = None
    at_most: float | None = None
    runs: tuple[str, ...] = ()  # the IDs of the baseline's shorter runs

    @property
    def verdict(self) -> Literal["more", "fewer", "not shown"]:
        """Whether the baseline needs significantly more tokens to match the activation, or significantly fewer."""
        if self.at_least is not None and self.at_least > 1:
            return "more"
        if self.at_most is not None and self.at_most < 1:
            return "fewer"
        return "not shown"


def worth_of(variant: Variant, baseline: Variant, difference: Difference | None, shorter: ShorterRuns) -> Worth | None:
    """Converts the variant's `difference` from the baseline into training tokens.

    Returns None if there are too few pairs, if a pair has no shorter baseline run, or if the difference gets no
    verdict.
    """
    seeds = sorted(variant.runs.keys() & baseline.runs.keys())
    full_runs = [baseline.runs[seed] for seed in seeds]
    if difference is None or len(seeds) < ENOUGH_PAIRS or any(run.id not in shorter for run in full_runs):
        return None
    if difference.withheld:
        return None
    shorter_runs = [shorter[run.id] for run in full_runs]
    ids = tuple(run.id for run in shorter_runs)
    # The shorter and the full run may differ only in budget. Precision `auto` can depend on the run's length.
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
    """Converts the per-seed `gains` over the baseline into a ratio of training tokens.

    `costs` are the increases in the baseline's loss on the smaller budget, per seed. `tested` is the t-test of the
    gains. The bounds use its confidence level, so they exclude 1 if and only if its interval excludes 0.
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
