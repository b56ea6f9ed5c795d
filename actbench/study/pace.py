"""Estimates the remaining time of a local study from the tasks that have ended."""

import math
import time
from collections.abc import Sequence
from statistics import fmean

from actbench.config import Recipe
from actbench.training.runtime.footprint import parameters


class Pace:
    """Times tasks of one kind that run `jobs` at a time. Assumes that a task's time is proportional to its size."""

    def __init__(self, jobs: int):
        self.jobs = jobs
        self.started_at = time.monotonic()
        self.sizes: list[int] = []  # of the tasks that have ended

    def seconds_for(self, sizes: Sequence[int]) -> float | None:
        """Estimates the seconds that tasks of these sizes will take.

        Returns None until the total size of the ended tasks reaches `max(sizes)`, because a tiny task's time is mostly
        start-up.
        """
        if not sizes or sum(self.sizes) < max(sizes):
            return None
        # With four jobs, the first four tasks all end after one task's time.
        seconds_per_task = (time.monotonic() - self.started_at) / math.ceil(len(self.sizes) / self.jobs)
        return seconds_per_task * sum(sizes) / fmean(self.sizes) / self.jobs


def size_of(recipe: Recipe) -> int:
    """Returns a pre-training run's tokens times its parameters, which is about proportional to its FLOPs.

    A run without a fixed number of steps counts as one step.
    """
    tokens = (recipe.total_steps or 1) * recipe.tokens_per_step
    return tokens * parameters(recipe)
