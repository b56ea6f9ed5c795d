"""Names cohorts after their recipes, plus any distinguishing settings: "bert-nano (batch.length=64, epochs 3)".

A cohort is a group of runs that differ only in activation and seeds. If the settings that distinguish cohorts are too
many or too long, a hash takes their place: "bert-nano #8c7f".
"""

import json
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from actbench.analysis.labels import MAX_VALUE_LENGTH
from actbench.store.schema import Measure

MAX_KEYS = 3  # the maximum number of recipe and hardware keys in a name
HASH_DIGITS = 4


class Subject(NamedTuple):
    """What a cohort is measured on. Cohorts with different subjects may have the same name."""

    task: str | None
    text: str | None
    measure: Measure


class Group(NamedTuple):
    """A cohort that has no name yet."""

    model: str  # the names of its recipes
    subject: Subject
    settings: Mapping[str, object]  # by dotted key, in the sections recipe, hardware and finetune
    pretraining_hash: str  # hash of the pre-training setup
    setup_hash: str  # hash of the cohort's own setup


def cohort_names(groups: Sequence[Group]) -> list[str]:
    """Returns a name for each group, unique among the groups with the same subject."""
    names = [_name(group, groups) for group in groups]
    # The hash of pre-training comes first, so that a model has the same name on every task.
    names = _with_hashes(names, groups, [group.pretraining_hash for group in groups])
    return _with_hashes(names, groups, [group.setup_hash for group in groups])


def model_names(groups: Sequence[Group]) -> list[str]:
    """Returns the name of each group's pre-trained model, which is the same for all of its downstream jobs."""
    pretraining = Subject(None, None, "pretrain")
    models = []
    for group in groups:
        recipe = {key: value for key, value in group.settings.items() if key.startswith("recipe.")}
        models.append(group._replace(subject=pretraining, settings=recipe, setup_hash=group.pretraining_hash))
    return cohort_names(models)


def _name(group: Group, groups: Sequence[Group]) -> str:
    same_model = [other for other in groups if other.model == group.model]
    same_subject = [other for other in same_model if other.subject == group.subject]
    words = [*_recipe_words(group, same_model, same_subject), *_finetuning_words(group, same_subject)]
    return f"{group.model} ({', '.join(words)})" if words else group.model


def _recipe_words(group: Group, same_model: Sequence[Group], same_subject: Sequence[Group]) -> list[str]:
    """Returns the group's values of the recipe and hardware keys that differ, as in "batch.length=64"."""
    differing = [*_differing(same_model, "recipe."), *_differing(same_subject, "hardware.")]
    if len(differing) > MAX_KEYS or any(_has_long_value(key, same_model) for key in differing):
        return []
    shown = [key for key in differing if group.settings.get(key) is not None]
    if not shown:  # the group differs only in unset keys; an unset `outdated` is not worth showing
        shown = [key for key in differing if key != "recipe.outdated"]
    return [f"{key.removeprefix('recipe.')}={_formatted(group.settings.get(key))}" for key in shown]


def _finetuning_words(group: Group, same_subject: Sequence[Group]) -> list[str]:
    """Returns the group's values of the fine-tuning settings that differ, as in "epochs 3"."""
    words = []
    for key in _differing(same_subject, "finetune."):
        if key not in group.settings:
            continue
        value = group.settings[key]
        if value is None:
            value = "all" if key == "finetune.train_size" else "none"
        words.append(f"{key.removeprefix('finetune.')} {value}")
    return words


def _with_hashes(names: Sequence[str], groups: Sequence[Group], hashes: Sequence[str]) -> list[str]:
    """Appends a hash to names that collide within a subject. Any other group with that hash gets the suffix too."""
    hashes_of: dict[tuple[str, Subject], set[str]] = defaultdict(set)
    for name, group, digest in zip(names, groups, hashes, strict=True):
        hashes_of[name, group.subject].add(digest)
    needed: set[str] = set()
    for colliding in hashes_of.values():
        if len(colliding) > 1:
            needed |= colliding
    longer_names = []
    for name, digest in zip(names, hashes, strict=True):
        longer_names.append(f"{name} #{digest[:HASH_DIGITS]}" if digest in needed else name)
    return longer_names


def _differing(groups: Sequence[Group], section: str) -> list[str]:
    """Returns the keys of a section that do not have the same value in all groups."""
    keys = dict.fromkeys(key for group in groups for key in group.settings)
    differing = []
    for key in keys:
        if key.startswith(section):
            values = {json.dumps(group.settings.get(key, "")) for group in groups}
            if len(values) > 1:
                differing.append(key)
    return differing


def _has_long_value(key: str, groups: Sequence[Group]) -> bool:
    """Whether any group's value for `key` is too long to show in a name. Strings are always shown."""
    values = [group.settings.get(key) for group in groups]
    return any(len(json.dumps(value)) > MAX_VALUE_LENGTH for value in values if not isinstance(value, str))


def _formatted(value: object) -> str:
    if isinstance(value, float):
        return f"{value:g}"
    return value if isinstance(value, str) else json.dumps(value)
