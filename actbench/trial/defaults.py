"""Resolves a command of `try` into one trial: its mode, its recipe and its margin."""

from dataclasses import replace
from pathlib import Path

from actbench.analysis.verdicts import MARGIN
from actbench.config import load_recipe
from actbench.errors import BadInput, Problem, nearest
from actbench.messages import NOTICE, log
from actbench.trial.modes import LADDER, ONE_LENGTH, QUICK
from actbench.trial.request import Trial
from actbench.trial.settings import DECODERS, PLAIN_DECODER, optimizer_of, shipped_name

DEFAULT_OPTIMIZER = "muon"


def resolved(
    asked: Trial, *, recipe: Path | None = None, optimizer: str | None = None, margin: float | None = None
) -> Trial:
    """The trial that these options mean. Raises BadInput if they contradict each other."""
    if recipe and optimizer:
        hint = f"with --recipe, give --set optimizer.kind={optimizer} and a rate that suits it"
        raise BadInput(Problem("chooses one of try's own decoders", "--optimizer", hint=hint))
    trial = replace(asked, recipe=shipped_name(recipe)) if recipe else _with_default_recipe(asked, optimizer)
    if trial.mode is LADDER and trial.recipe in DECODERS.values():
        raise BadInput(Problem("begins with the long runs", "--ladder", hint="leave out --recipe"))
    if asked.quick and trial.mode is not QUICK:
        hint = "leave out --recipe, --steps, --minutes, --set budget, --sizes, --thorough and --ladder"
        raise BadInput(Problem("stops after the first look, which only the usual trial has", "--quick", hint=hint))
    return replace(trial, margin=MARGIN if margin is None else margin)


def _with_default_recipe(asked: Trial, optimizer: str | None) -> Trial:
    """Unless its options choose the length or the models, the trial has short runs and then long runs."""
    trial = _with_short_decoder(asked, optimizer)
    kind = optimizer_of(trial.recipe)
    has_length = trial.steps is not None or trial.minutes is not None or trial.sets("budget")
    if kind is None or (has_length and trial.mode is not LADDER):  # a ladder's minutes are those of the whole climb
        return trial
    if trial.mode is ONE_LENGTH and trial.sizes == 1:
        return replace(trial, has_first_look=True)
    return replace(trial, recipe=trial.mode.decoders[kind])


def _with_short_decoder(trial: Trial, optimizer: str | None) -> Trial:
    """The trial with the short recipe for that optimiser, or with a plainer one if --set does not suit it."""
    if optimizer is not None:
        if optimizer.lower() not in DECODERS:
            raise BadInput(Problem(f"no optimiser '{optimizer}'", "--optimizer", hint=nearest(optimizer, DECODERS)))
        return replace(trial, recipe=DECODERS[optimizer.lower()])
    default = replace(trial, recipe=DECODERS[DEFAULT_OPTIMIZER])
    if _is_valid(default):  # --set may name the other optimiser, which has another learning rate
        return replace(trial, recipe=DECODERS[load_recipe(default.recipe, trial.changes).optimizer.kind])
    plain = replace(trial, recipe=PLAIN_DECODER)
    if trial.mode is LADDER or trial.quick or not _is_valid(plain):
        return default  # whose error is reported later
    log.log(NOTICE, f"training {plain.recipe}, because {default.recipe} cannot take what --set changes")
    return plain


def _is_valid(trial: Trial) -> bool:
    try:
        load_recipe(trial.recipe, trial.changes)
    except BadInput:
        return False
    return True
