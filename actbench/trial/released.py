"""What `try` does only so that the commands and the stored trials of earlier releases keep their meaning."""

from dataclasses import replace
from pathlib import Path

from actbench.config import load_recipe
from actbench.messages import NOTICE, log
from actbench.trial.modes import LADDER, THOROUGH
from actbench.trial.request import Trial
from actbench.trial.settings import PLAIN_DECODER

RELEASED_MINUTES = 10.0  # the default of 0.2.0
RECIPE_WITH_STEPS = Path("nano/gpt")  # which 0.1.0 means by a command with --steps and no --recipe
COMMAND_FILE = "command.txt"  # in a trial's folder, unless 0.2.0 or an earlier release began it


def with_recipe_for_steps(trial: Trial) -> Trial:
    """The trial that a command means which gives a length, and neither a recipe nor an optimiser."""
    recipe = PLAIN_DECODER if trial.mode is THOROUGH else RECIPE_WITH_STEPS
    option = "--set budget" if trial.steps is None else "--steps"
    hint = "add --optimizer muon to change only the length"
    log.warning(f"{option} alone also switches the model and the optimiser, to {recipe} with AdamW ({hint})")
    return replace(trial, recipe=recipe)


def in_plain_decoder(trial: Trial) -> Trial:
    """The trial that 0.2.0 made of a command without a recipe."""
    if trial.mode is THOROUGH or trial.minutes is not None:
        return replace(trial, recipe=PLAIN_DECODER)
    return replace(trial, recipe=PLAIN_DECODER, minutes=RELEASED_MINUTES)


def resumes_plain_trial(plain: Trial, runs: Path) -> bool:
    """Whether 0.2.0 or an earlier release began this trial. Says so if it did."""
    if not is_of_earlier_release(runs / plain.name):
        return False
    hint = "--optimizer muon begins one that finds smaller gains"
    log.log(NOTICE, f"going on with {plain.name}, a trial that was begun in {plain.recipe} ({hint})")
    return True


def resumes_short_trial(short: Trial, runs: Path) -> bool:
    """Whether this trial of one length, which was the default of 0.3.0, is begun and not finished. Says so if it is.

    The runs of a finished one serve as the first look of the trial that follows.
    """
    folder = runs / short.name
    if not (folder / "study.yaml").exists() or (folder / "report.html").exists():
        return False
    hint = "after it, the same command adds the long runs"
    log.log(NOTICE, f"going on with {short.name}, a trial of short runs that is not finished ({hint})")
    return True


def resumes_from_short_runs(short: Trial, runs: Path, long_decoder: Path) -> bool:
    """Whether this ladder or thorough trial is begun, with the short runs that were its default. Says so if it is."""
    if (short.mode is LADDER and not short.can_climb) or not (runs / short.name / "study.yaml").exists():
        return False
    kind = "ladder" if short.mode is LADDER else "thorough trial"
    hint = f"--recipe {long_decoder} begins one that trains for long"
    log.log(NOTICE, f"going on with {short.name}, a {kind} of short runs ({hint})")
    return True


def resumes_by_path(typed: Trial, runs: Path) -> bool:
    """Whether this trial, which names a decoder of try by its path, was begun with another interval of validation."""
    planned = runs / typed.name / "recipe-0.yaml"
    if not planned.exists() or (typed.steps is None and typed.minutes is None):
        return False
    return load_recipe(planned).validation != load_recipe(typed.recipe, typed.changes).validation


def is_of_earlier_release(folder: Path) -> bool:
    """Whether 0.2.0 or an earlier release began the trial in this folder."""
    return (folder / "study.yaml").exists() and not (folder / COMMAND_FILE).exists()
