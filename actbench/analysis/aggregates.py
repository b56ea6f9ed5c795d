"""Aggregate metrics over tasks, following Agarwal et al. 2021, *Deep Reinforcement Learning at the Edge of the
Statistical Precipice* (arXiv:2108.13264): interquartile mean, probability of improvement, performance profile.

S seeds, T tasks: scores are (S, T), with one row per pre-training seed, already averaged over fine-tuning seeds. A
suite is a group of tasks that are averaged together, such as GLUE. A variant is one activation with its settings.

Confidence intervals are bootstrapped over seeds. Each resample of the seeds is used for all tasks, and for both the
variant and its baseline, since their scores come from the same pre-trained models. Ordinary percentile intervals are
too narrow, so expanded ones are used (Hesterberg 2015, *What Teachers Should Know About the Bootstrap*). An interval
needs at least ENOUGH_PAIRS seeds.
"""

import math
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

import numpy as np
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
from actbench.analysis.suites import suites, task_score
from actbench.analysis.task_means import rows_by_seed, seed_means
from actbench.store.schema import Summary

Array = NDArray[np.float64]


class FinetuneResult(Summary):
    """A fine-tuned run's summary with its ID and its fine-tuning seed, as `actbench finetune --json` shows it."""

    run: str
    seed: int


class Bootstrapped(NamedTuple):
    """A statistic and its bootstrap confidence interval, which is None with fewer than ENOUGH_PAIRS seeds."""

    value: float
    interval_95: Interval | None


@dataclass(frozen=True)
class TaskScores:
    """One variant's scores on a suite, in percent. A seed counts only if variant and baseline both ran every task."""

    model: str
    label: str
    tasks: tuple[str, ...]
    seeds: tuple[Any, ...]
    runs: tuple[str, ...]
    scores: Array  # (S, T)
    baseline: Array | None  # the baseline's scores; None for the baseline itself, or if there is none
    against: str | None = None  # the label of `baseline`, if it has a non-default attention or scale

    @property
    def mean(self) -> Spread:
        """The unweighted mean over tasks, with its standard deviation over seeds."""
        return spread(self.scores.mean(1))

    @property
    def mean_difference(self) -> Difference | None:
        if self.baseline is None:
            return None
        return paired_difference(dict(enumerate(self.scores.mean(1))), dict(enumerate(self.baseline.mean(1))))


def by_suite(comparisons: Sequence[Comparison]) -> dict[str, list[Comparison]]:
    """Returns the comparisons of each suite that has several tasks.

    The key is the model's name, followed by the suite's heading if the model has several such suites.
    """
    by_cohort = grouped(comparisons, lambda comparison: comparison.cohort)
    averaged = [suite for suite in suites(by_cohort) if len(suite.tasks) > 1]
    uses = Counter(suite.name for suite in averaged)
    groups = {}
    for suite in sorted(averaged, key=lambda suite: suite.name):
        name = suite.name if uses[suite.name] == 1 else f"{suite.name} on {suite.heading}"
        groups[name] = [comparison for comparison in comparisons if comparison.cohort in suite.parts.values()]
    return groups


def over_tasks(comparisons: Sequence[Comparison], aggregate: Aggregate = mean_by_pretraining) -> list[TaskScores]:
    """Collects each variant's scores in every suite with several tasks, for the seeds that cover all tasks."""
    results = []
    for model, of_model in by_suite(comparisons).items():
        tasks = tuple(sorted({str(comparison.cohort.task) for comparison in of_model}))
        baselines = {comparison.cohort: comparison.variant for comparison in of_model if comparison.is_baseline}
        has_baseline = bool(_scores(baselines, tasks, aggregate))
        for label, of_label in grouped(of_model, lambda comparison: comparison.variant.label).items():
            if has_baseline and not of_label[0].is_baseline:
                variants, partners = _pairs(of_label)
                baseline_scores = np.array([*_scores(partners, tasks, aggregate).values()])
            else:
                variants = {comparison.cohort: comparison.variant for comparison in of_label}
                baseline_scores = None
            rows = _scores(variants, tasks, aggregate)
            if rows:
                seeds, scores = tuple(rows), np.array([*rows.values()])
                runs = tuple(run for variant in variants.values() for run in variant.ids)
                against = of_label[0].against
                results.append(TaskScores(model, label, tasks, seeds, runs, scores, baseline_scores, against))
    return results


def _pairs(comparisons: Sequence[Comparison]) -> tuple[dict[Cohort, Variant], dict[Cohort, Variant]]:
    """Returns the variants and their baselines by cohort, each restricted to the seeds that both have."""
    variants, partners = {}, {}
    for comparison in comparisons:
        if comparison.partner is not None:
            variants[comparison.cohort] = _paired(comparison.variant, comparison.partner)
            partners[comparison.cohort] = _paired(comparison.partner, comparison.variant)
    return variants, partners


def _paired(variant: Variant, partner: Variant) -> Variant:
    """Returns the variant without the runs whose seeds `partner` lacks."""
    return replace(variant, runs={seeds: run for seeds, run in variant.runs.items() if seeds in partner.runs})


def _scores(variants: Mapping[Cohort, Variant], tasks: Sequence[str], aggregate: Aggregate) -> dict[Any, list[float]]:
    """Returns the scores in percent of each seed that has all `tasks`. `variants` holds one variant per task."""
    by_task = {}
    for cohort, variant in variants.items():
        by_task[str(cohort.task)] = {seeds: 100 * task_score(run.summary) for seeds, run in variant.runs.items()}
    return rows_by_seed(by_task, tasks, aggregate)


def mean_over_tasks(results: Sequence[FinetuneResult], tasks: Collection[str]) -> Spread | None:
    """Averages run summaries over `tasks` for each `seed`, and returns the mean and spread over seeds.

    Only seeds that cover all tasks count. Returns None if there is no such seed, or only one task.
    """
    by_task = {}
    for task in tasks:
        by_task[task] = {result["seed"]: task_score(result) for result in results if result["task"] == task}
    means = seed_means(by_task, list(by_task), aggregate=dict)
    return spread(means) if len(by_task) > 1 and means else None


def how_counted(sets: Mapping[str, Collection[str]]) -> str:
    """Returns a sentence on which score represents each task. `sets` lists each task's scored evaluation sets."""
    several = [f"{task} with the mean of {' and '.join(names)}" for task, names in sets.items() if len(names) > 1]
    if "mnli" in sets and len(sets["mnli"]) == 1:
        several = [f"mnli with {next(iter(sets['mnli']))} only, since dev_mismatched is missing"]
    return "; ".join(["Each task contributes one number, its headline score", *several]) + "."


def interquartile_mean(scores: Array) -> Bootstrapped:
    """Returns the mean of the middle half of all scores. It is robust to outliers, and less noisy than the median."""
    return _estimate(lambda seeds: _iqm(scores[seeds]), len(scores))


def interquartile_difference(treatment: Array, baseline: Array) -> Bootstrapped:
    """Returns the treatment's interquartile mean minus the baseline's. Both are (S, T), on the same seeds and tasks."""
    return _estimate(lambda seeds: _iqm(treatment[seeds]) - _iqm(baseline[seeds]), len(treatment))


def probability_of_improvement(treatment: Array, baseline: Array) -> Bootstrapped:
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
    """Returns the fraction of (S, T) scores above each threshold, and its 95% confidence band. Higher is better."""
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


def _estimate(statistic: Callable[[NDArray[np.intp]], Array], n_seeds: int) -> Bootstrapped:
    """Returns the value and bootstrap interval of a `statistic` that maps seed indices (..., S) to (...)."""
    seeds = np.arange(n_seeds)
    value = float(statistic(seeds))
    if n_seeds < ENOUGH_PAIRS:
        return Bootstrapped(value, None)
    low, high = _bootstrap(seeds, lambda resampled, axis: statistic(resampled.astype(np.intp)))
    return Bootstrapped(value, (float(low), float(high)))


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
