"""Resolves a command of `try` into one trial: its mode, its recipe and its margin."""

from dataclasses import replace
from pathlib import Path

from actbench.analysis.verdicts import MARGIN
from actbench.config import load_recipe
from actbench.errors import BadInput, Problem, nearest
from actbench.messages import NOTICE, log
from actbench.trial import released
from actbench.trial.modes import LADDER, ONE_LENGTH, QUICK
from actbench.trial.request import Trial
from actbench.trial.settings import DECODERS, optimizer_of, shipped_name

DEFAULT_OPTIMIZER = "muon"


def resolved(
    asked: Trial, runs: Path, *, recipe: Path | None = None, optimizer: str | None = None, margin: float | None = None
) -> Trial:
    """The trial that these options mean. Raises BadInput if they contradict each other."""
    if recipe and optimizer:
        hint = f"with --recipe, give --set optimizer.kind={optimizer} and a rate that suits it"
        raise BadInput(Problem("chooses one of try's own decoders", "--optimizer", hint=hint))
    trial = _with_recipe(asked, recipe, runs) if recipe else _with_default_recipe(asked, optimizer, runs)
    if asked.quick and trial.mode is not QUICK:
        hint = "leave out --recipe, --steps, --minutes, --set budget, --sizes, --thorough and --ladder"
        raise BadInput(Problem("stops after the first look, which only the usual trial has", "--quick", hint=hint))
    return replace(trial, margin=MARGIN if margin is None else margin)


def _with_recipe(trial: Trial, recipe: Path, runs: Path) -> Trial:
    typed, named = replace(trial, recipe=recipe), replace(trial, recipe=shipped_name(recipe))
    return typed if typed != named and released.resumes_by_path(typed, runs) else named


def _with_default_recipe(asked: Trial, optimizer: str | None, runs: Path) -> Trial:
    """Unless its options choose the length or the models, the trial has a first look and long runs."""
    trial = _with_short_decoder(asked, optimizer, runs)
    kind = optimizer_of(trial.recipe)
    has_length = trial.steps is not None or trial.minutes is not None or trial.sets("budget")
    if kind is None or (has_length and trial.mode is not LADDER):  # a ladder's minutes are those of the whole climb
        return trial
    if trial.mode is ONE_LENGTH and trial.sizes == 1:
        return trial if released.resumes_short_trial(trial, runs) else replace(trial, has_first_look=True)
    decoder = trial.mode.decoders[kind]
    if decoder == trial.recipe or released.resumes_from_short_runs(trial, runs, decoder):
        return trial
    return replace(trial, recipe=decoder)


def _with_short_decoder(trial: Trial, optimizer: str | None, runs: Path) -> Trial:
    """The trial with the decoder for that optimiser, or with the recipe that its command has always meant."""
    if optimizer is not None:
        if optimizer.lower() not in DECODERS:
            raise BadInput(Problem(f"no optimiser '{optimizer}'", "--optimizer", hint=nearest(optimizer, DECODERS)))
        return replace(trial, recipe=DECODERS[optimizer.lower()])
    default = replace(trial, recipe=DECODERS[DEFAULT_OPTIMIZER])
    fits_default = _is_valid(default)
    if fits_default:  # --set may name the other optimiser, which has another rate
        default = replace(trial, recipe=DECODERS[load_recipe(default.recipe, trial.changes).optimizer.kind])
    if trial.mode is LADDER or trial.quick:
        return default
    if trial.steps is not None or trial.sets("budget"):
        return released.with_recipe_for_steps(trial)

    plain = released.in_plain_decoder(trial)
    if not _is_valid(plain):
        return default
    if released.resumes_plain_trial(plain, runs):
        return plain
    if not fits_default:  # as with another layout or attention
        log.log(NOTICE, f"training {plain.recipe}, because {default.recipe} cannot take what --set changes")
        return plain
    return default


def _is_valid(trial: Trial) -> bool:
    try:
        load_recipe(trial.recipe, trial.changes)
    except BadInput:
        return False
    return True
