"""How much sooner a variant reaches its baseline's final loss: in tokens, seconds and FLOPs, paired by seed.

A run reaches a loss once its smoothed curve stays at or below that loss. A speed-up is the baseline's cost of reaching
its own final loss, divided by the variant's cost of reaching that loss. Speed-ups are averaged over seeds by the
geometric mean. A curve is not extrapolated before its first logged loss.

A cohort is a group of runs that differ only in activation and seeds, and a variant is a cohort's runs with one
activation (cohorts.py).
"""

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from statistics import fmean, median
from typing import Literal, NamedTuple

import numpy as np
from numpy.typing import NDArray

from actbench.analysis.baselines import Baseline, baseline_in
from actbench.analysis.cohorts import Cohort, Variant, grouped
from actbench.analysis.comparisons import cohorts_by_result
from actbench.analysis.from_runs import Tuned, failures_in, observations_of, tuned_by
from actbench.analysis.observations import survivors, unfairness
from actbench.analysis.statistics import Difference, Interval, paired_difference
from actbench.errors import BadInput, Problem
from actbench.store import Run
from actbench.store.rows import Row

Array = NDArray[np.float64]
Resource = Literal["tokens", "seconds", "flops"]
LossKind = Literal["validation", "train"]
Axis = Literal["step", "tokens", "seconds"]  # what a loss is logged against

RESOURCES: tuple[Resource, ...] = ("tokens", "seconds", "flops")
MAX_LOG_RATIO = 700.0  # upper limit on a log ratio, to keep exp() from overflowing
SMOOTHING_WINDOW = 1 / 20  # a fraction of the logged training losses; validation is not smoothed


class Crossing(NamedTuple):
    """The cost of reaching a loss; only an upper bound (not `exact`) if the first logged loss was already lower."""

    spent: float
    exact: bool = True


class Curve(NamedTuple):
    """A run's loss against its cumulative cost; both (N,)."""

    spent: Array
    loss: Array

    def crossing(self, loss: float) -> Crossing | None:
        """Returns the point from which the curve stays at or below `loss`; None if it ends above it."""
        above = np.flatnonzero(self.loss > loss)
        if not len(above):
            return Crossing(float(self.spent[0]), exact=False)
        last = int(above[-1])
        if last == len(self.loss) - 1:
            return None
        around = slice(last, last + 2)
        return Crossing(float(np.interp(-loss, -self.loss[around], self.spent[around])))

    def end(self) -> Crossing:
        """Returns where the curve reaches its own final loss: at its end, unless it is rising there."""
        crossing = self.crossing(float(self.loss[-1]))
        assert crossing is not None
        return Crossing(crossing.spent, crossing.exact or crossing.spent == self.spent[-1])


@dataclass(frozen=True)
class Speedup:
    """A variant compared with its baseline on one cost measure, over their shared seeds.

    `difference` is the loss difference at equal cost. `crossings` are per seed; None if a run never reached the loss.
    `ratio` is the speed-up if every crossing is exact. Otherwise only a bound is known. The upper bound `at_most` is
    set if some runs never reached the target loss, or if the baseline's loss only rose. The lower bound `at_least` is
    set if some runs had already reached the target at their first logged loss. If both cases occur, neither bound is
    set.
    """

    cohort: Cohort
    variant: Variant
    baseline: Variant
    spent: Resource
    difference: Difference
    crossings: Mapping[int, Crossing | None]
    ratio: float | None = None
    interval: Interval | None = None  # the 95% t-interval
    bootstrap: Interval | None = None  # the studentised bootstrap interval; needs 6 pairs
    at_most: float | None = None
    at_least: float | None = None
    caution: str = ""
    withheld: str = ""  # why there is no ratio: runs failed, or the comparison is unfair

    @property
    def reached(self) -> int:
        """How many runs reached the baseline's final loss."""
        return sum(crossing is not None for crossing in self.crossings.values())


def speedups(
    runs: Sequence[Run],
    baseline: Baseline,
    kind: LossKind = "validation",
    chosen: Sequence[str] = (),
    tuning_runs: Sequence[Run] = (),
) -> list[Speedup]:
    """Compares every variant with its cohort's baseline, in tokens, seconds and FLOPs.

    For `chosen` and `tuning_runs`, see `comparisons.compare_runs`. Raises BadInput if no finished pre-training run has
    the baseline's activation, or if there is nothing to compare with the baseline.
    """
    models, _ = cohorts_by_result([run for run in runs if run.measure == "pretrain"], chosen)
    if not models:
        raise BadInput(Problem("no finished pre-training run among these", hint="see actbench runs list"))
    if not any(cohort.find_variant(baseline_in(cohort, baseline)) for cohort in models):
        why = models[0].why_not_found(baseline_in(models[0], baseline), may_be_mistyped=True)
        raise BadInput(Problem(why, where="--baseline"))
    results = []
    for cohort in models:
        results += cohort_speedups(cohort, baseline_in(cohort, baseline), kind, tuned_by(tuning_runs))
    if not results:
        hint = "name runs that differ in the activation alone"
        raise BadInput(Problem(f"no runs to compare with {baseline}", hint=hint))
    return results


def cohort_speedups(cohort: Cohort, baseline: str, kind: LossKind = "validation", tuned: Tuned = ()) -> list[Speedup]:
    """Returns one cohort's speed-ups, or an empty list if the cohort lacks the baseline.

    Variants that share no seed with the baseline are skipped.
    """
    partner = cohort.find_variant(baseline)
    if partner is None:
        return []
    baseline_curves = {seed: curves_of(run, kind) for (seed, _), run in partner.runs.items()}
    sides = grouped(observations_of(cohort, failures_in([cohort]), tuned), lambda each: each.variant)
    results = []
    for variant in cohort.variants:
        seeds = [seed for seed, _ in variant.runs if seed in baseline_curves]
        if variant is partner or not seeds:
            continue
        curves = {seed: curves_of(variant.runs[seed, 0], kind) for seed in seeds}
        both = sides[variant.label], sides[partner.label]
        obstacle = survivors(*both) or unfairness(*both)
        for spent in RESOURCES:
            pairs = {seed: (curves[seed][spent], baseline_curves[seed][spent]) for seed in curves}
            speedup = _speedup(cohort, variant, partner, spent, pairs)
            if obstacle:
                measured = speedup.difference, speedup.crossings
                speedup = Speedup(cohort, variant, partner, spent, *measured, withheld=obstacle.reason)
            results.append(speedup)
    return results


def token_speedups(cohort: Cohort, baseline: str) -> dict[Variant, Speedup]:
    """Returns each variant's speed-up in tokens."""
    return {speedup.variant: speedup for speedup in cohort_speedups(cohort, baseline) if speedup.spent == "tokens"}


def losses_at_equal_time(cohort: Cohort) -> tuple[float, dict[Variant, float | None]]:
    """Returns the median training time of the fastest variant, and each variant's mean validation loss at that time.

    The time is converted to tokens by the variant's median throughput, so that a busy machine does not penalise a run.
    Losses are interpolated between validations. A variant's loss is None if one of its runs had no validation by then.
    """
    times = {
        each: median(summary["tokens"] for summary in each.summaries) / each.tokens_per_second
        for each in cohort.variants
    }
    seconds = min(times.values())
    losses: dict[Variant, float | None] = {}
    for variant, own_seconds in times.items():
        curves = [logged_losses(run.metrics(), "validation", "tokens") for run in variant.runs.values()]
        tokens = [curve.spent[-1] * seconds / own_seconds if len(curve.spent) else 0 for curve in curves]
        if all(at and curve.spent[0] <= at for at, curve in zip(tokens, curves, strict=True)):
            losses[variant] = fmean(float(np.interp(at, *curve)) for at, curve in zip(tokens, curves, strict=True))
        else:
            losses[variant] = None
    return seconds, losses


def curves_of(run: Run, kind: LossKind = "validation") -> dict[Resource, Curve]:
    """Returns the run's loss curve against each resource. Training losses are smoothed.

    Raises BadInput if the run logged no loss of this kind.
    """
    rows = run.metrics()
    tokens, loss = logged_losses(rows, kind, "tokens")
    seconds, _ = logged_losses(rows, kind, "seconds")
    if not len(loss):
        raise BadInput(Problem(f"run {run.id} logged no {kind} loss"))
    loss = smoothed(loss) if kind == "train" else loss
    flops = tokens * float(run.info["model"]["flops_per_token"])
    return {"tokens": Curve(tokens, loss), "seconds": Curve(seconds, loss), "flops": Curve(flops, loss)}


def logged_losses(rows: Iterable[Row], kind: LossKind, spent: Axis) -> Curve:
    """Returns the losses of one kind among a run's metrics, against the key `spent`."""
    points = [(row[spent], row["loss"]) for row in rows if row["kind"] == kind]
    return Curve(*np.array(points, dtype=float).reshape(-1, 2).T)


def smoothed(loss: Array) -> Array:
    """Returns a centred moving average, over fewer values at the ends."""
    window = np.ones(2 * round(SMOOTHING_WINDOW * len(loss) / 2) + 1)
    return np.convolve(loss, window, mode="same") / np.convolve(np.ones_like(loss), window, mode="same")


def _speedup(
    cohort: Cohort, variant: Variant, baseline: Variant, spent: Resource, pairs: Mapping[int, tuple[Curve, Curve]]
) -> Speedup:
    crossings = {seed: curve.crossing(float(partner.loss[-1])) for seed, (curve, partner) in pairs.items()}
    ends = {seed: partner.end() for seed, (_, partner) in pairs.items()}
    costs = {}
    for seed, (curve, _) in pairs.items():
        crossing = crossings[seed]
        costs[seed] = crossing.spent if crossing else curve.spent[-1]  # never reached: use the run's total cost
    log_ratio = paired_difference(
        {seed: math.log(end.spent) for seed, end in ends.items()},
        {seed: math.log(cost) for seed, cost in costs.items()},
    )
    ratio = math.exp(log_ratio.mean or 0.0)
    speedup = partial(Speedup, cohort, variant, baseline, spent, _at_equal_cost(pairs), crossings)
    is_upper_bound = None in crossings.values() or not all(end.exact for end in ends.values())
    is_lower_bound = any(crossing is not None and not crossing.exact for crossing in crossings.values())
    if is_upper_bound and is_lower_bound:
        return speedup()
    if is_upper_bound:
        return speedup(at_most=ratio)
    if is_lower_bound:
        return speedup(at_least=ratio)
    interval, bootstrap = _exp(log_ratio.interval_95), _exp(log_ratio.bootstrap_interval_95)
    return speedup(ratio=ratio, interval=interval, bootstrap=bootstrap, caution=log_ratio.caution)


def _at_equal_cost(pairs: Mapping[int, tuple[Curve, Curve]]) -> Difference:
    """Compares losses at the largest cost that both runs of a pair reached.

    A pair is skipped if either run had logged no loss by then.
    """
    losses, baseline_losses = {}, {}
    for seed, (curve, baseline) in pairs.items():
        spent = min(curve.spent[-1], baseline.spent[-1])
        if curve.spent[0] <= spent and baseline.spent[0] <= spent:
            losses[seed] = float(np.interp(spent, curve.spent, curve.loss))
            baseline_losses[seed] = float(np.interp(spent, baseline.spent, baseline.loss))
    return paired_difference(losses, baseline_losses)


def _exp(interval: Interval | None) -> Interval | None:
    """Converts an interval of log ratios to ratios; None if a bound would overflow."""
    if interval is None or max(interval) >= MAX_LOG_RATIO:
        return None
    low, high = interval
    return math.exp(low), math.exp(high)
