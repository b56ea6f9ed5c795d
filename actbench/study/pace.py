"""How long a local study still takes, judged by the tasks that have ended."""

import math
import time
from collections.abc import Sequence
from statistics import fmean

from actbench.config import Recipe


class Pace:
    """Times tasks of one kind, `jobs` at a time. A task is taken to last in proportion to its size."""

    def __init__(self, jobs: int):
        self.jobs = jobs
        self.began = time.monotonic()
        self.sizes: list[int] = []  # of the tasks that have ended

    def seconds_for(self, sizes: Sequence[int]) -> float | None:
        """None until as much was done as the largest of these tasks: a tiny task's time is mostly that of its start."""
        if not sizes or sum(self.sizes) < max(sizes):
            return None
        # With four jobs, the first four tasks all end after one task's time.
        seconds_per_task = (time.monotonic() - self.began) / math.ceil(len(self.sizes) / self.jobs)
        return seconds_per_task * sum(sizes) / fmean(self.sizes) / self.jobs


def size_of(recipe: Recipe) -> int:
    """The tokens of a pre-training. One without a number of steps counts as one step."""
    return (recipe.total_steps or 1) * recipe.tokens_per_step
