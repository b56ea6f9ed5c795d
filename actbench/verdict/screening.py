"""Decides which runs to include in the comparison.

A run that would distort a mean gets a `fault`, which excludes it. A doubtful run is kept, and gets a caution. A
*variant* is one of the alternatives being compared, and a run's *end* is the step or epoch of its last validation.
"""

import math
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Iterable, Sequence
from statistics import median_low, mode

from actbench.analysis.cohorts import grouped
from actbench.analysis.verdicts import Direction
from actbench.errors import BadInput, Problem
from actbench.verdict.runs import SAME_LENGTH, TIME_BUDGET, LoggedRun, show_label

OUTLIER = 0.2  # relative to a variant's median; seeds change a language model's loss by far less


def counted(runs: Iterable[LoggedRun]) -> list[LoggedRun]:
    return [run for run in runs if not run.fault]


def screen(runs: Sequence[LoggedRun], better: Direction | None, *, is_table: bool) -> None:
    """Sets the runs' faults and cautions."""
    for run in runs:
        if not math.isfinite(run.value) and not run.fault:
            run.fault, run.failure = f"it diverged to {run.value}", "diverged"
        elif not math.isfinite(run.later_loss):
            run.fault, run.failure = f"its training loss diverged to {run.later_loss}", "diverged"
    _screen_copies(counted(runs))
    originals = counted(runs)
    for (_, unit), alike in grouped(originals, lambda run: (run.model, run.unit)).items():
        ends = sorted(run.end for run in alike)
        for of_variant in grouped(alike, lambda run: run.variant).values():
            if unit:
                _screen_plans(of_variant)
                _screen_ends(counted(of_variant), ends)
            else:
                if not is_table:
                    _check_none_is_resumed(of_variant)
                _screen_unlabelled(of_variant)
    for run in originals if better == "lower" else ():
        if run.fault and run.value - run.lowest > OUTLIER * abs(run.lowest):  # it was stopped before it reached NaN
            run.fault, run.failure = f"{run.fault}, after it rose from {run.lowest:g} to {run.value:g}", "diverged"
    repeated = {(run.model, run.variant, run.seed) for run in counted(runs) if run.seed}
    for run in runs:
        # a traceback after the last step does no harm
        has_crashed = run.has_traceback and run.fault and not run.failure
        if run.variant and (has_crashed or (run.has_empty_result and run.seed)):
            run.failure = "crashed"
        if run.failure == "crashed" and (run.model, run.variant, run.seed) in repeated:
            run.failure = None  # its seed has a result after all
    for of_variant in grouped(counted(runs), lambda run: (run.model, run.variant)).values():
        _screen_values(of_variant)
        _screen_seeds(of_variant, is_table)


def _screen_copies(runs: Sequence[LoggedRun]) -> None:
    """Excludes duplicates of a run.

    A copied file keeps its variant or its seed. Equal runs that differ in both may be a tie, and get only a caution.
    """
    originals: dict[int | None, LoggedRun] = {}
    for run in runs:
        original = originals.setdefault(run.fingerprint, run)
        if original is run or run.fingerprint is None:
            continue
        if run.variant != original.variant and len({run.seed, original.seed} - {None}) == 2:
            run.cautions.append(f"is counted, but has the same numbers as {original.source}")
        else:
            run.fault = f"it is a duplicate, with the same numbers as {original.source}"


def _screen_plans(runs: Sequence[LoggedRun]) -> None:
    """Excludes runs, such as smoke tests, whose planned number of steps is not the most common in their variant."""
    plans = sorted((run.planned_steps for run in runs if run.planned_steps), reverse=True)
    usual = mode(plans or [0])
    for run in runs:
        if run.planned_steps and run.planned_steps != usual:
            run.fault = f"it has {run.planned_steps:,} steps, but the other runs of {run.variant} have {usual:,}"


def _screen_ends(runs: Sequence[LoggedRun], ends: Sequence[float]) -> None:
    """Excludes runs that did not use their variant's budget. `ends` has the sorted ends of all variants' runs."""

    def n_near(end: float, fraction: float = 0) -> int:
        return bisect_right(ends, end * (1 + fraction)) - bisect_left(ends, end * (1 - fraction))

    # The longest run defines the budget, unless no other run comes close to it.
    typical = max(runs, key=lambda run: (run.end == run.planned_steps or n_near(run.end, TIME_BUDGET) > 1, run.end))
    plan = typical.planned_steps or 0
    is_plan_reached = plan > 0 and n_near(plan) > 0  # even if only by another variant
    usual = plan if is_plan_reached and not typical.is_finished else typical.end
    if is_plan_reached:
        tolerance = 0.0
    elif typical.is_finished or 2 * n_near(usual) > n_near(usual, TIME_BUDGET):
        tolerance = SAME_LENGTH
    else:  # the ends scatter, as under a time budget
        tolerance = TIME_BUDGET
    for run in runs:
        has_same_time = math.isclose(run.seconds or math.nan, typical.seconds or math.nan, rel_tol=SAME_LENGTH)
        has_same_end = math.isclose(run.end, usual, rel_tol=tolerance)
        if run.is_finished or has_same_end or (has_same_time and not is_plan_reached):
            _caution_about_end(run)
        elif run.end < usual:
            run.fault = f"it is cut off at {run.unit} {show_label(run.end)} of {show_label(usual)}"
        else:
            others = f"the other runs of {run.variant} have {show_label(usual)}"
            run.fault = f"it has {show_label(run.end)} {run.unit}s, but {others}"


def _caution_about_end(run: LoggedRun) -> None:
    if run.step is None:
        return
    margin = run.step * (1 + SAME_LENGTH) + 1  # some trainers count from zero
    if not run.is_finished and margin < (run.planned_steps or 0):
        run.cautions.append(f"was last measured at step {run.step:,} of {run.planned_steps:,}, and may be cut off")
    elif margin < (run.trained_steps or 0):
        run.cautions.append(f"was last measured at step {run.step:,}, but trained on to step {run.trained_steps:,}")


def _check_none_is_resumed(runs: Sequence[LoggedRun]) -> None:
    """Raises BadInput if a seed has several logs without steps: they may be the parts of one run, in any order."""
    for seed, logs in grouped(runs, lambda run: run.seed).items():
        if seed is not None and len(logs) > 1 and any(log.n_validations > 1 for log in logs):
            message = f"has the same seed as {logs[0].source}, and no steps that show which of the two is later"
            hint = "if the run was resumed, concatenate its logs in order; otherwise move one of them away"
            raise BadInput(Problem(message, logs[1].source, hint=hint))


def _screen_unlabelled(runs: Sequence[LoggedRun]) -> None:
    usual = max(run.n_validations for run in runs)
    for run in runs:
        if run.n_validations < usual:
            run.fault = f"it is cut off after {run.n_validations} of {usual} validations"


def _screen_values(runs: Sequence[LoggedRun]) -> None:
    """Adds a caution to outliers. They are kept, since dropping runs by their results would bias the test."""
    usual = median_low(run.value for run in runs)
    for run in runs:
        if abs(run.value - usual) > OUTLIER * abs(usual):
            run.cautions.append(f"ends at {run.value:g}, and the median at {usual:g}: either may have diverged")


def _screen_seeds(runs: Sequence[LoggedRun], is_table: bool) -> None:
    """Handles runs that share a seed. They usually differ in another setting, such as the learning rate or model size.

    If they are rows of a table, they are excluded. If they are logs, BadInput is raised. But if all runs have the same
    seed, they count as one run.
    """
    n_with_seed = Counter(run.seed for run in runs)
    for run in runs:
        if run.seed is None or n_with_seed[run.seed] == 1:
            continue
        if len(n_with_seed) == 1:
            run.cautions.append(f"shares seed {run.seed} with another run, and their mean counts as one run")
        elif is_table:
            run.fault = "several rows have its variant and seed (distinguish them, as in --by activation,lr)"
        else:
            other = next(each for each in runs if each.seed == run.seed and each is not run)
            message = f"has the same variant and seed as {other.source}, so the two may differ in another setting"
            hint = "give a separate folder for each setting, or move one of the two runs away"
            raise BadInput(Problem(message, run.source, hint=hint))
