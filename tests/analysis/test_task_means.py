"""The mean over tasks, and how often its interval holds the truth."""

import numpy as np
import pytest
from scipy import stats

from actbench.analysis.compare import compare
from actbench.analysis.grids import shared_draws
from actbench.analysis.rows import Comparison, Observation, Setup
from support.paths import ROOT

# Points, in the difference of the means of eight tasks with 100 examples: what a draw does to all pairs, and the rest.
# A two-way analysis of variance of docs/results/record/raft-tasks-follow-ups.csv gives them, and no effect of the seed.
SD_OF_DRAW, SD_OF_REST = 0.41, 0.88


def mean_difference(mine, base, tasks):
    """Both sides have their values by task and by (seed, draw)."""
    setup = Setup("model", tasks=tuple(tasks))
    observations = [
        Observation(setup=setup, activation=label, seed=seed, repeat=draw, task=task, value=value)
        for label, side in (("mine", mine), ("base", base))
        for task in side
        for (seed, draw), value in side[task].items()
    ]
    return compare(observations, [Comparison(setup, "mine", "base")])[0]


def test_draws_are_averaged_before_tasks_and_a_seed_needs_all_tasks_and_a_partner():
    gelu = {"a": {(0, 0): 10, (0, 1): 20, (1, 7): 30, (2, 9): 99}, "b": {(0, 0): 50, (1, 7): 60}}
    raf = {"a": {(0, 0): 11, (0, 1): 23, (1, 7): 34, (2, 9): 0}, "b": {(0, 0): 50, (0, 1): 99, (1, 7): 62}}
    difference = mean_difference(raf, gelu, ["a", "b"])
    assert (difference.mean, difference.pairs, difference.dropped) == (2, 2, 1)
    assert difference.interval == pytest.approx(stats.ttest_1samp([1, 3], 0).confidence_interval())


def coverage(seeds, studies=2000, gain=0.5):
    """The percentage of simulated studies with these (pre-training, fine-tuning) seeds whose interval holds `gain`."""
    random, tasks, covered = np.random.default_rng(0), list("abcdefgh"), 0
    baseline = {task: dict.fromkeys(seeds, 0.0) for task in tasks}
    for _ in range(studies):
        luck = {draw: random.normal(0, SD_OF_DRAW) for _, draw in seeds}
        expected = [gain + luck[draw] for _, draw in seeds]
        scores = random.normal(expected, SD_OF_REST * len(tasks) ** 0.5, (len(tasks), len(seeds)))
        treatment = {task: dict(zip(seeds, row, strict=True)) for task, row in zip(tasks, scores, strict=True)}
        low, high = mean_difference(treatment, baseline, tasks).interval
        covered += low <= gain <= high
    return 100 * covered / studies


@pytest.mark.slow
def test_the_interval_keeps_its_coverage_only_if_each_pair_has_its_own_draws():
    shared = [(seed, draw) for seed in range(6) for draw in range(3)]
    own = [(seed, 1000 * seed + draw) for seed, draw in shared]
    assert (shared_draws(shared), shared_draws(own)) == ({0, 1, 2}, set())
    of_shared, of_own = coverage(shared), coverage(own)
    assert of_shared < 88 and 94 < of_own < 96
    figures = f"{of_shared:.0f}% of the time with shared subsets, and {of_own:.0f}% with"
    assert figures in (ROOT / "docs/statistics.md").read_text(encoding="utf-8")
