"""The verdict on a claim that several experiments have tested, each in its own set-up."""

from collections.abc import Mapping, Sequence
from statistics import fmean
from typing import Literal

from actbench.analysis.estimates import Estimate, paired
from actbench.analysis.verdicts import ClaimVerdict, Direction, Policy, decide, on_claim

PooledVerdict = ClaimVerdict | Literal["depends on the set-up"]


def merged_by_seed(experiments: Sequence[Mapping[int, float]]) -> Estimate:
    """One estimate from experiments that share their seeds, and so are not independent. Each has its pairs by seed."""
    seeds = dict.fromkeys(seed for by_seed in experiments for seed in by_seed)
    return paired([fmean(by_seed[seed] for by_seed in experiments if seed in by_seed) for seed in seeds])


def pooled_verdict(pooled: Estimate, by_setup: Sequence[Estimate], pairs: int, better: Direction) -> PooledVerdict:
    """Significant effects of opposite sign are not averaged to zero. Each is corrected for the number of set-ups."""
    policy = Policy(better=better)
    verdicts = {decide(estimate.interval(tests=len(by_setup)), pairs, policy) for estimate in by_setup}
    if {"better", "worse"} <= verdicts:
        return "depends on the set-up"
    return on_claim(decide(pooled.interval(), pairs, policy))
