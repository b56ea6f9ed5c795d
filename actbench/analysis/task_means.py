"""The mean over tasks and its paired difference, as pure functions of numbers.

A model's results are averaged first over fine-tuning seeds, and then over tasks. That leaves one number per
pre-training seed, however many fine-tuning seeds there are, and whether or not other models used the same ones.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from statistics import fmean
from typing import Any

from actbench.analysis.estimates import pair_up
from actbench.analysis.statistics import Aggregate, Difference, mean_by_pretraining, t_test

Results = Mapping[str, Mapping[Any, float]]  # by task, and then by (pre-training seed, fine-tuning seed)


def rows_by_seed(
    results: Results, tasks: Sequence[str], aggregate: Aggregate = mean_by_pretraining
) -> dict[Any, list[float]]:
    """Maps each seed to its results, in the order of `tasks`. Seeds that lack a task are left out."""
    columns = [aggregate(results.get(task, {})) for task in tasks]
    rows = {}
    for seed in sorted(columns[0]):
        if all(seed in column for column in columns):
            rows[seed] = [column[seed] for column in columns]
    return rows


def seed_means(results: Results, tasks: Sequence[str], aggregate: Aggregate = mean_by_pretraining) -> list[float]:
    """Returns the mean over `tasks` of each seed that has them all."""
    return [fmean(row) for row in rows_by_seed(results, tasks, aggregate).values()]


def task_means(results: Results, tasks: Sequence[str]) -> dict[str, float]:
    """Returns each task's mean over the seeds that have results on all `tasks`.

    If there is no such seed, each task is averaged over its own seeds.
    """
    rows = rows_by_seed(results, tasks).values()
    if rows:
        return {task: fmean(row[i] for row in rows) for i, task in enumerate(tasks)}
    return {task: fmean(mean_by_pretraining(results[task]).values()) for task in tasks if task in results}


def differences_by_seed(treatment: Results, baseline: Results, tasks: Sequence[str]) -> dict[Any, float]:
    """Returns each seed's difference of the means over `tasks`. Runs without a paired run are dropped."""
    differences = {task: pair_up(treatment.get(task, {}), baseline.get(task, {})) for task in tasks}
    return {seed: fmean(row) for seed, row in rows_by_seed(differences, tasks).items()}


def mean_difference(treatment: Results, baseline: Results, tasks: Sequence[str]) -> Difference:
    """Runs a t-test on the `differences_by_seed`, and counts the unpaired runs that were dropped."""
    difference = t_test(differences_by_seed(treatment, baseline, tasks).values())
    return replace(difference, dropped=n_unpaired(treatment, baseline, tasks))


def n_unpaired(treatment: Results, baseline: Results, tasks: Sequence[str]) -> int:
    """Returns the number of runs for which the other side has no run with the same seeds."""
    return sum(len(treatment.get(task, {}).keys() ^ baseline.get(task, {}).keys()) for task in tasks)


def shared_draws(seeds: Iterable[tuple[int, int]]) -> set[int]:
    """Returns the fine-tuning seeds that are used with several pre-training seeds.

    Such a seed selects the same random subset of the training examples for all of those models.
    """
    uses = Counter(draw for _, draw in set(seeds))
    return {draw for draw, n_pairs in uses.items() if n_pairs > 1}
