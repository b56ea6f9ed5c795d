"""How much of an early lead is left after longer training on the same seeds."""

import math
from collections.abc import Mapping
from statistics import covariance, fmean, variance
from typing import NamedTuple

from actbench.analysis.estimates import Interval
from actbench.analysis.statistics import Difference, half_width, t_test
from actbench.analysis.verdicts import Policy, decide


class Course(NamedTuple):
    """A difference of losses at the first look and after the long runs, on the seeds that both have.

    `share` is the late difference over the early one. It and its interval are None without a sure early lead.
    """

    early_steps: int
    late_steps: int
    early: Difference
    late: Difference
    share: float | None = None
    interval: Interval | None = None


def course_of(
    early: Mapping[int, float], late: Mapping[int, float], early_steps: int, late_steps: int
) -> Course | None:
    """Takes the paired differences by seed. Returns None if the two lengths have no seed in common."""
    seeds = sorted(early.keys() & late.keys())
    if not seeds:
        return None
    before, after = [early[seed] for seed in seeds], [late[seed] for seed in seeds]
    course = Course(early_steps, late_steps, t_test(before), t_test(after))
    if decide(course.early.interval_95, len(seeds), Policy()) != "better":
        return course
    return course._replace(share=fmean(after) / fmean(before), interval=ratio_interval(after, before))


def ratio_interval(numerators: list[float], denominators: list[float]) -> Interval:
    """The 95 % interval of the ratio of two means of paired values (Fieller 1954). The second must surely not be zero.

    It holds each r for which a t-test cannot tell numerators - r * denominators from zero. That condition is the
    quadratic inequality a r² - 2 b r + c <= 0.
    """
    top, bottom = fmean(numerators), fmean(denominators)
    factor = half_width(1.0, len(numerators)) ** 2  # t² / n
    a = bottom**2 - factor * variance(denominators)
    b = top * bottom - factor * covariance(numerators, denominators)
    c = top**2 - factor * variance(numerators)
    root = math.sqrt(max(0.0, b**2 - a * c))  # it is below zero only by rounding
    return (b - root) / a, (b + root) / a
