"""Pools several experiments on one claim, each with its own set-up, into one verdict."""

from collections.abc import Mapping, Sequence
from statistics import fmean
from typing import Literal

from actbench.analysis.estimates import Estimate, Interval, paired
from actbench.analysis.verdicts import MARGIN, ClaimVerdict, Direction, Verdict, on_claim, verdict_on

PooledVerdict = ClaimVerdict | Literal["depends on the set-up"]


def merged_by_seed(experiments: Sequence[Mapping[int, float]]) -> Estimate:
    """Merges experiments that share seeds, and so are not independent, by averaging their differences per seed.

    Each experiment maps a seed to its paired difference.
    """
    seeds = dict.fromkeys(seed for by_seed in experiments for seed in by_seed)
    return paired([fmean(by_seed[seed] for by_seed in experiments if seed in by_seed) for seed in seeds])


def pooled_verdict(pooled: Estimate, by_setup: Sequence[Estimate], better: Direction) -> PooledVerdict:
    """Returns the verdict on the `pooled` estimate, unless two set-ups have significant effects of opposite sign.

    Such effects must not be averaged to zero. Each set-up's test is Bonferroni-corrected for the number of set-ups.
    """
    verdicts = {verdict_on(estimate.interval(tests=len(by_setup)), better) for estimate in by_setup}
    if {"better", "worse"} <= verdicts:
        return "depends on the set-up"
    return on_claim(verdict_on(pooled.interval(), better))


def published_verdict(interval: Interval) -> Verdict:
    """Returns the verdict on the loss difference in one of our published models."""
    return verdict_on(interval, "lower", MARGIN)
