"""The advice of the default trial, which says whether an early gain persists in the long runs or fades.

A result's *standing* combines its unscaled and scale-matched verdicts (see `ScaleVerdict` in analysis/trials.py).
"""

from dataclasses import replace

from actbench.analysis.statistics import Difference
from actbench.analysis.trials import WINS, lies_below
from actbench.report.numbers import difference_cell
from actbench.trial.results.advice import Commands, failed_runs, next_step, without_gain
from actbench.trial.results.result import Result


def after_short_runs(short: Result, baseline: str, commands: Commands) -> str:
    """Returns the advice on an activation that has only short runs.

    It recommends nothing, because more training can change the sign of a difference in either direction.
    """
    if short.standing == "other size":
        return _without_length(short, baseline, commands)
    if short.standing == "failed runs":
        return next_step(short, baseline, commands)
    if short.is_hopeless:
        gap = f"{short.label} is {_nats(short.to_written_baseline)} nats worse than {baseline}, even when scale-matched"
        return f"In the short runs, {gap}. That is too much to catch up, so its long runs are skipped."
    return f"Short runs cannot show whether {short.label} has a gain that persists. For a verdict: {commands.complete}"


def after_long_runs(short: Result, long: Result, baseline: str, commands: Commands) -> str:
    """Returns how the difference changed from the short to the long runs, and advice based on the long runs alone."""
    if long.standing == "other size":
        return _without_length(long, baseline, commands)
    step = next_step(long, baseline, commands)
    if long.standing == "undecided" and long.rules_out_gain and not long.failures:
        step = without_gain(long, baseline)
    retention = _gain(short, long, baseline) if long.standing in WINS else _change_with_length(short, long)
    return f"{failed_runs([short])}{retention}{step}"


def _gain(short: Result, long: Result, baseline: str) -> str:
    """Describes a winning activation's gain, first in the short runs and then in the long runs."""
    name, late = long.label, f"after {long.steps:,} steps"
    if long.is_used_scaled:
        gain = _nats(long.to_written_baseline)
        return f"When scale-matched, {name}'s loss is {gain} nats lower than {baseline}'s {late}. "
    gain = _nats(long.as_written)
    if short.written_verdict == "worse":
        return f"{name} is worse than {baseline} in the short runs, but its loss is {gain} nats lower {late}. "
    has_faded = lies_below(short.as_written, long.as_written)
    if short.written_verdict != "better" and not has_faded:
        return f"{name}'s loss is {gain} nats lower than {baseline}'s {late}. "
    early, late = "in the short runs", "in the long runs"
    if short.steps < long.steps:
        early, late = f"after {short.steps:,} steps", f"after {long.steps:,}"
    opening = f"{name}'s loss is {_nats(short.as_written)} nats lower than {baseline}'s {early}"
    if lies_below(long.as_written, short.as_written):
        return f"{opening}, and {gain} lower {late}, so the gain grew. "
    if has_faded:
        return f"{opening}, and {gain} lower {late}, so the gain shrank but did not vanish. "
    return f"{opening}, and still {gain} lower {late}. "


def _without_length(result: Result, baseline: str, commands: Commands) -> str:
    """Returns the advice without naming the run length, because the short and the long runs use the same model."""
    return next_step(replace(result, setting=""), baseline, commands)


def _change_with_length(short: Result, long: Result) -> str:
    """Returns a sentence on a difference in the short runs that does not persist in the long runs, or else ""."""
    if long.failures:
        return ""
    early = f"{_nats(short.as_written)} nats in the short runs"
    final = f"the difference in the long runs is {difference_cell(long.as_written)}"
    if short.written_verdict == "better" and lies_below(short.as_written, long.as_written):
        may_gain = long.written_verdict != "worse" and not long.rules_out_gain
        partly = " at least in part" if may_gain else ""
        return f"{long.label}'s gain of {early} faded{partly}: {final}. "
    if short.written_verdict == "worse" and lies_below(long.as_written, short.as_written):
        return f"{long.label} starts slowly: it is worse by {early}, and {final}. "
    return ""


def _nats(difference: Difference | None) -> str:
    """Formats the absolute mean difference. Empty if there is none."""
    return "" if difference is None or difference.mean is None else f"{abs(difference.mean):.3f}"
