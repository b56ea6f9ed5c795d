"""The last sentence on an activation, for each mode of `try`: what its runs show, and what to do next."""

from collections.abc import Sequence
from typing import NamedTuple

from actbench.trial.results.advice import Commands, Conclusion, conclusion, ladder_conclusion, next_step
from actbench.trial.results.lasting import after_first_look, after_long_runs
from actbench.trial.results.result import Result


class Findings(NamedTuple):
    """What a trial has on one activation."""

    text: str  # the activation as it was typed
    rows: Sequence[Result]  # one for each setting in which it has a result
    missing: str  # the name of the first model in which it was to train, and has no result; empty if there is none
    baseline: str
    commands: Commands

    @property
    def why_missing(self) -> str:
        return f"no result in {self.missing}. The failed runs' errors say why."


def of_both_lengths(findings: Findings) -> Conclusion:
    """The long runs decide. A quick trial has none, and neither has a function that was hopeless at the first look."""
    match findings.rows:
        case [first, long]:
            return Conclusion(None, after_long_runs(first, long, findings.baseline, findings.commands))
        case [first] if first.is_hopeless or not findings.missing:
            return Conclusion(None, after_first_look(first, findings.baseline, findings.commands))
    return _without_verdict(findings)


def of_widest_model(findings: Findings) -> Conclusion:
    """The widest model decides, unless runs have failed in a narrower one."""
    if findings.missing:
        return _without_verdict(findings)
    deciding = next((row for row in findings.rows if row.failures), findings.rows[-1])
    where = f"In {deciding.model}, " if len(findings.rows) > 1 else ""
    return Conclusion(None, where + next_step(deciding, findings.baseline, findings.commands))


def of_controls(findings: Findings) -> Conclusion:
    """A thorough trial needs all of its settings."""
    if findings.missing:
        return _without_verdict(findings)
    return conclusion(findings.rows, findings.baseline, findings.commands)


def of_ladder(findings: Findings) -> Conclusion:
    """A failure on the top rung leaves the lower ones as they are."""
    if not findings.rows:
        return _without_verdict(findings)
    has_failed_above = bool(findings.missing)
    below = ladder_conclusion(findings.rows, findings.baseline, findings.commands, has_failed_above=has_failed_above)
    if has_failed_above:
        return Conclusion(None, f"{findings.text} has {findings.why_missing} {below.sentence}")
    return below


def _without_verdict(findings: Findings) -> Conclusion:
    return Conclusion(None, f"{findings.text} gets no verdict: it has {findings.why_missing}")
