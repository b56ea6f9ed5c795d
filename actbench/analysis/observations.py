"""The trainer-independent record of a run's result, and the checks that two variants can be compared fairly.

A variant is an activation with its settings. If a check fails, the comparison gets no verdict.
"""

from __future__ import annotations

import math
from collections.abc import Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from statistics import fmean
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from actbench.analysis.verdicts import Direction, Withheld

if TYPE_CHECKING:  # this imports scipy, which commands that only list runs do not need
    from actbench.analysis.task_means import Results

SIZE_TOLERANCE = 0.01  # parameter counts within this fraction count as matched
# The relative tolerance on tokens, steps or epochs. It is tight, because 1% more training can lower the loss as much as
# a good activation does.
LENGTH_TOLERANCE = 0.002
TIME_TOLERANCE = 0.02  # looser, because a time budget ends only after a whole step

Status = Literal["finished", "diverged", "crashed"]


class Metric(NamedTuple):
    """A metric. `better` is None if neither direction is better. Only a loss in nats has an equivalence margin."""

    name: str
    better: Direction | None
    unit: str = ""


LOSS = Metric("loss", "lower", "nats")


class Budget(NamedTuple):
    """How long a run trained, as far as that is known. The more exact measures of length come first."""

    tokens: float | None = None
    steps: float | None = None
    epochs: float | None = None
    validations: float | None = None
    seconds: float | None = None


@dataclass(frozen=True, kw_only=True)
class Observation:
    """One run's value of one metric. Only observations with the same `setup` are compared.

    Two observations are a pair if they share `seed`, `repeat` and `task`. The seed is the independent unit. Values
    are averaged first over a seed's repeats, such as the fine-tuning runs of one model, and then over its tasks.
    """

    setup: Hashable
    variant: str
    seed: Any
    metric: Metric
    value: float = math.nan
    status: Status = "finished"
    repeat: int = 0
    task: str = ""
    budget: Budget = field(default_factory=Budget)
    parameters: int | None = None
    # possible confounders, which must be equal in all runs; the keys are quoted in messages
    conditions: Mapping[str, Hashable] = field(default_factory=dict)
    defect: str = ""  # why this value is invalid as evidence about the variant


class Obstacle(NamedTuple):
    """The status that is reported instead of a verdict, and the reason for it."""

    verdict: Withheld
    reason: str


def observed(variant: str, results: Results, metric: Metric = LOSS, setup: Hashable = None) -> list[Observation]:
    """Builds observations from bare values, for a variant whose runs have all finished."""
    observations = []
    for task, values in results.items():
        for (seed, repeat), value in values.items():
            observations.append(
                Observation(
                    setup=setup, variant=variant, seed=seed, repeat=repeat, task=task, metric=metric, value=value
                )
            )
    return observations


def sizes_differ(parameters_ratio: float | None) -> bool:
    """Whether two models differ so much in size that their results may differ for that reason."""
    return parameters_ratio is not None and abs(parameters_ratio - 1) > SIZE_TOLERANCE


def survivors(*sides: Sequence[Observation]) -> Obstacle | None:
    """Rules out a verdict if a run of either side failed, because the remaining runs are not a random sample."""
    clauses = []
    for side in sides:
        n_seeds = len({each.seed for each in side})
        for status in ("diverged", "crashed"):
            if failed := {each.seed for each in side if each.status == status}:
                clauses.append(f"{side[0].variant} {status} on {len(failed)} of {n_seeds} seeds")
    if not clauses:
        return None
    return Obstacle("runs failed", f"{' and '.join(clauses)}, so the remaining runs may be a biased sample")


def unfairness(treatment: Sequence[Observation], baseline: Sequence[Observation]) -> Obstacle | None:
    """Rules out a verdict if anything but the variant can explain a difference between these finished runs."""
    if not treatment or not baseline:
        return None
    reasons = [
        *(each.defect for each in (*treatment, *baseline) if each.defect),
        *_unequal_sizes(treatment, baseline),
        *_unequal_budgets(treatment, baseline),
        *_unequal_conditions([*treatment, *baseline]),
    ]
    return Obstacle("no verdict", reasons[0]) if reasons else None


def _unequal_sizes(treatment: Sequence[Observation], baseline: Sequence[Observation]) -> Iterator[str]:
    size, baseline_size = (_mean([each.parameters for each in side]) for side in (treatment, baseline))
    if size and baseline_size and sizes_differ(size / baseline_size):
        excess = size / baseline_size - 1
        amount = f"{abs(excess):.1%} {'more' if excess > 0 else 'fewer'} parameters"
        yield f"the model with {treatment[0].variant} has {amount} than the one with {baseline[0].variant}"


def _unequal_budgets(treatment: Sequence[Observation], baseline: Sequence[Observation]) -> Iterator[str]:
    """Yields a reason if the two sides match in neither training time nor training length.

    Length is compared in the most exact unit that both sides recorded: see `Budget`.
    """
    known = {}
    for unit in Budget._fields:
        spent, baseline_spent = (_mean([getattr(each.budget, unit) for each in side]) for side in (treatment, baseline))
        if spent and baseline_spent:
            known[unit] = spent, baseline_spent
    seconds = known.pop("seconds", None)
    are_all_timed = all(each.budget.seconds for each in (*treatment, *baseline))
    if not known or (seconds and are_all_timed and math.isclose(*seconds, rel_tol=TIME_TOLERANCE)):
        return
    unit, (spent, baseline_spent) = next(iter(known.items()))
    off_by_one = 1 if unit == "steps" else 0  # some trainers count from zero
    if not math.isclose(spent, baseline_spent, rel_tol=LENGTH_TOLERANCE, abs_tol=off_by_one):
        lengths = f"{round(spent, 1):,.12g} {unit} against {round(baseline_spent, 1):,.12g}"
        yield f"the budgets are unequal: {lengths}. A verdict needs equal {unit} or equal training time"


def _unequal_conditions(observations: Sequence[Observation]) -> Iterator[str]:
    for name in dict.fromkeys(name for each in observations for name in each.conditions):
        if len({each.conditions.get(name) for each in observations}) > 1:
            yield f"the runs also differ in {name}"


def _mean(values: Sequence[float | None]) -> float | None:
    """The mean of the known values; None if there is none."""
    known = [value for value in values if value is not None]
    return fmean(known) if known else None
