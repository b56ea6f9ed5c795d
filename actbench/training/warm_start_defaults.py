"""Default settings for continued pre-training, which apply unless the user has chosen others.

A recipe's learning rates are made for training the recipe's own model from scratch. `--from` replaces that model, and
the same learning rates can ruin a published model or a newly swapped-in activation. So such a setting is

- kept, if the user has chosen it for this run: with `--set`, or in a file that describes no model of its own;
- replaced, if it comes from a built-in recipe or is the default;
- rejected, if the user's file also describes another model, because the setting could be meant for either model.
"""

import json
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from actbench.activations import has_coefficients
from actbench.config import Recipe
from actbench.config.finetuning import WHITENED_LR
from actbench.config.optimizer import LR_KEY, MATRIX_LR_KEYS
from actbench.config.placement import POOLER, coefficient_settings, placement
from actbench.config.reading import yaml_source
from actbench.config.reading.resolve import read_chain
from actbench.config.reading.yaml_source import Source, as_mapping, children
from actbench.config.schema import ActivationOptimizer
from actbench.config.shipped import find_file, is_shipped
from actbench.errors import Problem
from actbench.messages import log
from actbench.store import Run
from actbench.store.lineage import lineage

PUBLISHED_LR = 5e-5  # the default of Hugging Face's Trainer
HIGHEST_LR = 3e-4  # the highest learning rate from a recipe that is kept for a published model
MODEL_KEYS = {"family", "n_layers", "d_model"}  # a file with one of these describes a model of its own


class Choices:
    """Distinguishes settings that the user chose for this run from those meant for training from scratch."""

    def __init__(self, path: Path, source: Source):
        """`source` is the recipe in `path` with the `--set` overrides."""
        self._source = source
        self._from_scratch = _from_scratch(path)
        self.problems: list[Problem] = []  # the settings that `decide` has refused

    def decide(self, key: str, stated: Any, safe: Any, subject: str) -> Any:
        """Returns the value to use for the dotted key, `stated` or `safe`. Messages name the model as `subject`."""
        if stated == safe or self.is_chosen(key):
            return stated
        stated_text, safe_text = json.dumps(stated), json.dumps(safe)
        if self.is_written_by_user(key):
            message = f"{stated_text} suits training from scratch, and may ruin {subject}"
            hint = f"give --set {key}={safe_text}; or, to keep it, --set {key}={stated_text}"
            self.problems.append(Problem(message, self._source.place(key), key, hint))
            return stated
        log.info(f"{key} is {safe_text} for {subject}, not {stated_text} (--set changes it)")
        return safe

    def is_chosen(self, key: str) -> bool:
        """Whether `--set` gives the dotted key, or a user's file changes it without describing a model."""
        if self._source.places.get(key, "").startswith("--set"):
            return True
        return bool(_value(self._source.data, key) != _value(self._from_scratch, key))

    def is_written_by_user(self, key: str) -> bool:
        """Whether `--set` or any file of the user's gives the dotted key."""
        place = self._source.places.get(key)
        if place is None:
            return False
        file, _, _ = place.rpartition(":")
        return place.startswith("--set") or not is_shipped(Path(file))


def _from_scratch(path: Path) -> dict[str, Any]:
    """The nearest recipe in the chain of `extends` that is shipped, or describes a model to train from scratch."""
    path = find_file(path)
    own = yaml_source.read(path).data
    if own.get("start"):  # the recipe.yaml of a run that was trained further
        return {}
    if is_shipped(path) or MODEL_KEYS & as_mapping(own.get("model")).keys():
        return read_chain(path).data
    if own.get("extends") is None:
        return {}
    return _from_scratch(find_file(own["extends"], path.parent))


def _value(data: Any, key: str) -> Any:
    for part in key.split("."):
        data = dict(children(data)).get(part)
    return data


def is_published(run: Run) -> bool:
    """Whether the run is a published model, or was trained further from one."""
    *_, oldest = lineage(run)
    if oldest.recipe.start is None:
        return oldest.imported
    return oldest.recipe.optimizer.lr <= HIGHEST_LR  # its parent is missing, so guess from its learning rate


def with_parents_finetuning(source: Source, choices: Choices, parent: Run) -> Source:
    """Takes the fine-tuning settings from the parent, unless the user gives them.

    These settings depend on the model rather than on the corpus.
    """
    stated = source.data.get("finetuning", {})
    if not isinstance(stated, dict):  # validation reports it
        return source
    section = dict(stated)
    for name, of_parent in parent.recipe.finetuning:
        if name not in stated:
            section[name] = of_parent
        elif not choices.is_written_by_user(f"finetuning.{name}"):
            section[name] = choices.decide(f"finetuning.{name}", stated[name], of_parent, parent.id)
    return Source({**source.data, "finetuning": section}, source.places, source.numbers)


def with_published_lrs(recipe: Recipe, choices: Choices, parent: Run) -> Recipe:
    """Lowers learning rates that are high enough to cause catastrophic forgetting in a published model."""
    safe_lrs = {LR_KEY: PUBLISHED_LR, **dict.fromkeys(MATRIX_LR_KEYS), "finetuning.lr": parent.recipe.finetuning.lr}
    for dotted_key, safe in safe_lrs.items():
        name, key = dotted_key.split(".")
        section = getattr(recipe, name)
        lr = getattr(section, key)
        if lr is not None and lr > HIGHEST_LR:
            decided = choices.decide(dotted_key, lr, safe, "a published model")
            recipe = recipe.model_copy(update={name: section.model_copy(update={key: decided})})
    return recipe


def with_swap_defaults(recipe: Recipe, choices: Choices, swapped: Iterable[str]) -> Recipe:
    """Applies the defaults for swapped-in activations with trainable coefficients, at the sites in `swapped`.

    By default, their coefficients are whitened, have their gradients clipped separately from the other weights, and get
    a learning rate that suits whitened coefficients.
    """
    if not _has_trainable_coefficients(recipe, swapped):
        return recipe
    optimizer = recipe.optimizer
    defaults = {"whiten": True, "clip_apart": optimizer.clip_norm is not None}
    unset = {name: value for name, value in defaults.items() if name not in optimizer.activation.model_fields_set}
    activation = _made_safe(optimizer.activation.model_copy(update=unset), "optimizer.activation", choices, defaults)
    overrides = []
    for index, override in enumerate(optimizer.activation_overrides):
        overrides.append(_made_safe(override, f"optimizer.activation_overrides.{index}", choices, defaults))
    optimizer = optimizer.model_copy(update={"activation": activation, "activation_overrides": tuple(overrides)})
    return recipe.model_copy(update={"optimizer": optimizer})


def _made_safe[S: ActivationOptimizer](settings: S, section: str, choices: Choices, defaults: dict[str, bool]) -> S:
    """Replaces the recipe's settings for coefficients where they suit only training from scratch."""
    safe: dict[str, Any] = {name: True for name, is_on in defaults.items() if is_on}
    if settings.lr is not None and settings.lr > WHITENED_LR:
        safe["lr"] = WHITENED_LR
    changes = {}
    for name in sorted(safe.keys() & settings.model_fields_set):
        stated = getattr(settings, name)
        changes[name] = choices.decide(f"{section}.{name}", stated, safe[name], "a swapped-in activation")
    return settings.model_copy(update=changes)


def _has_trainable_coefficients(recipe: Recipe, slots: Iterable[str]) -> bool:
    placed = placement(recipe.model)
    settings = coefficient_settings(recipe.optimizer, list(placed))
    trained = [slot for slot in slots if slot != POOLER and not settings[slot].frozen]
    return any(has_coefficients(placed[slot].name, placed[slot].options) for slot in trained)
