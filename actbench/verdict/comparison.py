"""Turns logged runs into observations, and tests how each variant differs from the baseline.

A *variant* is one of the alternatives being compared, such as an activation.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import fmean

from actbench.analysis.cohorts import grouped
from actbench.analysis.findings import Finding, Question, compare
from actbench.analysis.observations import Budget, Metric, Observation
from actbench.analysis.verdicts import Direction, Policy
from actbench.errors import BadInput, Problem
from actbench.verdict.runs import LoggedRun
from actbench.verdict.screening import counted

FEWEST_SEEDS = 2  # lower than in other commands, because large runs rarely have many seeds
LOWER = {"loss", "bpb", "bpc", "nll", "ppl", "perplexity", "error", "wer", "mse", "mae", "time", "runtime", "seconds"}
HIGHER = {"acc", "accuracy", "f1", "score", "core", "hellaswag", "bleu", "auc", "reward", "correlation", "match"}


@dataclass(frozen=True)
class LogComparison:
    """A test's result, with the runs that it used. `runs` or `baseline_runs` is empty if all of those runs failed."""

    model: str
    finding: Finding
    runs: list[LoggedRun]
    baseline_runs: list[LoggedRun]

    @property
    def has_results(self) -> bool:
        return bool(self.runs and self.baseline_runs)

    @property
    def time_ratio(self) -> float | None:
        """The variant's mean training time divided by the baseline's; None unless every run has a time."""
        times = [run.seconds or 0 for run in self.runs]
        baseline_times = [run.seconds or 0 for run in self.baseline_runs]
        if not all(0 < seconds < math.inf for seconds in times + baseline_times):
            return None
        return fmean(times) / fmean(baseline_times)


def metric_named(name: str, better: Direction | None) -> Metric:
    """Returns the metric, and infers from its name which direction is better unless `better` is given.

    Raises BadInput if the name does not determine the direction.
    """
    words = set(name.split("_"))
    if better is None:
        if bool(words & LOWER) == bool(words & HIGHER):
            hint = "add --better higher or --better lower"
            raise BadInput(Problem(f"is a higher or a lower {name} better?", hint=hint))
        better = "lower" if words & LOWER else "higher"
    is_in_nats = better == "lower" and bool(words & {"loss", "nll"})
    return Metric(name, better, "nats" if is_in_nats else "")


def seed_of(run: LoggedRun) -> str:
    """Returns the run's seed. If that is unknown, the run's source serves as a unique seed."""
    return run.seed or run.source


def compare_logged(runs: Sequence[LoggedRun], baseline: str, metric: Metric, margin: float) -> list[LogComparison]:
    """Compares each model's variants with its baseline. Sets `fault` on every run that no test can use."""
    observed = [run for run in runs if run.failure or not run.fault]
    sides = grouped(observed, lambda run: (run.model, run.variant))
    questions = []
    for (model, variant), (first, *_) in sides.items():
        if variant != baseline and (model, baseline) in sides:
            questions.append(Question(variant, baseline, setup=model, family=model.removesuffix(first.task)))
    policy = Policy(margin=margin, fewest_seeds=FEWEST_SEEDS, allows_unpaired=True)
    comparisons = []
    for finding in compare([_observation(run, metric) for run in observed], questions, policy):
        model, variant = str(finding.question.setup), finding.question.variant
        used = (_used(sides[model, name], finding) for name in (variant, baseline))
        comparisons.append(LogComparison(model, finding, *used))
    _mark_unused(counted(runs), [each for each in comparisons if each.has_results], baseline)
    return comparisons


def _observation(run: LoggedRun, metric: Metric) -> Observation:
    return Observation(
        setup=run.model,
        variant=run.variant,
        seed=seed_of(run),
        metric=metric,
        value=run.value,
        status=run.failure or "finished",
        budget=Budget(run.tokens, run.step, run.epoch, run.n_validations, run.seconds),
        parameters=run.parameters,
    )


def _used(runs: Sequence[LoggedRun], finding: Finding) -> list[LoggedRun]:
    return [run for run in counted(runs) if not finding.by_seed or run.seed in finding.by_seed]


def _mark_unused(runs: Sequence[LoggedRun], comparisons: Sequence[LogComparison], baseline: str) -> None:
    used = {run.source for each in comparisons for run in each.runs + each.baseline_runs}
    models = {each.model for each in comparisons}
    for run in runs:
        if run.model in models and run.source not in used:
            run.fault = "it has no paired run with the same seed"
        elif run.model and run.model not in models:
            run.fault = f"{run.model} does not have both {baseline} and another variant"
