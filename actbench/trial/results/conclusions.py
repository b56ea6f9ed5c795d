"""Turns a trial's rows of results into its last sentences: one for each activation that the user asked about."""

from collections.abc import Sequence
from dataclasses import replace

from actbench.analysis.cohorts import grouped
from actbench.analysis.statistics import ENOUGH_PAIRS
from actbench.report.tables.worth import worth_sentence
from actbench.trial.request import Trial
from actbench.trial.results.advice import Commands, Conclusion, conclusion, ladder_conclusion, next_step
from actbench.trial.results.lasting import after_first_look, after_long_runs
from actbench.trial.results.result import Result


def conclusions(trial: Trial, baseline: str, results: Sequence[Result], site: str) -> dict[str, Conclusion]:
    """What each activation's runs show and what to do next, by its text. Every command ends with the options `site`."""
    rows_of = grouped(results, lambda result: result.text)
    concluded = {}
    for text in trial.asked_about:
        rows, commands = rows_of.get(text, []), _commands(trial, text, site)
        missing = _model_without_result(trial, text, rows)
        no_result = f"no result in {missing}. The failed runs' errors say why."
        if trial.ladder and rows:  # a failure on the top rung leaves the lower ones as they are
            below = ladder_conclusion(rows, baseline, commands, has_failed_above=bool(missing))
            concluded[text] = Conclusion(None, f"{text} has {no_result} {below.sentence}") if missing else below
        elif trial.has_first_look and len(rows) == 2:
            concluded[text] = Conclusion(None, after_long_runs(rows[0], rows[1], baseline, commands))
        elif trial.has_first_look and rows and (trial.quick or rows[0].is_hopeless):
            concluded[text] = Conclusion(None, after_first_look(rows[0], baseline, commands))
        elif missing:
            concluded[text] = Conclusion(None, f"{text} gets no verdict: it has {no_result}")
        elif trial.thorough:
            concluded[text] = conclusion(rows, baseline, commands)
        else:  # the widest model decides, unless runs have failed in a narrower one
            deciding = next((row for row in rows if row.failures), rows[-1])
            concluded[text] = Conclusion(None, _where(trial, deciding) + next_step(deciding, baseline, commands))
    return concluded


def worth_sentences(trial: Trial, results: Sequence[Result]) -> list[str]:
    """What each activation's difference is worth in tokens in the widest model, if that was measured."""
    sentences = []
    for text, rows in grouped(results, lambda result: result.text).items():
        widest = rows[-1]
        if text in trial.asked_about and widest.worth is not None and not _model_without_result(trial, text, rows):
            name = f"{widest.label}, once scaled," if widest.is_used_scaled else widest.label
            sentences.append(_where(trial, widest) + worth_sentence(name, widest.worth))
    return sentences


def _model_without_result(trial: Trial, text: str, rows: Sequence[Result]) -> str:
    """The name of the first model in which the activation was trained, and has no row; empty if there is none."""
    planned = trial.recipes[: dict(trial.last_rungs).get(text)]
    if len(rows) >= len(planned):
        return ""
    with_row = {row.recipe.name for row in rows}
    return next(recipe.name for recipe in planned if recipe.name not in with_row)


def _where(trial: Trial, result: Result) -> str:
    return f"In {result.model}, " if trial.sizes > 1 else ""


def _commands(trial: Trial, text: str, site: str) -> Commands:
    def command(other: Trial) -> str:
        return f"{other.command} {site}".strip()

    # Seeds that have led to a verdict are not tested again: their luck would count twice.
    kept = [change for change in trial.changes if change.partition("=")[0].strip() != "seed"]
    changes = (*kept, f"seed={trial.recipes[0].seed + trial.seeds}")
    anew = replace(trial, against=trial.against[:1], changes=changes, quick=False)
    alone = replace(anew, activations=(text,), sizes=1)
    if trial.has_first_look:  # what follows builds on the long runs
        alone = replace(alone, recipe=anew.settings[-1].file, has_first_look=False)
    climb = replace(alone, thorough=False, steps=None, seeds=ENOUGH_PAIRS, ladder=True)
    grows = alone.can_climb and not trial.sets("budget") and not trial.sets("batch.length")
    return Commands(
        ladder=command(climb) if grows else "",
        complete=command(replace(trial, quick=False, seeds=max(ENOUGH_PAIRS, trial.seeds))),
        thorough=command(replace(alone, thorough=True)),
        with_new_seeds=lambda seeds: command(replace(anew, seeds=seeds)),
    )
