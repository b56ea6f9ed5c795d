"""The last sentence of the usual trial, which tells a lasting gain from a head start."""

from dataclasses import replace

from actbench.analysis.statistics import Difference
from actbench.analysis.trials import WINS, lies_below
from actbench.report.numbers import difference_cell
from actbench.trial.results.advice import Commands, failed_runs, next_step, without_gain
from actbench.trial.results.result import Result


def after_first_look(first: Result, baseline: str, commands: Commands) -> str:
    """For an activation without long runs. Nothing is recommended, since signs turn both ways with more training."""
    if first.standing == "other size":
        return _without_length(first, baseline, commands)
    if first.standing == "failed runs":
        return next_step(first, baseline, commands)
    if first.is_hopeless:
        behind = f"{first.label} is {_nats(first.to_written_baseline)} nats behind {baseline}, even at GELU's scale"
        return f"At the first look, {behind}. That is too much to catch up, so it gets no long runs."
    return f"A first look cannot tell whether {first.label} gains for good. For a verdict: {commands.complete}"


def after_long_runs(first: Result, long: Result, baseline: str, commands: Commands) -> str:
    """What became of the first look, and what to do. Only the long runs decide that."""
    if long.standing == "other size":
        return _without_length(long, baseline, commands)
    step = next_step(long, baseline, commands)
    if long.standing == "undecided" and long.rules_out_gain and not long.failures:
        step = without_gain(long, baseline)
    course = _gain(first, long) if long.standing in WINS else _turn(first, long)
    return f"{failed_runs([first])}{course}{step}"


def _gain(first: Result, long: Result) -> str:
    gain = long.to_written_baseline if long.is_used_scaled else long.as_written
    leads_at_both = first.written_verdict == "better" and not long.is_used_scaled and first.steps < long.steps
    when = f"that lasts from {first.steps:,} to" if leads_at_both else "after"
    amount = f"{_nats(gain)} nats {when} {long.steps:,} steps"
    return f"{long.label} has a gain of {amount}{_beside_first_look(first, long)}. "


def _without_length(result: Result, baseline: str, commands: Commands) -> str:
    """The advice for a trial of one model, which both lengths have."""
    return next_step(replace(result, setting=""), baseline, commands)


def _beside_first_look(first: Result, long: Result) -> str:
    if long.is_used_scaled:
        return " once it is scaled"
    if first.written_verdict == "worse":
        return ", although it was behind at the first look"
    if lies_below(first.as_written, long.as_written):
        return f"; the rest of its {_nats(first.as_written)} at the first look was a head start"
    return ""


def _turn(first: Result, long: Result) -> str:
    """A sentence on a difference at the first look that the long runs do not keep; empty if there is none."""
    if long.failures:
        return ""
    at_first = f"{_nats(first.as_written)} nats at the first look"
    at_last = f"the long runs end at {difference_cell(long.as_written)}"
    if first.written_verdict == "better" and lies_below(first.as_written, long.as_written):
        may_gain = long.written_verdict != "worse" and not long.rules_out_gain
        partly = "at least in part " if may_gain else ""
        return f"{long.label}'s lead of {at_first} was {partly}a head start: {at_last}. "
    if first.written_verdict == "worse" and lies_below(long.as_written, first.as_written):
        return f"{long.label} starts slowly: it is behind by {at_first}, and {at_last}. "
    return ""


def _nats(difference: Difference | None) -> str:
    """Its size, without a sign."""
    return "" if difference is None or difference.mean is None else f"{abs(difference.mean):.3f}"
