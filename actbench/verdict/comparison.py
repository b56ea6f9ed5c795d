"""Tests each variant against the baseline: in pairs where their seeds match, and else by Welch's test."""

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from statistics import fmean

from actbench.analysis.cohorts import grouped
from actbench.analysis.estimates import Estimate, Interval, holm_corrected, pair_up, paired, welch
from actbench.analysis.verdicts import ENOUGH_PAIRS, Direction, Policy, Verdict, decide
from actbench.errors import BadInput, Problem
from actbench.verdict.runs import LoggedRun
from actbench.verdict.screening import counted

LOWER = {"loss", "bpb", "bpc", "nll", "ppl", "perplexity", "error", "wer", "mse", "mae", "time", "runtime", "seconds"}
HIGHER = {"acc", "accuracy", "f1", "score", "core", "hellaswag", "bleu", "auc", "reward", "correlation", "match"}


@dataclass(frozen=True)
class Comparison:
    """A variant against the baseline, with the runs that the test has used. Welch's test has no `pairs`."""

    runs: list[LoggedRun]
    baseline_runs: list[LoggedRun]
    pairs: int
    estimate: Estimate
    failures: Sequence[LoggedRun] = ()  # the runs of either side that diverged or crashed
    p: float | None = None  # this and the interval are corrected for all comparisons
    interval: Interval | None = None

    def verdict(self, better: Direction) -> Verdict:
        """Unlike `try`, this has no margin, and two seeds will do: large runs are few, and small gains matter."""
        varying_seeds = min(len(self.runs), len(self.baseline_runs)) if self.interval else 1
        policy = Policy(fewest_seeds=2, better=better)
        return decide(self.interval, varying_seeds, policy, has_failures=bool(self.failures))

    @property
    def time_ratio(self) -> float | None:
        """The variant's mean training time over the baseline's, if every run has one."""
        times = [run.seconds or 0 for run in self.runs]
        baseline_times = [run.seconds or 0 for run in self.baseline_runs]
        if not all(0 < seconds < math.inf for seconds in times + baseline_times):
            return None
        return fmean(times) / fmean(baseline_times)


def direction(metric: str) -> Direction:
    """Which values of a metric are better. Raises BadInput unless its name tells."""
    words = set(metric.split("_"))
    if bool(words & LOWER) == bool(words & HIGHER):
        raise BadInput(Problem(f"is more of {metric} better, or less?", hint="add --better higher or --better lower"))
    return "lower" if words & LOWER else "higher"


def by_seed(runs: Sequence[LoggedRun]) -> dict[str, float]:
    """The independent values: one for each seed, and one for each run whose seed is unknown."""
    groups = grouped(runs, lambda run: run.seed or run.source)
    return {seed: fmean(run.value for run in group) for seed, group in groups.items()}


def compare(runs: Sequence[LoggedRun], baseline: str) -> list[Comparison]:
    """Compares the variants of each model with its baseline. A run that no test can use gets a fault."""
    comparisons: list[Comparison] = []
    failed = grouped([run for run in runs if run.failure], lambda run: (run.model, run.variant))
    for model, of_model in grouped(counted(runs), lambda run: run.model).items():
        variants = grouped(of_model, lambda run: run.variant)
        baseline_runs = variants.pop(baseline, [])
        if baseline_runs and variants:
            for variant, of_variant in variants.items():
                failures = failed.get((model, variant), []) + failed.get((model, baseline), [])
                comparisons.append(replace(_test(of_variant, baseline_runs), failures=failures))
        elif model:
            for run in of_model:
                run.fault = f"{model} does not have both {baseline} and another variant"
    if comparisons:
        used = {run.source for each in comparisons for run in each.runs + each.baseline_runs}
        for run in counted(runs):
            if run.source not in used:
                run.fault = "it has no partner with the same seed"
    corrections = holm_corrected([each.estimate for each in comparisons])
    return [replace(each, p=p, interval=ends) for each, (p, ends) in zip(comparisons, corrections, strict=True)]


def _is_worth_pairing(pairs: int, n: int, m: int) -> bool:
    """Pairing gives up the runs that have no partner. Counts decide, since a choice by the values would bias p."""
    if pairs >= ENOUGH_PAIRS:
        return 2 * pairs > min(n, m)
    return pairs >= 2 and 2 * pairs > (n + m) / 2


def _test(runs: list[LoggedRun], baseline_runs: list[LoggedRun]) -> Comparison:
    values, baseline_values = by_seed(runs), by_seed(baseline_runs)
    differences = pair_up(values, baseline_values)
    seeds = differences.keys()
    if not _is_worth_pairing(len(seeds), len(values), len(baseline_values)):
        return Comparison(runs, baseline_runs, 0, welch(list(values.values()), list(baseline_values.values())))
    estimate = paired(list(differences.values()))
    partners = [run for run in baseline_runs if run.seed in seeds]
    return Comparison([run for run in runs if run.seed in seeds], partners, len(seeds), estimate)
