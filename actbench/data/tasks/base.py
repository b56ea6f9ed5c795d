"""Fine-tuning tasks: their examples, their metrics, and the sampling of training subsets."""

import hashlib
import random
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import astuple, dataclass
from functools import cached_property
from itertools import chain, product
from pathlib import Path
from typing import Any, Literal

import numpy as np

from actbench.errors import BadInput, Problem
from actbench.files import COMPRESSED

MEAN = "mean"  # the main metric of a task with two metrics, as on the GLUE leaderboard
HELD_OUT_EVERY = 5  # if a task has no separate evaluation rows, every fifth example is held out
EXPORTS = (".tsv", ".csv", ".jsonl", ".json", ".parquet", "/data-*.arrow")  # as `datasets` and pandas write a split


@dataclass(frozen=True)
class Example:
    """One text or pair of texts. `label` is a class index, or a score where the task is a regression."""

    text_a: str
    text_b: str | None
    label: float

    @property
    def texts(self) -> tuple[str, ...]:
        return (self.text_a,) if self.text_b is None else (self.text_a, self.text_b)

    def content(self) -> tuple[Any, ...]:
        """Returns the fields that `digest` hashes. The label is rounded to float32, like STS-B's scores on the hub."""
        return self.text_a, self.text_b, float(np.float32(self.label))


def example_of(texts: Sequence[str], label: float) -> Example:
    second = texts[1] if len(texts) > 1 else None
    return Example(texts[0], second, label)


@dataclass(frozen=True)
class Answer:
    """An answer span: its text, and its character offset in the context."""

    text: str
    start: int


@dataclass(frozen=True)
class Question:
    """A question about a context. Any of `answers` is correct; an unanswerable question has none.

    `unspaced` is set if the file's script has no spaces between words, like Chinese. F1 then counts characters.
    """

    id: str
    text: str
    context: str
    answers: tuple[Answer, ...]
    unspaced: bool = False

    @property
    def texts(self) -> tuple[str, ...]:
        return self.text, self.context

    def content(self) -> tuple[Any, ...]:
        """Returns the fields that `digest` hashes."""
        content = (self.id, self.text, self.context, [astuple(answer) for answer in self.answers])
        return (*content, "unspaced") if self.unspaced else content


AnyExample = Example | Question


@dataclass(frozen=True)
class Task:
    """The definition of a task. `labels` names its classes in index order, and is empty for a regression.

    The kind "spans" is extractive question answering. `stand_in` marks a synthetic task generated from the built-in
    corpus, whose scores are never reported as those of a public benchmark.
    """

    name: str
    kind: Literal["classification", "regression", "spans"]
    labels: tuple[str, ...]
    metrics: tuple[str, ...]
    stand_in: bool = False

    @property
    def n_classes(self) -> int:
        """The number of outputs of the task's head: its classes, or 1 for a regression."""
        return len(self.labels) or 1

    @property
    def headline(self) -> str:
        """The main metric, for early stopping and tables: the mean of the metrics or, for span tasks, the first one."""
        return self.metrics[0] if len(self.metrics) == 1 or self.kind == "spans" else MEAN


@dataclass(frozen=True)
class TaskData[E: (Example, Question)]:
    """A task with its examples. `evaluation` has one or more named sets (MNLI has two).

    `facts` is JSON metadata for a run's manifest: the source of the examples, their number and hash per split, and
    whether they are a subset of the official dataset.
    """

    task: Task
    train: Sequence[E]
    evaluation: Mapping[str, Sequence[E]]
    facts: dict[str, Any]

    @cached_property
    def has_outer_space(self) -> bool:
        return has_outer_space(chain(self.train, *self.evaluation.values()))


def has_outer_space(examples: Iterable[AnyExample]) -> bool:
    return any(text != text.strip() for example in examples for text in example.texts)


def task_data[E: (Example, Question)](
    task: Task, splits: dict[str, list[E]], official: Mapping[str, int], facts: dict[str, Any], tolerance: float = 0
) -> TaskData[E]:
    """Builds the TaskData, and adds each split's size and hash to the metadata `facts`.

    A split is marked as a subset if it lacks more than a fraction `tolerance` of its `official` number of rows.
    """
    for split, examples in splits.items():
        rows = {"rows": len(examples), "official_rows": official[split], "examples_sha256": digest(examples)}
        facts["splits"][split] |= rows
    subsets = [split for split in splits if len(splits[split]) < (1 - tolerance) * official[split]]
    facts |= {"task": task.name, "subset": bool(subsets), "subset_splits": subsets}
    return TaskData(task, splits.pop("train"), splits, facts)


def digest(examples: Iterable[AnyExample]) -> str:
    """Returns the examples' sha256 in hexadecimal. It is the same whether they were read from files or from the hub."""
    total = hashlib.sha256()
    for example in examples:
        total.update(repr(example.content()).encode() + b"\n")
    return total.hexdigest()


def split_files(folder: Path, split: str, name: str, *, required: bool = True, skip: str = "") -> list[Path]:
    """Returns a split's files: the file `name`, or else files named as on the hub (Parquet shards or an export).

    Shards may be in any subfolder except `skip`. Identical files are returned once. Raises BadInput if the split is
    `required` and has no file.
    """
    hub = split.replace("dev", "validation")
    shards = f"{hub}-*-of-*.parquet"
    patterns = (name, f"{name}.gz", f"{name}.zst", shards, f"{hub}/[!.]*.parquet", f"{hub}.parquet", f"{split}.parquet")
    nested = sorted(file for file in folder.glob(f"*/{shards}") if file.parent.name != skip)
    stems = (hub, split, split.replace("dev", "valid"), split.replace("dev", "val"))
    exports = map("".join, product(stems, EXPORTS, ("", *COMPRESSED)))

    def first_found(patterns: Iterable[str]) -> list[Path]:
        for pattern in patterns:
            if files := sorted(folder.glob(pattern)):
                return files
        return []

    files = first_found(patterns) or nested or first_found(exports)
    if len(files) > 1:
        by_content = {_sha256([file]): file for file in files}
        files = list(by_content.values())
    if required and not files:
        present = ", ".join(sorted(path.name for path in folder.glob("[!.]*")))
        raise BadInput(Problem(f"no {name} here", where=str(folder), hint=f"found: {present or 'no file'}"))
    return files


def file_facts(files: Sequence[Path]) -> dict[str, Any]:
    return {"file": ", ".join(file.name for file in files), "sha256": _sha256(files)}


def _sha256(files: Iterable[Path]) -> str:
    total = hashlib.sha256()
    for file in files:
        with file.open("rb") as stream:
            hashlib.file_digest(stream, lambda: total)
    return total.hexdigest()


def sample[T](examples: Sequence[T], n: int, seed: int) -> list[T]:
    """Samples `n` examples without stratification. Selects the same examples as RAFT's code (UKPLab/2022-RAFT).

    The subset depends only on `seed` and the number of examples, so runs with different models or activations get the
    same subset. Raises ValueError if there are fewer than `n` examples.
    """
    return random.Random(seed).sample(examples, n)


def shuffled[T](examples: Sequence[T], seed: int) -> list[T]:
    """Returns the examples in the order of `datasets.Dataset.shuffle(seed)`, which RAFT's code uses to split."""
    return [examples[i] for i in np.random.default_rng(seed).permutation(len(examples)).tolist()]
