"""How much of an early lead is left after longer training on the same seeds."""

import math
from collections.abc import Mapping
from statistics import fmean
from typing import NamedTuple

from actbench.analysis.estimates import Interval
from actbench.analysis.statistics import Difference, half_width, ratio_interval, t_test
from actbench.analysis.verdicts import Policy, decide


class GainRetention(NamedTuple):
    """A difference of losses at the first look and after the long runs, on the seeds that both have.

    `share` is the late difference over the early one. It and its interval are None without a sure early lead.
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
    """Takes the paired differences by seed. Returns None if the two lengths have no seed in common."""
    seeds = sorted(early.keys() & late.keys())
    if not seeds:
        return None
    before, after = [early[seed] for seed in seeds], [late[seed] for seed in seeds]
    course = GainRetention(early_steps, late_steps, t_test(before), t_test(after))
    if decide(course.early.interval_95, len(seeds), Policy()) != "better":
        return course
    critical_t = half_width(1.0, len(seeds)) * math.sqrt(len(seeds))
    interval = ratio_interval([-each for each in after], [-each for each in before], critical_t)  # a lead is below 0
    return course._replace(share=fmean(after) / fmean(before), interval=interval)
