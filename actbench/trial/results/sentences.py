"""Turns a trial's rows of results into its last sentences: one for each activation that the user asked about."""

from collections.abc import Sequence
from dataclasses import replace

from actbench.analysis.cohorts import grouped
from actbench.analysis.statistics import ENOUGH_PAIRS
from actbench.report.tables.worth import worth_sentence
from actbench.trial.modes import LADDER, ONE_LENGTH, QUICK, THOROUGH, USUAL
from actbench.trial.request import Trial
from actbench.trial.results.advice import Commands, Conclusion
from actbench.trial.results.conclusions import Findings
from actbench.trial.results.result import Result


def conclusions(trial: Trial, baseline: str, results: Sequence[Result], site: str) -> dict[str, Conclusion]:
    """What each activation's runs show and what to do next, by its text. Every command ends with the options `site`."""
    rows_of = grouped(results, lambda result: result.text)
    concluded = {}
    for text in trial.asked_about:
        rows = rows_of.get(text, [])
        missing = _model_without_result(trial, text, rows)
        concluded[text] = trial.mode.conclusion(Findings(text, rows, missing, baseline, _commands(trial, text, site)))
    return concluded


def worth_sentences(trial: Trial, results: Sequence[Result]) -> list[str]:
    """What each activation's difference is worth in tokens in the widest model, if that was measured."""
    sentences = []
    for text, rows in grouped(results, lambda result: result.text).items():
        widest = rows[-1]
        if text in trial.asked_about and widest.worth is not None and not _model_without_result(trial, text, rows):
            name = f"{widest.label}, once scaled," if widest.is_used_scaled else widest.label
            where = f"In {widest.model}, " if len(rows) > 1 else ""
            sentences.append(where + worth_sentence(name, widest.worth))
    return sentences


def _model_without_result(trial: Trial, text: str, rows: Sequence[Result]) -> str:
    """The name of the first model in which the activation was trained, and has no row; empty if there is none."""
    planned = trial.recipes[: dict(trial.last_rungs).get(text)]
    if len(rows) >= len(planned):
        return ""
    with_row = {row.recipe.name for row in rows}
    return next(recipe.name for recipe in planned if recipe.name not in with_row)


def _commands(trial: Trial, text: str, site: str) -> Commands:
    def command(other: Trial) -> str:
        return f"{other.command} {site}".strip()

    # Seeds that have led to a verdict are not tested again: their luck would count twice.
    kept = [change for change in trial.changes if change.partition("=")[0].strip() != "seed"]
    changes = (*kept, f"seed={trial.recipes[0].seed + trial.seeds}")
    whole = trial.in_mode(USUAL) if trial.mode is QUICK else trial
    anew = replace(whole, against=trial.against[:1], changes=changes)
    alone = replace(anew, activations=(text,), sizes=1)
    if trial.mode.has_first_look:  # what follows builds on the long runs
        alone = replace(alone, recipe=anew.settings[-1].file).in_mode(ONE_LENGTH)
    climb = replace(alone, steps=None, seeds=ENOUGH_PAIRS).in_mode(LADDER)
    grows = alone.can_climb and not trial.sets("budget") and not trial.sets("batch.length")
    return Commands(
        ladder=command(climb) if grows else "",
        complete=command(replace(whole, seeds=max(ENOUGH_PAIRS, trial.seeds))),
        thorough=command(replace(alone, rungs=None).in_mode(THOROUGH)),
        with_new_seeds=lambda seeds: command(replace(anew, seeds=seeds)),
    )
