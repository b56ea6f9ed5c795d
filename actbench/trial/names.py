"""What names a trial. The same request must have the same name in every release, or it would not resume."""

from collections.abc import Mapping
from typing import Any

import yaml

from actbench.config import Recipe
from actbench.store import identity_hash

# What some stored trials lack, and so is no part of a name while it is at its default. Every new one belongs here.
LATER_KEYS = (
    ("model", "attention_start"),
    ("model", "recency_bias"),
    ("model", "copying_heads"),
    ("model", "pooling"),
    ("batch", "echo"),
    ("optimizer", "muon_momentum"),
)
LATER_OPTIONS = ("block", "ladder", "has_first_look", "quick")


def digest(options: Mapping[str, Any], recipe: Recipe) -> str:
    """The hash of a trial's fields and of its first recipe."""
    # The margin affects no run, so it is left out. A new name would measure again how many steps fit in `minutes`.
    identity = {**options, "recipe": without_later_keys(recipe), "margin": None}
    for option in LATER_OPTIONS:
        if not identity[option]:
            del identity[option]
    # A ladder is one study, however far it is climbed.
    del identity["rungs"], identity["last_rungs"]
    if "ladder" in identity:
        del identity["minutes"]
    return identity_hash(identity)


def without_later_keys(recipe: Recipe) -> str:
    """The recipe as YAML, without those of the LATER_KEYS that are at their defaults."""
    sections = recipe.model_dump(mode="json")
    changed = recipe.model_dump(exclude_defaults=True)
    del sections["finetuning"]  # a trial fine-tunes nothing
    if recipe.start is not None:
        sections["start"] = recipe.start.model_dump(mode="json", exclude_none=True)
    for section, key in LATER_KEYS:
        if key not in changed.get(section, {}):
            sections[section].pop(key, None)
    return yaml.safe_dump(sections, sort_keys=False, allow_unicode=True)
