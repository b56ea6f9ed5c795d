"""Resolves the options of `try` into a trial's recipe and margin."""

from dataclasses import replace
from pathlib import Path

from actbench.analysis.verdicts import MARGIN
from actbench.config import load_recipe
from actbench.errors import BadInput, Problem, unknown_name_hint
from actbench.messages import NOTICE, log
from actbench.trial.request import Trial
from actbench.trial.settings import FALLBACK_RECIPE, LONG_RECIPES, SHORT_RECIPES, optimizer_of, shipped_name

DEFAULT_OPTIMIZER = "muon"


def resolved(
    requested: Trial, *, recipe: Path | None = None, optimizer: str | None = None, margin: float | None = None
) -> Trial:
    """Returns the trial with its recipe and margin filled in. Raises BadInput if the options contradict each other."""
    if requested.ladder and (requested.thorough or requested.sizes > 1):
        raise BadInput("--ladder, --thorough and --sizes all choose the models: give one of them")
    if recipe and optimizer:
        hint = f"with --recipe, give --set optimizer.kind={optimizer} and a suitable learning rate"
        raise BadInput(Problem("applies only to try's default GPT", "--optimizer", hint=hint))
    trial = replace(requested, recipe=shipped_name(recipe)) if recipe else _with_default_recipe(requested, optimizer)
    if trial.ladder and trial.recipe in SHORT_RECIPES.values():
        raise BadInput(Problem("starts from the recipe of the long runs", "--ladder", hint="leave out --recipe"))
    if trial.quick and not trial.has_first_look:
        hint = "leave out --recipe, --steps, --minutes, --set budget, --sizes, --thorough and --ladder"
        raise BadInput(Problem("stops after the short runs, which only the default mode has", "--quick", hint=hint))
    return replace(trial, margin=MARGIN if margin is None else margin)


def _with_default_recipe(requested: Trial, optimizer: str | None) -> Trial:
    """Returns the trial with a default recipe: short and long runs, unless options set the length or the models."""
    trial = _with_short_decoder(requested, optimizer)
    kind = optimizer_of(trial.recipe)
    has_length = trial.steps is not None or trial.minutes is not None or trial.sets("budget")
    if kind is None or (has_length and not trial.ladder):  # in a ladder, minutes limit the model sizes
        return trial
    if trial.ladder or trial.thorough:
        return replace(trial, recipe=LONG_RECIPES[kind])
    return replace(trial, has_first_look=trial.sizes == 1)


def _with_short_decoder(trial: Trial, optimizer: str | None) -> Trial:
    """Returns the trial with the optimiser's recipe for short runs, or FALLBACK_RECIPE if --set conflicts with it."""
    if optimizer is not None:
        if optimizer.lower() not in SHORT_RECIPES:
            raise BadInput(
                Problem(f"no optimiser '{optimizer}'", "--optimizer", hint=unknown_name_hint(optimizer, SHORT_RECIPES))
            )
        return replace(trial, recipe=SHORT_RECIPES[optimizer.lower()])
    default = replace(trial, recipe=SHORT_RECIPES[DEFAULT_OPTIMIZER])
    if _is_valid(default):  # --set may name the other optimiser, which has another learning rate
        return replace(trial, recipe=SHORT_RECIPES[load_recipe(default.recipe, trial.changes).optimizer.kind])
    plain = replace(trial, recipe=FALLBACK_RECIPE)
    if trial.ladder or trial.quick or not _is_valid(plain):
        return default  # its error is reported later
    log.log(NOTICE, f"training {plain.recipe}, because {default.recipe} is incompatible with your --set options")
    return plain


def _is_valid(trial: Trial) -> bool:
    try:
        load_recipe(trial.recipe, trial.changes)
    except BadInput:
        return False
    return True
