"""Measures what fraction of an early gain remains after longer training with the same seeds.

The short runs (a study's `first_looks`) have the same model and seeds as the long runs, but fewer steps.
"""

import math
from collections.abc import Iterator
from statistics import fmean
from typing import NamedTuple

from actbench.analysis.cohorts import run_setup
from actbench.analysis.estimates import Interval
from actbench.analysis.results import Results
from actbench.analysis.rows import Comparison
from actbench.analysis.statistics import half_width, ratio_interval

# The keys in which short and long runs may differ. With equal warm-up steps, their `warmup_fraction` differs.
LENGTH_DEPENDENT_KEYS = (
    *("budget.steps", "budget.tokens", "budget.minutes"),
    *("optimizer.lr", "schedule.warmup_fraction", "validation.sequences"),
)


class GainRetention(NamedTuple):
    """One pair of activations in the short runs and in the long runs.

    `share` is the late difference divided by the early one, on the seeds that both have, and `interval` is its
    confidence interval. Both are None unless the early gain is statistically significant.
    """

    early: Comparison
    late: Comparison
    share: float | None = None
    interval: Interval | None = None


def retentions(results: Results) -> Iterator[GainRetention]:
    """Yields each difference in validation loss that has a verdict at both training lengths."""

    def without_length(comparison: Comparison) -> object:
        shared = run_setup(results.first_run(comparison.setup), LENGTH_DEPENDENT_KEYS)
        return comparison.activation, comparison.against, shared

    judged = [(each, results.first_run(each.setup).recipe.name) for each in results.pretraining if each.has_verdict]
    for late, model in judged:
        for early, short_model in judged:
            if results.plan.first_looks.get(model) == short_model and without_length(early) == without_length(late):
                yield gain_retention(early, late)


def gain_retention(early: Comparison, late: Comparison) -> GainRetention:
    """Divides the late gain by the early one, with Fieller's interval for the ratio."""
    seeds = [seed for seed in early.by_seed if seed in late.by_seed]
    if early.verdict != "better" or len(seeds) < 2:
        return GainRetention(early, late)
    before, after = ([-each.by_seed[seed] for seed in seeds] for each in (early, late))  # a gain is a lower loss
    interval = ratio_interval(after, before, critical_t=half_width(1.0, len(seeds)) * math.sqrt(len(seeds)))
    return GainRetention(early, late, interval and fmean(after) / fmean(before), interval)
