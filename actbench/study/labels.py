"""Short labels that distinguish runs of one model, or downstream jobs of one kind, whose names would collide."""

import itertools
import json
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from actbench.analysis.cohorts import grouped
from actbench.analysis.labels import activation_label, treatment, unique_labels
from actbench.config import Recipe
from actbench.config.finetuning import FULL
from actbench.config.placement import as_recorded
from actbench.store import identity_hash
from actbench.store.index import flat
from actbench.study.follow_ups import (
    ClassificationFollowUp,
    FinetuneFollowUp,
    FollowUp,
    TableFollowUp,
    TextFollowUp,
    ZeroShotFollowUp,
)
from actbench.training.identity import CodeHashes

MAX_WORDS = 3  # per label
MAX_TASKS = 4  # a title with more tasks gives only their number
MAX_CHARACTERS = 24  # longer values are not used in labels


def distinguish(settings: Sequence[Mapping[str, str]]) -> list[str]:
    """Returns a short label for each item of `settings`, so that as many labels as possible are distinct.

    An item maps each of its keys to a word, such as "lr=0.002". The labels join the words of as few keys as possible,
    and earlier keys are preferred. If an item lacks a chosen key, its label omits that word.
    """
    keys = dict.fromkeys(key for words in settings for key in words)
    differing = [key for key in keys if len({words.get(key) for words in settings}) > 1]
    best = [""] * len(settings)
    for size in range(1, MAX_WORDS + 1):
        for chosen in itertools.combinations(differing, size):
            labels = [" ".join(words[key] for key in chosen if key in words) for words in settings]
            if len(set(labels)) > len(set(best)):
                best = labels
    return best


def run_labels(recipes: Mapping[str, Recipe]) -> dict[str, str]:
    """Labels that distinguish runs whose names differ only in the hash; usually empty."""
    labels: dict[str, str] = {}
    for names in grouped(recipes, lambda name: name.rpartition("-")[0]).values():
        words = [_recipe_words(recipes[name]) for name in names] if len(names) > 1 else [{}]
        labels |= zip(names, distinguish(words), strict=True)
    return labels


def follow_up_titles(follow_ups: Iterable[FollowUp]) -> dict[FollowUp, str]:
    """Returns a short, unique title for each of a study's downstream jobs."""

    def kind(follow_up: FollowUp) -> str:
        words = [f"{key} {value}" for key, value in follow_up if key in ("finetune", "eval", "analyze")]
        if isinstance(follow_up, TableFollowUp):
            words += follow_up.task_names
        if isinstance(follow_up, FinetuneFollowUp) and follow_up.settings.tune != FULL:
            words.append(follow_up.settings.tune)
        return " ".join(words)

    titles: dict[FollowUp, str] = {}
    for title, group in grouped(dict.fromkeys(follow_ups), kind).items():
        named = [f"{title} {label}".rstrip() for label in distinguish(list(map(_follow_up_words, group)))]
        for number, (follow_up, name) in enumerate(zip(group, named, strict=True), 1):
            titles[follow_up] = name if named.count(name) == 1 else f"{name} #{number}"
    return titles


def _recipe_words(recipe: Recipe) -> dict[str, str]:
    """Returns the words for a run's label: its activations as in the report, then its other explicit settings."""
    without: Any = {"name": True, "seed": True, "model": {"activation", "activation_overrides"}}
    activations = " ".join(treatment(recipe.model))
    words = _words(recipe.model_dump(mode="json", exclude_unset=True, exclude=without))
    return {"": activations, **words} if activations else words


def _follow_up_words(follow_up: FollowUp) -> dict[str, str]:
    """Returns the words for a job's title: its tasks, its settings, then all other keys. Paths become file names."""
    words = {}
    if isinstance(follow_up, ClassificationFollowUp | ZeroShotFollowUp):
        names = follow_up.task_names
        words["tasks"] = f"({', '.join(names)})" if len(names) <= MAX_TASKS else f"({len(names)} tasks)"
    special = {"finetune", "eval", "analyze", "tasks", "transfer", "corpus", "data"}
    others = follow_up.model_dump(mode="json", exclude=special)
    if isinstance(follow_up, TextFollowUp):
        others["corpus"] = [Path(file).name for file in follow_up.files or []]
    elif follow_up.data:
        others["data"] = Path(follow_up.data).name
    if isinstance(follow_up, FinetuneFollowUp):
        others["transfer"] = [test.task for test in follow_up.transfer]
    return words | _words(others.pop("settings", {})) | _words(others)


def _words(section: Mapping[str, object]) -> dict[str, str]:
    """Maps dotted keys to "key=value" without the section name, for all short, non-empty values."""
    words = {}
    for key, value in flat(section):
        text = _text(value)
        if 0 < len(text) <= MAX_CHARACTERS:
            short_key = key.partition(".")[2] or key
            words[key] = f"{short_key}={text}"
    return words


def _text(value: Any) -> str:
    if isinstance(value, float):
        return f"{value:g}"
    if isinstance(value, list | tuple):
        return ",".join(map(_text, value))
    if value in (None, {}):
        return ""
    return value if isinstance(value, str) else json.dumps(value)


def planned_labels(planned: Iterable[tuple[Recipe, CodeHashes | None]]) -> list[str]:
    """Returns the report's label for each (recipe, code hashes) pair, assuming that one report covers them all."""
    keys = []
    for recipe, code in planned:
        keys.append((activation_label(as_recorded(recipe).model), identity_hash(code) if code else ""))
    unique = unique_labels(keys)
    return [unique[key] for key in keys]
