"""Removes a task's evaluation rows from its training set."""

import copy
import hashlib
from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import chain
from pathlib import Path
from typing import Any

import numpy as np

from actbench.data.tasks.base import HELD_OUT_EVERY, AnyExample, Example, Question, TaskData, digest, shuffled
from actbench.errors import BadInput, Problem
from actbench.messages import log

# A complete official training set is left unchanged if at most this fraction of the evaluation rows occurs in it.
# CoLA's overlap is 1.5%.
PUBLISHED_OVERLAP = 0.02
COMPLETE = 0.0025  # the fraction of rows by which the releases of an official set differ
TRAINED_ROWS = "trained_rows.bin"  # the hashes of a fine-tuned run's training rows, if it keeps its weights
HASH = "S16"


def without_overlap[E: (Example, Question)](data: TaskData[E]) -> TaskData[E]:
    """Returns the task without the training rows that also occur in an evaluation set; `data` itself if none do.

    If every training row is also an evaluation row, as when both files are the same, a fifth of the rows is held out
    instead. Raises BadInput if that leaves a set empty.
    """
    scored = list(chain.from_iterable(data.evaluation.values()))
    train = _without(data.train, scored)
    n_shared = len(data.train) - len(train)
    if n_shared == 0 or (_is_complete(data) and n_shared <= PUBLISHED_OVERLAP * len(scored)):
        return data
    name = data.task.name
    if train:
        log.info(f"{name}: {n_shared:,} training rows are also evaluation rows, so they are left out of training")
        return _with_splits(data, {"train": train})

    distinct = {example.texts: example for example in data.train}
    held_out = shuffled(list(distinct.values()), seed=0)[::HELD_OUT_EVERY]
    train = _without(data.train, held_out)
    splits = {"train": train} | {split: _without(rows, train) for split, rows in data.evaluation.items()}
    if not all(splits.values()):
        message = f"{name}: all {n_shared:,} training rows are also evaluation rows, and too few to hold some out"
        raise BadInput(Problem(message, hint="give development rows that are not in the training file"))
    log.info(f"{name}: all {n_shared:,} training rows are also evaluation rows, so only a held-out fifth is scored")
    return _with_splits(data, splits)


def row_hash(texts: Sequence[str]) -> bytes:
    """Returns a 16-byte hash of a row's texts that ignores case and spacing. "1 23" and "12 3" still differ."""
    fields = [" ".join(text.casefold().split()) for text in texts]
    return hashlib.blake2b("\n".join(fields).encode(), digest_size=16).digest()


def row_hashes(examples: Sequence[AnyExample]) -> np.ndarray:
    """Returns a hash (N,) of each example's texts."""
    return np.array([row_hash(example.texts) for example in examples], dtype=HASH)


def count_trained(examples: Sequence[AnyExample], trained_rows: Path) -> int:
    """Returns how many of the examples are in a run's file TRAINED_ROWS."""
    return int(np.isin(row_hashes(examples), np.fromfile(trained_rows, dtype=HASH)).sum())


def _without[E: (Example, Question)](examples: Sequence[E], others: Sequence[E]) -> list[E]:
    excluded = {row_hash(example.texts) for example in others}
    return [example for example in examples if row_hash(example.texts) not in excluded]


def _is_complete(data: TaskData[Any]) -> bool:
    """Whether the task has as many training rows as the official set."""
    official = data.facts["splits"]["train"].get("official_rows", 0)
    return bool(abs(len(data.train) - official) <= COMPLETE * official)


def _with_splits[E: (Example, Question)](data: TaskData[E], splits: Mapping[str, Sequence[E]]) -> TaskData[E]:
    """Replaces some splits with subsets of their rows. The splits' hashes change, so runs on them get new names."""
    facts = copy.deepcopy(data.facts)
    for split, examples in splits.items():
        of_split = facts["splits"][split]
        of_split["overlapping_rows"] = of_split["rows"] - len(examples)
        of_split["rows"] = len(examples)
        content = of_split["examples_sha256"] + digest(examples)  # a table's old hash also covers its label mapping
        of_split["examples_sha256"] = hashlib.sha256(content.encode()).hexdigest()
        if len(examples) < of_split.get("official_rows", 0) and split not in facts["subset_splits"]:
            facts["subset"] = True
            facts["subset_splits"].append(split)
    evaluation = {split: splits.get(split, rows) for split, rows in data.evaluation.items()}
    return replace(data, train=splits["train"], evaluation=evaluation, facts=facts)
