"""The hash in a trial's name. A request must get the same name in every release, or its trial would not resume."""

from collections.abc import Mapping
from typing import Any

import yaml

from actbench.config import Recipe
from actbench.store import identity_hash

# Keys and options that older stored trials lack. They are hashed only if they differ from their defaults, so that
# those trials keep their names. Add every new key or option here.
LATER_KEYS = (
    ("model", "attention_start"),
    ("model", "recency_bias"),
    ("model", "copying_heads"),
    ("model", "pooling"),
    ("batch", "echo"),
    ("optimizer", "muon_momentum"),
    ("schedule", "decay_fraction"),
)
LATER_OPTIONS = ("block", "ladder", "has_first_look", "quick")


def digest(options: Mapping[str, Any], recipe: Recipe) -> str:
    """Returns the hash of a trial's fields and its first recipe."""
    # The margin affects no run, so it is not hashed. Otherwise, changing it would rename the trial, and the number of
    # steps that fit in `minutes` would be measured again.
    identity = {**options, "recipe": without_later_keys(recipe), "margin": None}
    for option in LATER_OPTIONS:
        if not identity[option]:
            del identity[option]
    # A ladder is one study, however many of its rungs are trained.
    del identity["rungs"]
    if "ladder" in identity:
        del identity["minutes"]
    return identity_hash(identity)


def without_later_keys(recipe: Recipe) -> str:
    """Returns the recipe as YAML, without the LATER_KEYS that are at their defaults."""
    sections = recipe.model_dump(mode="json")
    changed = recipe.model_dump(exclude_defaults=True)
    del sections["finetuning"]  # a trial fine-tunes nothing
    if recipe.start is not None:
        sections["start"] = recipe.start.model_dump(mode="json", exclude_none=True)
    for section, key in LATER_KEYS:
        if key not in changed.get(section, {}):
            sections[section].pop(key, None)
    return yaml.safe_dump(sections, sort_keys=False, allow_unicode=True)
