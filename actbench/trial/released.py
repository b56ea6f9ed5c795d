"""What `try` does only so that the commands and the stored trials of earlier releases keep their meaning."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import yaml

from actbench.config import Recipe
from actbench.messages import NOTICE, log

if TYPE_CHECKING:
    from actbench.trial.request import Trial

PLAIN_DECODER, RELEASED_MINUTES = Path("femto/gpt"), 10.0  # the defaults of 0.2.0
RECIPE_WITH_STEPS = Path("nano/gpt")  # which 0.1.0 means by a command with --steps and no --recipe
# The ladder of 0.3.0, which a command means that names the recipe of the first look. Three of its rungs are for a CPU.
SHORT_RUNGS, SHORT_CPU_RUNGS = tuple(Path("ladder", name) for name in "2345"), 3
COMMAND_FILE = "command.txt"  # in a trial's folder, unless 0.2.0 or an earlier release began it
# What some stored trials lack, and so is no part of a name while it is at its default. Every new one belongs here.
LATER_KEYS = (
    ("model", "attention_start"),
    ("model", "recency_bias"),
    ("model", "pooling"),
    ("batch", "echo"),
    ("optimizer", "muon_momentum"),
)
LATER_OPTIONS = ("block", "ladder", "has_first_look", "quick")


def with_recipe_for_steps(trial: Trial) -> Trial:
    """The trial that a command means which gives a length, and neither a recipe nor an optimiser."""
    recipe = PLAIN_DECODER if trial.thorough else RECIPE_WITH_STEPS
    option = "--set budget" if trial.steps is None else "--steps"
    hint = "add --optimizer muon to change only the length"
    log.warning(f"{option} alone also switches the model and the optimiser, to {recipe} with AdamW ({hint})")
    return replace(trial, recipe=recipe)


def in_plain_decoder(trial: Trial) -> Trial:
    """The trial that 0.2.0 made of a command without a recipe."""
    if trial.thorough or trial.minutes is not None:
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


def resumes_short_ladder(short: Trial, runs: Path, long_decoder: Path) -> bool:
    """Whether this ladder of short runs, which was the default of 0.3.0, is begun. Says so if it is."""
    if not (runs / short.name / "study.yaml").exists():
        return False
    hint = f"--recipe {long_decoder} begins one that trains for long"
    log.log(NOTICE, f"going on with {short.name}, a ladder of short runs ({hint})")
    return True


def is_of_earlier_release(folder: Path) -> bool:
    """Whether 0.2.0 or an earlier release began the trial in this folder."""
    return (folder / "study.yaml").exists() and not (folder / COMMAND_FILE).exists()


def without_later_keys(recipe: Recipe) -> str:
    """The recipe as YAML, without those of the LATER_KEYS that are at their defaults."""
    sections = recipe.model_dump(mode="json")
    changed = recipe.model_dump(exclude_defaults=True)
    del sections["finetuning"]  # a trial fine-tunes nothing
    if recipe.start is not None and recipe.start.positions is None:
        del sections["start"]["positions"]
    for section, key in LATER_KEYS:
        if key not in changed.get(section, {}):
            sections[section].pop(key, None)
    return yaml.safe_dump(sections, sort_keys=False, allow_unicode=True)
