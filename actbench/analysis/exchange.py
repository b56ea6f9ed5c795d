"""Converts a difference in loss into its equivalent in training tokens, and into an effective speed-up.

The baseline is trained a second time, on a smaller budget with its own complete learning-rate schedule. Its two losses
give the conversion from nats to tokens, on the assumption that near these budgets the loss falls linearly in the log of
the token count. tests/analysis/test_exchange.py simulates how often the conclusion that an activation pays off is
wrong.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

from actbench.analysis.cohorts import grouped, run_setup
from actbench.analysis.estimates import paired
from actbench.analysis.labels import label
from actbench.analysis.rows import Comparison, runs_of
from actbench.analysis.statistics import ratio_interval
from actbench.analysis.two_runs import unshared_keys
from actbench.store import Run, identity_hash

BUDGET = ("budget.steps", "budget.tokens")
ShorterRuns = Mapping[str, Run]  # the baseline's finished runs on the smaller budget, by the id of the full run


@dataclass(frozen=True)
class Worth:
    """A gain's equivalent in training tokens.

    `ratio` is the number of tokens that the baseline needs to match the activation's loss, divided by the number of
    tokens that each was actually trained on. At equal training time, the activation wins if its time per step, relative
    to the baseline's, is below this ratio. `at_least` and `at_most` bound the ratio at the same confidence level as the
    difference's interval.

    No value is extrapolated by a larger factor than the ratio of the two budgets. Beyond that limit, `ratio` is None,
    and a bound is clamped to the limit if it stays valid that way, or else is None. `ratio` and both bounds are None if
    the baseline's shorter runs are not significantly worse than its full runs, or used another corpus or other
    hardware.
    """

    ratio: float | None = None
    at_least: float | None = None
    at_most: float | None = None
    runs: tuple[str, ...] = ()  # the IDs of the baseline's shorter runs

    @property
    def verdict(self) -> Literal["more", "fewer", "not shown"]:
        """Whether the baseline needs significantly more tokens to match the activation, or significantly fewer."""
        if self.at_least is not None and self.at_least > 1:
            return "more"
        if self.at_most is not None and self.at_most < 1:
            return "fewer"
        return "not shown"


@dataclass(frozen=True)
class StepTimes:
    """The seconds per step of two runs' models, which took turns on one device. Each has a value for every round."""

    run: str
    baseline_run: str
    device: str
    seconds: tuple[float, ...]
    baseline_seconds: tuple[float, ...]


@dataclass(frozen=True)
class SpeedUp:
    """The effective speed-up: the baseline's training time to reach an activation's loss, divided by the activation's.

    It is the ratio of tokens (see `Worth`) times `throughput`, the activation's tokens per second over the baseline's.
    Each bound is the product of both factors' bounds, so the interval is conservative. None means the same as in Worth.
    """

    ratio: float | None
    at_least: float | None
    at_most: float | None
    throughput: float
    device: str


def step_times_of(comparison: Comparison, timed: Sequence[StepTimes]) -> StepTimes | None:
    """Returns the step times that were measured for the comparison's two activations, if any."""
    own, of_baseline = (
        {run.id for run in runs_of(side)} for side in (comparison.observations, comparison.baseline_observations)
    )
    return next((each for each in timed if each.run in own and each.baseline_run in of_baseline), None)


def effective_speed_up(comparison: Comparison, shorter: ShorterRuns, timed: Sequence[StepTimes]) -> SpeedUp | None:
    """Returns None without step times, or if the runs say nothing about the equivalent in tokens."""
    worth, times = token_equivalent(comparison, shorter), step_times_of(comparison, timed)
    if worth is None or times is None or not (worth.at_least or worth.at_most):
        return None
    rounds = zip(times.baseline_seconds, times.seconds, strict=True)
    log_throughput = paired([math.log(baseline / own) for baseline, own in rounds])
    low, high = log_throughput.interval() or (log_throughput.mean, log_throughput.mean)
    return SpeedUp(
        ratio=worth.ratio and worth.ratio * math.exp(log_throughput.mean),
        at_least=worth.at_least and worth.at_least * math.exp(low),
        at_most=worth.at_most and worth.at_most * math.exp(high),
        throughput=math.exp(log_throughput.mean),
        device=times.device,
    )


def token_equivalent(comparison: Comparison, shorter: ShorterRuns) -> Worth | None:
    """Converts a difference in validation loss into training tokens.

    Returns None if the comparison has no verdict, or if a pair has no shorter baseline run.
    """
    full_runs = {run.seed: run for run in runs_of(comparison.baseline_observations) if run.seed in comparison.by_seed}
    if not comparison.has_verdict or any(run.id not in shorter for run in full_runs.values()):
        return None
    pairs = [(full_runs[seed], shorter[full_runs[seed].id]) for seed in comparison.by_seed]
    ids = tuple(short.id for _, short in pairs)
    # The shorter and the full run may differ only in budget. Precision `auto` can depend on the run's length.
    if any(unshared_keys(full, short, chosen=BUDGET) for full, short in pairs):
        return Worth(runs=ids)
    costs = [short.summary["validation_loss"] - full.summary["validation_loss"] for full, short in pairs]
    full, short = pairs[0]
    return in_tokens(comparison, costs, full.summary["tokens"] / short.summary["tokens"], ids)


def shorter_runs(runs: Sequence[Run]) -> ShorterRuns:
    """Finds, for each finished pre-training run, the longest one that differs from it only by a smaller budget."""
    pretrained = [run for run in runs if run.measure == "pretrain" and run.is_finished]
    groups = grouped(pretrained, lambda run: (label(run), run.seed, identity_hash(run_setup(run, BUDGET))))
    shorter = {}
    for alike in groups.values():
        by_tokens = {run.summary["tokens"]: run for run in alike}
        for run in alike:
            if smaller := [tokens for tokens in by_tokens if tokens < run.summary["tokens"]]:
                shorter[run.id] = by_tokens[max(smaller)]
    return shorter


def in_tokens(comparison: Comparison, costs: Sequence[float], budget_ratio: float, runs: tuple[str, ...] = ()) -> Worth:
    """Converts the comparison's gain over the baseline into a ratio of training tokens.

    `costs` are the increases in the baseline's loss on the smaller budget, in the order of the comparison's seeds. The
    bounds use the confidence level of the comparison's interval, so they exclude 1 if and only if that excludes 0.
    """
    if comparison.interval is None or comparison.sd is None:
        return Worth(runs=runs)
    gains = [-difference for difference in comparison.by_seed.values()]
    low, high = comparison.interval
    critical_t = (high - low) / 2 / (comparison.sd / math.sqrt(comparison.pairs))
    exponents = ratio_interval(gains, costs, critical_t)
    if exponents is None:
        return Worth(runs=runs)
    lowest, highest = exponents
    exponent = sum(gains) / sum(costs)
    return Worth(
        ratio=budget_ratio**exponent if abs(exponent) <= 1 else None,
        at_least=budget_ratio ** min(lowest, 1) if lowest >= -1 else None,
        at_most=budget_ratio ** max(highest, -1) if highest <= 1 else None,
        runs=runs,
    )
