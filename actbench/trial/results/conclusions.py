"""Chooses the final advice on an activation for each mode of `try`: what the runs show, and what to do next."""

from collections.abc import Sequence
from typing import NamedTuple

from actbench.trial.results.advice import Commands, Conclusion, conclusion, ladder_conclusion, next_step
from actbench.trial.results.gain_retention import after_long_runs, after_short_runs
from actbench.trial.results.result import Result


class ActivationResults(NamedTuple):
    """One activation's results in a trial, with the baseline's label and the commands that advice can suggest."""

    text: str  # the activation as it was typed
    rows: Sequence[Result]  # one for each setting in which it has a result
    missing: str  # the first planned model in which it has no result, by name; empty if no result is missing
    baseline: str
    commands: Commands

    @property
    def why_missing(self) -> str:
        return f"no result in {self.missing}. See the failed runs' errors for the cause."


def of_both_lengths(results: ActivationResults) -> Conclusion:
    """Concludes from the long runs, or from the short runs after `--quick` or if the activation was stopped early."""
    match results.rows:
        case [first, long]:
            return Conclusion(None, after_long_runs(first, long, results.baseline, results.commands))
        case [first] if first.is_hopeless or not results.missing:
            return Conclusion(None, after_short_runs(first, results.baseline, results.commands))
    return _without_verdict(results)


def of_widest_model(results: ActivationResults) -> Conclusion:
    """Concludes from the widest model, or from the first model in which runs have failed."""
    if results.missing:
        return _without_verdict(results)
    deciding = next((row for row in results.rows if row.failures), results.rows[-1])
    where = f"In {deciding.model}, " if len(results.rows) > 1 else ""
    return Conclusion(None, where + next_step(deciding, results.baseline, results.commands))


def of_controls(results: ActivationResults) -> Conclusion:
    """Concludes from all settings of `--thorough`. There is no verdict if a setting has no result."""
    if results.missing:
        return _without_verdict(results)
    return conclusion(results.rows, results.baseline, results.commands)


def of_ladder(results: ActivationResults) -> Conclusion:
    """Concludes from the model sizes that have a result. A failure in the largest does not affect the smaller ones."""
    if not results.rows:
        return _without_verdict(results)
    has_failed_above = bool(results.missing)
    below = ladder_conclusion(results.rows, results.baseline, results.commands, has_failed_above=has_failed_above)
    if has_failed_above:
        return Conclusion(None, f"{results.text} has {results.why_missing} {below.sentence}")
    return below


def _without_verdict(results: ActivationResults) -> Conclusion:
    return Conclusion(None, f"{results.text} gets no verdict: it has {results.why_missing}")
