"""Measures what fraction of an early gain remains after longer training with the same seeds."""

import math
from collections.abc import Mapping
from statistics import fmean
from typing import NamedTuple

from actbench.analysis.estimates import Interval
from actbench.analysis.statistics import Difference, half_width, ratio_interval, t_test
from actbench.analysis.verdicts import Policy, decide


class GainRetention(NamedTuple):
    """A difference in loss after the short runs and after the long runs, on the seeds that both have.

    `share` is the late difference divided by the early one, and `interval` is its confidence interval. Both are None
    unless the early gain is statistically significant.
    """

    early_steps: int
    late_steps: int
    early: Difference
    late: Difference
    share: float | None = None
    interval: Interval | None = None


def gain_retention(
    early: Mapping[int, float], late: Mapping[int, float], early_steps: int, late_steps: int
) -> GainRetention | None:
    """Compares the paired differences `early` and `late`, both by seed. Returns None if they share no seed."""
    seeds = sorted(early.keys() & late.keys())
    if not seeds:
        return None
    before, after = [early[seed] for seed in seeds], [late[seed] for seed in seeds]
    retention = GainRetention(early_steps, late_steps, t_test(before), t_test(after))
    if decide(retention.early.interval_95, len(seeds), Policy()) != "better":
        return retention
    critical_t = half_width(1.0, len(seeds)) * math.sqrt(len(seeds))
    interval = ratio_interval([-each for each in after], [-each for each in before], critical_t)  # a gain is negative
    return retention._replace(share=fmean(after) / fmean(before), interval=interval)
