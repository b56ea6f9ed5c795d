"""Which decoder a trial trains if it names no recipe. A command of an earlier release keeps its meaning."""

from dataclasses import replace
from pathlib import Path

from actbench.config import load_recipe
from actbench.errors import BadInput, Problem, nearest
from actbench.messages import NOTICE, log
from actbench.trial.request import PLAIN_DECODER, Trial
from actbench.trial.settings import DECODERS

DEFAULT_OPTIMIZER = "muon"
COMMAND_FILE = "command.txt"  # in a trial's folder, unless 0.2.0 or an earlier release began it
# Released commands that give --steps but no --recipe mean this one.
RECIPE_WITH_STEPS = Path("nano/gpt")
RELEASED_MINUTES = 10.0


def with_default_recipe(trial: Trial, optimizer: str | None, runs: Path) -> Trial:
    """The trial with the decoder for that optimiser. Raises BadInput for an unknown one."""
    if optimizer is not None:
        if optimizer.lower() not in DECODERS:
            raise BadInput(Problem(f"no optimiser '{optimizer}'", "--optimizer", hint=nearest(optimizer, DECODERS)))
        return replace(trial, recipe=DECODERS[optimizer.lower()])
    default = replace(trial, recipe=DECODERS[DEFAULT_OPTIMIZER])
    fits_default = _is_valid(default)
    if fits_default:  # --set may name the other optimiser, which has another rate
        default = replace(trial, recipe=DECODERS[load_recipe(default.recipe, trial.changes).optimizer.kind])
    if trial.ladder:
        return default
    if trial.steps is not None or trial.sets("budget"):
        recipe = PLAIN_DECODER if trial.thorough else RECIPE_WITH_STEPS
        log.info(f"a length without a recipe means {recipe} (--optimizer {DEFAULT_OPTIMIZER} gives the usual decoder)")
        return replace(trial, recipe=recipe)

    plain = replace(trial, recipe=PLAIN_DECODER)
    if not trial.thorough and trial.minutes is None:
        plain = replace(plain, minutes=RELEASED_MINUTES)
    if not _is_valid(plain):
        return default
    if is_of_earlier_release(runs / plain.name):
        hint = f"--optimizer {DEFAULT_OPTIMIZER} begins one in {default.recipe}, which finds smaller gains"
        log.log(NOTICE, f"going on with {plain.name}, a trial that was begun in {plain.recipe} ({hint})")
        return plain
    if not fits_default:  # as with another layout or attention
        log.log(NOTICE, f"training {plain.recipe}, because {default.recipe} cannot take what --set changes")
        return plain
    return default


def is_of_earlier_release(folder: Path) -> bool:
    """Whether 0.2.0 or an earlier release began the trial in this folder."""
    return (folder / "study.yaml").exists() and not (folder / COMMAND_FILE).exists()


def _is_valid(trial: Trial) -> bool:
    try:
        load_recipe(trial.recipe, trial.changes)
    except BadInput:
        return False
    return True
