"""One spelling for the names that trainers log, and which of them mean the same."""

import re
from collections.abc import Collection, Sequence
from functools import lru_cache

from actbench.errors import BadInput, Problem, nearest

DEFAULT_METRICS = ("val_loss", "val_loss_epoch", "final_val_loss", "val_bpb")  # the first that is logged counts
TRAINING_LOSSES = ("train_loss", "train_loss_step", "loss_train", "lm_loss", "loss")
TRAINING_TIMES = ("train_runtime", "train_seconds")  # logged once, when the training is over
TIMES = ("train_time", "total_train_time", "total_time", *TRAINING_TIMES, "runtime", "seconds")  # since the start
STEPS = ("train_global_step", "trainer_global_step", "global_step", "iter", "iteration", "step", "steps")
SYNONYMS = {"training": "train", "tel": "val_loss", "trl": "train_loss"}  # the last two are llm.c's
VALIDATION = ("val", "validation", "valid", "vali", "validate", "eval", "evaluation", "dev")
SPLITS = {"train": "train", "training": "train", "test": "test"} | dict.fromkeys(VALIDATION, "val")
# These words leave a validation's meaning as it is. Any other, such as "best" or "quantized", makes another metric.
FILLERS = frozenset({"final", "average", "avg", "mean", "lm", "value", "metrics", "set", "info", "is"})
AGGREGATES = frozenset({"mean", "means", "average", "avg", "median", "std", "sd", "summary", "aggregate", "overall"})
RUN_NUMBER = re.compile(r"[-_ ](run)?\d+$")  # at the end of a run's name
SEED_IN_NAME = re.compile(r"(?<![a-z\d])(?:seed[-_= ]?|s)(\d+)(?![a-z\d])", re.IGNORECASE)


@lru_cache(maxsize=1024)
def canonical(name: str) -> str:
    """One spelling for a name: "val/loss", "Val loss" and "val_loss" all become the last."""
    words = re.findall(r"[^\W_]+", name.lower())
    return "_".join(SYNONYMS.get(word, word) for word in words)


@lru_cache(maxsize=1024)
def words_of(name: str) -> frozenset[str]:
    """The words of a canonical name, with "val" for each that means validation."""
    return frozenset(SPLITS.get(word, word) for word in name.split("_"))


def is_held_out(name: str) -> bool:
    """Whether a name says that it was not measured on the training data."""
    return not words_of(name).isdisjoint({"val", "test"})


def in_split(name: str, split: str) -> str:
    """The name of a number whose line or row is marked with a split. A name that has its own split keeps it."""
    return f"{split}_{name}" if split and words_of(name).isdisjoint(SPLITS) else name


def under(mark: str, name: str) -> str:
    """A mark may make a validation's name that of another metric. The Trainer logs eval_loss on a test set too."""
    return f"{mark}_{name}" if mark == "best" or (mark == "test" and name.startswith("eval")) else name


@lru_cache(maxsize=1024)
def means(name: str, metric: str) -> bool:
    """Whether a name stands for the metric, as eval_loss, loss_val and final_val_loss do for val_loss."""
    if not is_held_out(metric):
        return name == metric
    return words_of(metric) <= words_of(name) <= words_of(metric) | FILLERS


def name_of(metric: str, present: Collection[str]) -> str:
    """The metric's own name if it is present, or else the first that means it, or ""."""
    if metric in present:
        return metric
    return next((name for name in present if means(name, metric)), "")


def first_of(names: Sequence[str], present: Collection[str]) -> str:
    """The first of the names that is present, or ""."""
    return next((name for name in names if name in present), "")


def seed_match(name: str) -> re.Match[str] | None:
    """Where a run's name or path has its seed. In "seed1-s512" that is "seed1"."""
    matches = sorted(SEED_IN_NAME.finditer(name), key=lambda match: "seed" in match[0].lower())
    return matches[-1] if matches else None


def seed_in(name: str) -> str | None:
    """The seed in a run's name or path."""
    match = seed_match(name)
    return str(int(match[1])) if match else None


def is_aggregate_row(seed: str, name: str) -> bool:
    """Whether a table's row sums up others, by its cells for a seed and for a run's name, as "Mean (n=3)" does."""
    last_word = canonical(name).rpartition("_")[2]
    return last_word in AGGREGATES or not words_of(canonical(seed)).isdisjoint({"all", *AGGREGATES})


def no_metric(metric: str, names: Collection[str], where: object) -> BadInput:
    """The error for logs or a table that have these names. It offers no training metric in place of a validation's."""
    if is_held_out(metric):
        names = list(filter(is_held_out, names))
    hint = "no number is marked as a validation, as in 'val_loss 3.28'; if one is, name it with --metric"
    if names:
        hint = f"name the metric with --metric; {nearest(metric, names)}".rstrip("; ")
    return BadInput(Problem(f"no run has {metric}", str(where), hint=hint))
