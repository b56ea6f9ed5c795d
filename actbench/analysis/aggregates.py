"""Aggregate metrics over tasks, following Agarwal et al. 2021, *Deep Reinforcement Learning at the Edge of the
Statistical Precipice* (arXiv:2108.13264): interquartile mean, probability of improvement, performance profile.

S seeds, T tasks: scores are (S, T), with one row per pre-training seed, already averaged over fine-tuning seeds.

Intervals are bootstrapped over seeds. Each resample is shared by all tasks and both sides, since their scores come
from the same pre-trained models. They are expanded percentile intervals (Hesterberg 2015, *What Teachers Should Know
About the Bootstrap*), as the plain ones are too narrow; fewer than ENOUGH_PAIRS seeds have none.
"""

import math
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from statistics import fmean
from typing import Any, NamedTuple

import numpy as np
import pandas as pd
from numpy.typing import NDArray
from scipy import stats

from actbench.analysis.cohorts import Cohort, Variant, grouped
from actbench.analysis.comparisons import Comparison
from actbench.analysis.statistics import (
    CONFIDENCE,
    ENOUGH_PAIRS,
    RANDOM_SEED,
    RESAMPLES,
    Aggregate,
    Difference,
    Interval,
    Spread,
    mean_by_pretraining,
    paired_difference,
    spread,
)
from actbench.store.schema import Summary

Array = NDArray[np.float64]


class FinetuneResult(Summary):
    """A fine-tuned run's summary with its ID and its fine-tuning seed, as `actbench finetune --json` shows it."""

    run: str
    seed: int


class Estimate(NamedTuple):
    """A number and its interval; the interval is None below ENOUGH_PAIRS seeds."""

    value: float
    interval_95: Interval | None


@dataclass(frozen=True)
class TaskScores:
    """One variant's scores in percent on all tasks, for the seeds at which it and the baseline ran every task."""

    model: str
    label: str
    tasks: tuple[str, ...]
    seeds: tuple[Any, ...]
    runs: tuple[str, ...]
    scores: Array  # (S, T)
    baseline: Array | None  # the baseline's scores; None for the baseline itself, or if there is none
    against: str | None = None  # the label of `baseline`, if that has another attention or scale than usual

    @property
    def mean(self) -> Spread:
        """The plain mean over tasks."""
        return spread(self.scores.mean(1))

    @property
    def mean_difference(self) -> Difference | None:
        if self.baseline is None:
            return None
        return paired_difference(dict(enumerate(self.scores.mean(1))), dict(enumerate(self.baseline.mean(1))))


def over_tasks(comparisons: Sequence[Comparison], aggregate: Aggregate = mean_by_pretraining) -> list[TaskScores]:
    """Collects the scores of each variant of every model with at least two tasks, if a seed covers all tasks."""
    results = []
    for model, of_model in grouped(comparisons, lambda comparison: comparison.cohort.name).items():
        tasks = tuple(sorted({str(comparison.cohort.task) for comparison in of_model}))
        if len(tasks) < 2:
            continue
        baselines = {comparison.cohort: comparison.variant for comparison in of_model if comparison.is_baseline}
        has_baseline = not _scores(baselines, tasks, aggregate).empty
        for label, of_label in grouped(of_model, lambda comparison: comparison.variant.label).items():
            if has_baseline and not of_label[0].is_baseline:
                variants, partners = _pairs(of_label)
                baseline_scores = _scores(partners, tasks, aggregate).to_numpy()
            else:
                variants = {comparison.cohort: comparison.variant for comparison in of_label}
                baseline_scores = None
            table = _scores(variants, tasks, aggregate)
            if not table.empty:
                seeds = tuple(table.index.tolist())
                runs = tuple(run for variant in variants.values() for run in variant.ids)
                against = of_label[0].against
                results.append(TaskScores(model, label, tasks, seeds, runs, table.to_numpy(), baseline_scores, against))
    return results


def _pairs(comparisons: Sequence[Comparison]) -> tuple[dict[Cohort, Variant], dict[Cohort, Variant]]:
    """Returns the variants and their partners by cohort, each with only the seeds that both have."""
    variants, partners = {}, {}
    for comparison in comparisons:
        if comparison.partner is not None:
            variants[comparison.cohort] = _paired(comparison.variant, comparison.partner)
            partners[comparison.cohort] = _paired(comparison.partner, comparison.variant)
    return variants, partners


def _paired(variant: Variant, partner: Variant) -> Variant:
    """Returns the variant without the runs whose seeds `partner` lacks."""
    return replace(variant, runs={seeds: run for seeds, run in variant.runs.items() if seeds in partner.runs})


def _scores(variants: Mapping[Cohort, Variant], tasks: Collection[str], aggregate: Aggregate) -> pd.DataFrame:
    """Returns a table of scores in percent, by seed and task. `variants` holds one variant per task."""
    by_task = {}
    for cohort, variant in variants.items():
        percent = {seeds: 100 * task_score(run.summary) for seeds, run in variant.runs.items()}
        by_task[str(cohort.task)] = aggregate(percent)
    return _table(by_task, tasks)


def _table(by_task: Mapping[str, Mapping[Any, float]], tasks: Collection[str]) -> pd.DataFrame:
    """Returns a table with one column per task and one row per seed that has a score on all `tasks`."""
    table = pd.DataFrame({task: pd.Series(by_task.get(task, {}), dtype=float) for task in tasks})
    return table.dropna().sort_index()


def task_score(summary: Summary) -> float:
    """Returns a run's task score: its headline score, or for MNLI the mean over both evaluation sets."""
    metric, value = summary["headline"]["metric"], summary["headline"]["value"]
    sets = [scores for scores in summary["scores"].values() if isinstance(scores, dict)]
    if len(sets) > 1:
        return fmean(scores[metric] for scores in sets)
    assert value is not None, "a run without a finite score is not compared"
    return float(value)


def mean_over_tasks(results: Sequence[FinetuneResult], tasks: Collection[str]) -> Spread | None:
    """Averages run summaries over `tasks` for each `seed`, and returns the mean and spread over seeds.

    Only seeds that cover all tasks count. Returns None if there is no such seed, or only one task.
    """
    by_task = {}
    for task in tasks:
        by_task[task] = {result["seed"]: task_score(result) for result in results if result["task"] == task}
    table = _table(by_task, by_task)
    return None if len(by_task) < 2 or table.empty else spread(table.mean(axis=1))


def how_counted(sets: Mapping[str, Collection[str]]) -> str:
    """Returns a sentence on which score represents each task; `sets` are the scored evaluation sets per task."""
    several = [f"{task} with the mean of {' and '.join(names)}" for task, names in sets.items() if len(names) > 1]
    if "mnli" in sets and len(sets["mnli"]) == 1:
        several = [f"mnli with {next(iter(sets['mnli']))} only, since dev_mismatched is missing"]
    return "; ".join(["Each task counts with one number, its headline score", *several]) + "."


def interquartile_mean(scores: Array) -> Estimate:
    """Returns the mean of the middle half of all scores: hardly moved by outliers, and steadier than the median."""
    return _estimate(lambda seeds: _iqm(scores[seeds]), len(scores))


def interquartile_difference(treatment: Array, baseline: Array) -> Estimate:
    """Returns treatment's interquartile mean minus that of the baseline over the same seeds and tasks, (S, T) each."""
    return _estimate(lambda seeds: _iqm(treatment[seeds]) - _iqm(baseline[seeds]), len(treatment))


def probability_of_improvement(treatment: Array, baseline: Array) -> Estimate:
    """Returns the probability that a treatment run beats a baseline run on a random task; (S, T) each.

    Compares runs of different seeds, as runs of one seed are correlated; with only one seed, its two runs are compared
    with each other. A tie counts half.
    """
    wins = (0.5 + 0.5 * np.sign(treatment[:, None] - baseline[None])).mean(2)  # (S, S)

    def win_rate(seeds: NDArray[np.intp]) -> Array:
        first, second = seeds[..., :, None], seeds[..., None, :]
        has_one_seed = (seeds == seeds[..., :1]).all(-1)
        compared = (first != second) | has_one_seed[..., None, None]
        return np.asarray((wins[first, second] * compared).sum((-2, -1)) / compared.sum((-2, -1)))

    return _estimate(win_rate, len(treatment))


def performance_profile(scores: Array, thresholds: Array) -> tuple[Array, tuple[Array, Array] | None]:
    """Returns the fraction of (S, T) scores above each threshold, and its 95 % band; a higher curve is better."""
    above = (scores[:, :, None] > thresholds).mean(1)  # (S, thresholds)
    band = _bootstrap(above, np.mean) if len(scores) >= ENOUGH_PAIRS else None
    return above.mean(0), band


def expanded_confidence(n: int) -> float:
    """Returns the confidence level at which a percentile interval over n seeds is as wide as a t-interval."""
    quantile = math.sqrt(n / (n - 1)) * float(stats.t.ppf((1 + CONFIDENCE) / 2, n - 1))
    return 1 - 2 * float(stats.norm.sf(quantile))


def _iqm(scores: Array) -> Array:
    """(..., S, T) -> (...): the interquartile mean over seeds and tasks."""
    return np.asarray(stats.trim_mean(scores.reshape(*scores.shape[:-2], -1), 0.25, axis=-1))


def _estimate(statistic: Callable[[NDArray[np.intp]], Array], n_seeds: int) -> Estimate:
    """Returns the value and bootstrap interval of a `statistic` that maps seed indices (..., S) to (...)."""
    seeds = np.arange(n_seeds)
    value = float(statistic(seeds))
    if n_seeds < ENOUGH_PAIRS:
        return Estimate(value, None)
    low, high = _bootstrap(seeds, lambda resampled, axis: statistic(resampled.astype(np.intp)))
    return Estimate(value, (float(low), float(high)))


def _bootstrap(sample: NDArray[Any], statistic: Callable[..., Array]) -> tuple[Array, Array]:
    """Returns the expanded percentile interval of the statistic, resampling along the first axis."""
    interval = stats.bootstrap(
        (sample,),
        statistic,
        vectorized=True,
        method="percentile",
        confidence_level=expanded_confidence(len(sample)),
        n_resamples=RESAMPLES,
        batch=1000,
        rng=RANDOM_SEED,
    ).confidence_interval
    return interval.low, interval.high
