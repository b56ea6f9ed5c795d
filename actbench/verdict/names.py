"""Normalises the names that trainers log, and decides which names refer to the same metric."""

import re
from collections.abc import Collection, Sequence
from functools import lru_cache

from actbench.errors import BadInput, Problem, unknown_name_hint

DEFAULT_METRICS = ("val_loss", "val_loss_epoch", "final_val_loss", "val_bpb")  # the first that is logged is used
TRAINING_LOSSES = ("train_loss", "train_loss_step", "loss_train", "lm_loss", "loss")
TRAINING_TIMES = ("train_runtime", "train_seconds")  # logged once, when the training is over
TIMES = ("train_time", "total_train_time", "total_time", *TRAINING_TIMES, "runtime", "seconds")  # since the start
STEPS = ("train_global_step", "trainer_global_step", "global_step", "iter", "iteration", "step", "steps")
SYNONYMS = {"training": "train", "tel": "val_loss", "trl": "train_loss"}  # the last two are llm.c's
VALIDATION = ("val", "validation", "valid", "vali", "validate", "eval", "evaluation", "dev")
SPLITS = {"train": "train", "training": "train", "test": "test"} | dict.fromkeys(VALIDATION, "val")
# These words do not change which metric a name refers to. Any other word, such as "best" or "quantized", does.
FILLERS = frozenset({"final", "average", "avg", "mean", "lm", "value", "metrics", "set", "info", "is"})
AGGREGATES = frozenset({"mean", "means", "average", "avg", "median", "std", "sd", "summary", "aggregate", "overall"})
RUN_NUMBER = re.compile(r"[-_ ](run)?\d+$")  # at the end of a run's name
SEED_IN_NAME = re.compile(r"(?<![a-z\d])(?:seed[-_= ]?|s)(\d+)(?![a-z\d])", re.IGNORECASE)


@lru_cache(maxsize=1024)
def canonical(name: str) -> str:
    """Normalises a name: "val/loss", "Val loss" and "val_loss" all become "val_loss"."""
    words = re.findall(r"[^\W_]+", name.lower())
    return "_".join(SYNONYMS.get(word, word) for word in words)


@lru_cache(maxsize=1024)
def words_of(name: str) -> frozenset[str]:
    """Returns the words of a canonical name, with every synonym of validation replaced by "val"."""
    return frozenset(SPLITS.get(word, word) for word in name.split("_"))


def is_held_out(name: str) -> bool:
    """Whether the name refers to a validation or test metric."""
    return not words_of(name).isdisjoint({"val", "test"})


def in_split(name: str, split: str) -> str:
    """Prefixes a name with the split that its line or row is marked with, unless it already names a split."""
    return f"{split}_{name}" if split and words_of(name).isdisjoint(SPLITS) else name


def under(mark: str, name: str) -> str:
    """Prefixes a name with `mark` if the mark makes it a different metric.

    The mark "best" always does. The mark "test" does if the name starts with "eval", because Hugging Face's Trainer
    also logs the loss on a test set as eval_loss.
    """
    return f"{mark}_{name}" if mark == "best" or (mark == "test" and name.startswith("eval")) else name


@lru_cache(maxsize=1024)
def means(name: str, metric: str) -> bool:
    """Whether `name` refers to `metric`. For example, eval_loss, loss_val and final_val_loss refer to val_loss."""
    if not is_held_out(metric):
        return name == metric
    return words_of(metric) <= words_of(name) <= words_of(metric) | FILLERS


def name_of(metric: str, present: Collection[str]) -> str:
    """Returns `metric` if it is present, or else the first present name that refers to it, or else ""."""
    if metric in present:
        return metric
    return next((name for name in present if means(name, metric)), "")


def first_of(names: Sequence[str], present: Collection[str]) -> str:
    return next((name for name in names if name in present), "")


def seed_match(name: str) -> re.Match[str] | None:
    """Finds the seed in a run's name or path. In "seed1-s512" it matches "seed1"."""
    matches = sorted(SEED_IN_NAME.finditer(name), key=lambda match: "seed" in match[0].lower())
    return matches[-1] if matches else None


def seed_in(name: str) -> str | None:
    """The seed in a run's name or path."""
    match = seed_match(name)
    return str(int(match[1])) if match else None


def is_aggregate_row(seed: str, name: str) -> bool:
    """Whether a table row aggregates other rows, judging by its seed and name cells, as in "Mean (n=3)"."""
    last_word = canonical(name).rpartition("_")[2]
    return last_word in AGGREGATES or not words_of(canonical(seed)).isdisjoint({"all", *AGGREGATES})


def no_metric(metric: str, names: Collection[str], where: object) -> BadInput:
    """Returns the error for logs or a table that lack `metric` and contain only `names`.

    The hint never suggests a training metric in place of a validation metric.
    """
    if is_held_out(metric):
        names = list(filter(is_held_out, names))
    hint = "found no validation metric such as 'val_loss 3.28'; if there is one, name it with --metric"
    if names:
        hint = f"name the metric with --metric; {unknown_name_hint(metric, names)}".rstrip("; ")
    return BadInput(Problem(f"no run has {metric}", str(where), hint=hint))
