"""Turns a trial's results into its final sentences, for each candidate activation."""

from collections.abc import Sequence
from dataclasses import replace

from actbench.analysis.cohorts import grouped
from actbench.analysis.statistics import ENOUGH_PAIRS
from actbench.report.tables.worth import worth_sentence
from actbench.trial.modes import LADDER, ONE_LENGTH, QUICK, THOROUGH, USUAL
from actbench.trial.request import Trial
from actbench.trial.results.advice import Commands, Conclusion
from actbench.trial.results.conclusions import ActivationResults
from actbench.trial.results.result import Result


def conclusions(trial: Trial, baseline: str, results: Sequence[Result], site: str) -> dict[str, Conclusion]:
    """Returns each candidate's conclusion, keyed by the activation as it was typed.

    `site` holds the machine-specific options, which are appended to every suggested command.
    """
    rows_of = grouped(results, lambda result: result.text)
    concluded = {}
    for text in trial.candidates:
        rows = rows_of.get(text, [])
        missing = _model_without_result(trial, text, rows)
        commands = _commands(trial, text, site)
        concluded[text] = trial.mode.conclusion(ActivationResults(text, rows, missing, baseline, commands))
    return concluded


def worth_sentences(trial: Trial, results: Sequence[Result]) -> list[str]:
    """Returns a sentence per candidate that converts its loss difference in the widest model into training tokens.

    Candidates for which this was not measured are skipped.
    """
    sentences = []
    for text, rows in grouped(results, lambda result: result.text).items():
        widest = rows[-1]
        if text in trial.candidates and widest.worth is not None and not _model_without_result(trial, text, rows):
            name = f"scale-matched {widest.label}" if widest.is_used_scaled else widest.label
            sentences.append(worth_sentence(name, widest.worth, widest.model if len(rows) > 1 else ""))
    return sentences


def _model_without_result(trial: Trial, text: str, rows: Sequence[Result]) -> str:
    """Returns the name of the first planned model in which the activation has no result, or else ""."""
    planned = trial.recipes[: dict(trial.last_rungs).get(text)]
    if len(rows) >= len(planned):
        return ""
    with_row = {row.recipe.name for row in rows}
    return next(recipe.name for recipe in planned if recipe.name not in with_row)


def _commands(trial: Trial, text: str, site: str) -> Commands:
    def command(other: Trial) -> str:
        return f"{other.command} {site}".strip()

    # Suggested commands use new seeds. Reusing the seeds that prompted another experiment would bias its result.
    kept = [change for change in trial.changes if change.partition("=")[0].strip() != "seed"]
    changes = (*kept, f"seed={trial.recipes[0].seed + trial.seeds}")
    whole = trial.in_mode(USUAL) if trial.mode is QUICK else trial
    reseeded = replace(whole, against=trial.against[:1], changes=changes)
    alone = replace(reseeded, activations=(text,), sizes=1)
    if trial.mode.has_first_look:  # further experiments start from the recipe of the long runs
        alone = replace(alone, recipe=reseeded.settings[-1].file).in_mode(ONE_LENGTH)
    ladder = replace(alone, steps=None, seeds=ENOUGH_PAIRS).in_mode(LADDER)
    can_scale_up = alone.is_first_rung and not trial.sets("budget") and not trial.sets("batch.length")
    return Commands(
        ladder=command(ladder) if can_scale_up else "",
        complete=command(replace(whole, seeds=max(ENOUGH_PAIRS, trial.seeds))),
        thorough=command(replace(alone, rungs=None).in_mode(THOROUGH)),
        with_new_seeds=lambda seeds: command(replace(reseeded, seeds=seeds)),
    )
