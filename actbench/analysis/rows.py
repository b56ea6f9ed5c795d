"""The two kinds of row that every result passes through: observations of runs, and comparisons of activations."""

import math
from collections.abc import Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from statistics import fmean
from typing import Any, Literal, NamedTuple

from actbench.analysis.estimates import Estimate, Interval
from actbench.analysis.verdicts import SIGNIFICANT, Direction, Verdict, lies_within
from actbench.store import Run

Status = Literal["finished", "unfinished", "diverged", "crashed", "leaked"]
Scale = Literal["as written", "matched", "itself"]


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


class Suite(NamedTuple):
    """A model's tasks that share a table, such as GLUE with 100 examples."""

    model: str  # the pre-trained model
    name: str  # the model, with the fine-tuning settings that all of these tasks share
    kind: str  # as in "glue"
    train_size: int | str | None
    heading: str  # as in "GLUE with 100 examples"


@dataclass(frozen=True)
class Setup:
    """One metric of one model, on its validation data or on a task. Rows are compared only within a set-up."""

    model: str
    metric: Metric = LOSS
    task: str = ""  # a task, a corpus, or the name of a mean such as "glue"; empty for the validation data
    kind: str = "pretrain"  # the job that measured it, such as "finetune" or "zero-shot"
    tasks: tuple[str, ...] = ()  # for a mean, the tasks that it averages
    suite: Suite | None = None

    @property
    def is_pretraining(self) -> bool:
        return self.kind == "pretrain"


@dataclass(frozen=True, kw_only=True, eq=False)
class Observation:
    """One run's value of one metric, with the facts that decide whether it can be compared fairly (reasons.py).

    Two observations of a set-up are a pair if they share `seed`, `repeat` and `task`. The seed is the independent
    unit. Values are averaged first over a seed's repeats, such as the fine-tuning runs of one model, and then over its
    tasks. A fact that a trainer does not record stays at its default, which never rules out a verdict.
    """

    setup: Setup
    activation: str  # its label, which includes its settings: "raf (init=relu)"
    seed: Any
    value: float = math.nan
    status: Status = "finished"
    repeat: int = 0
    task: str = ""  # set only in a mean over tasks
    run: Run | None = None  # None for other trainers' logs and for the published record

    budget: Budget = field(default_factory=Budget)  # only for other trainers' logs: a cohort's runs share a budget
    parameters: int | None = None
    conditions: Mapping[str, Hashable] = field(default_factory=dict)  # must be equal in all runs; messages quote keys
    from_checkpoint: bool = False  # the model is a published checkpoint, and so has no pre-training seed
    has_biases: bool | None = None  # whether the linear layers of its feed-forward blocks have biases
    lr_at_edge: tuple[str, float] | None = None  # the key and value of a best learning rate at an end of its grid
    loss_rise: float = 0.0  # on a repeated corpus: the final validation loss minus the lowest one; NaN if unknown
    loss_gap: float = 0.0  # after many epochs: the final validation loss minus the training loss
    is_constant: bool = False  # it gives the same answer to every example
    overlap: float | None = 0.0  # the fraction of the evaluation data that it was trained on; None if unchecked
    outdated: str = ""  # a bug, now fixed, that an earlier version of actbench trained it with


@dataclass(frozen=True, eq=False)
class Comparison:
    """`activation` minus `against` in one set-up: the difference, its uncertainty, and a verdict or why there is none.

    A comparison is planned by giving its first fields, and `compare` fills in the others. Comparisons with the same
    `family` are corrected together by Holm's method.

    `interval_95` is the ordinary 95% confidence interval. `interval` is widened by Holm's correction for a family of
    `tests` comparisons, and excludes zero if and only if `holm_p` is at most 5%. `mean` needs one pair. The intervals
    and p-values need two, and are None if all paired differences are equal.
    """

    setup: Setup
    activation: str
    against: str
    family: Hashable = None
    # "extra": a pair that a study lists besides those with the baseline. "control": `activation` names a model that
    # was trained less than the baseline.
    role: Literal["baseline", "extra", "control"] = "baseline"
    # "matched" if either side is scale-matched, and "itself" for an activation against its own unscaled form
    scale: Scale = "as written"
    is_preregistered: bool = False
    is_early: bool = False  # from the short runs of a study's `first_looks`
    planned_seeds: int = 0  # in an unfinished study, the number of pairs that it will have
    control: Comparison | None = None  # the control that the metric must distinguish from the baseline

    observations: Sequence[Observation] = ()  # the activation's runs, finished or not
    baseline_observations: Sequence[Observation] = ()
    test: Literal["paired", "welch", "one model"] = "paired"  # "one model": the pairs are its fine-tuning runs
    by_seed: Mapping[Any, float] = field(default_factory=dict)  # each pair's difference; empty after Welch's test
    n_seeds: tuple[int, int] = (0, 0)  # the seeds that the test used: (activation, baseline)
    dropped: int = 0  # the runs that were left out because they have no paired run
    estimate: Estimate | None = None
    interval: Interval | None = None
    holm_p: float | None = None
    tests: int = 1
    margin: float | None = None  # smaller differences are negligible; None unless the metric is a loss in nats
    verdict: Verdict = "too few seeds"
    reason: str = ""  # why there is no verdict

    @property
    def mean(self) -> float | None:
        """The mean difference."""
        return self.estimate.mean if self.estimate else None

    @property
    def pairs(self) -> int:
        """The number of paired differences."""
        return len(self.by_seed)

    @property
    def sd(self) -> float | None:
        """The standard deviation of the paired differences."""
        if self.estimate is None or self.estimate.error is None or not self.pairs:
            return None
        return self.estimate.error * math.sqrt(self.pairs)

    @property
    def interval_95(self) -> Interval | None:
        """The 95% confidence interval, not corrected for multiple comparisons."""
        return self.estimate.interval() if self.estimate else None

    @property
    def p_value(self) -> float | None:
        """The two-sided p-value, not corrected for multiple comparisons."""
        return self.estimate.p_value if self.estimate and self.test != "one model" else None

    @property
    def has_verdict(self) -> bool:
        """Whether the runs could be tested, whatever the outcome."""
        return self.verdict in (*SIGNIFICANT, "level", "not shown")

    @property
    def is_fair(self) -> bool:
        """Whether there is a difference that only the activation explains, even if it has too few seeds."""
        return self.mean is not None and (self.has_verdict or self.verdict == "too few seeds")

    @property
    def is_below_margin(self) -> bool:
        """Whether the difference is statistically significant, but smaller than the margin."""
        return self.verdict in SIGNIFICANT and lies_within(self.interval, self.margin)

    @property
    def run_ids(self) -> tuple[str, ...]:
        """The names of the finished runs of both sides."""
        return tuple(run.id for run in runs_of([*self.observations, *self.baseline_observations]))


def finished(observations: Iterable[Observation]) -> list[Observation]:
    return [each for each in observations if each.status == "finished"]


def runs_of(observations: Iterable[Observation]) -> list[Run]:
    return [each.run for each in finished(observations) if each.run is not None]


def values_by_pair(observations: Iterable[Observation]) -> dict[tuple[Any, int, str], float]:
    """Returns the values by (seed, repeat, task). Runs that share all three are averaged."""
    values: dict[tuple[Any, int, str], list[float]] = {}
    for each in finished(observations):
        values.setdefault((each.seed, each.repeat, each.task), []).append(each.value)
    return {key: fmean(alike) for key, alike in values.items()}


def seed_means(values: Mapping[tuple[Any, int, str], float], tasks: Sequence[str] = ()) -> dict[Any, float]:
    """Averages each seed's values over its repeats, and then over `tasks`. A seed that lacks a task is left out."""
    by_seed: dict[Any, dict[str, list[float]]] = {}
    for (seed, _, task), value in sorted(values.items()):
        by_seed.setdefault(seed, {}).setdefault(task, []).append(value)
    tasks = tasks or [""]
    complete = [seed for seed in by_seed if by_seed[seed].keys() >= set(tasks)]
    return {seed: fmean(fmean(by_seed[seed][task]) for task in tasks) for seed in complete}


def values_by_seed(observations: Sequence[Observation]) -> dict[Any, float]:
    """Returns one value per seed for the observations of one activation in one set-up."""
    return seed_means(values_by_pair(observations), observations[0].setup.tasks) if observations else {}
