"""Which decoder a trial trains if it names no recipe, and for how long."""

from dataclasses import replace
from pathlib import Path

from actbench.config import load_recipe
from actbench.errors import BadInput, Problem, nearest
from actbench.messages import NOTICE, log
from actbench.trial import released
from actbench.trial.request import Trial
from actbench.trial.settings import DECODERS, LONG_DECODERS, optimizer_of

DEFAULT_OPTIMIZER = "muon"


def with_default_recipe(trial: Trial, optimizer: str | None, runs: Path) -> Trial:
    """The trial with the decoder for that optimiser. Raises BadInput for an unknown one.

    Unless its options choose the length or the models, it has a first look and long runs.
    """
    trial = _with_decoder(trial, optimizer, runs)
    if trial.ladder:
        long_decoder = LONG_DECODERS[str(optimizer_of(trial.recipe))]
        is_short = trial.can_climb and released.resumes_short_ladder(trial, runs, long_decoder)
        return trial if is_short else replace(trial, recipe=long_decoder)
    has_length = trial.steps is not None or trial.minutes is not None or trial.sets("budget")
    has_models = trial.thorough or trial.sizes != 1
    if has_length or has_models or trial.recipe not in DECODERS.values():
        return trial
    if released.resumes_short_trial(trial, runs):
        return trial
    return replace(trial, has_first_look=True)


def _with_decoder(trial: Trial, optimizer: str | None, runs: Path) -> Trial:
    if optimizer is not None:
        if optimizer.lower() not in DECODERS:
            raise BadInput(Problem(f"no optimiser '{optimizer}'", "--optimizer", hint=nearest(optimizer, DECODERS)))
        return replace(trial, recipe=DECODERS[optimizer.lower()])
    default = replace(trial, recipe=DECODERS[DEFAULT_OPTIMIZER])
    fits_default = _is_valid(default)
    if fits_default:  # --set may name the other optimiser, which has another rate
        default = replace(trial, recipe=DECODERS[load_recipe(default.recipe, trial.changes).optimizer.kind])
    if trial.ladder or trial.quick:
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
