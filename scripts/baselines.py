"""Scores answers that need no model on GLUE's development sets, for the manual to show beside a model's scores.

    python scripts/baselines.py GLUE docs/results/glue-baselines.csv

`constant` gives every example the commonest label of the training set. `shared words` judges a pair of texts by the
share of its distinct words that both have; a class is chosen by the threshold that is most often right in training.
"""

import re
import sys
from collections.abc import Sequence
from pathlib import Path

import numpy as np
import pandas as pd

from actbench.data.tasks.base import Example, TaskData
from actbench.data.tasks.glue import GROUPS, load_glue
from actbench.evaluation.metrics import score


def shared_words(examples: Sequence[Example]) -> np.ndarray:
    """The Jaccard index of each pair's words, (N,)."""
    shares = []
    for example in examples:
        first, second = (set(re.findall(r"\w+", str(text).lower())) for text in (example.text_a, example.text_b))
        shares.append(len(first & second) / max(1, len(first | second)))
    return np.array(shares)


def labels_of(examples: Sequence[Example]) -> np.ndarray:
    return np.array([example.label for example in examples])


def commonest(labels: np.ndarray) -> float:
    values, counts = np.unique(labels, return_counts=True)
    return float(values[counts.argmax()])


def by_threshold(data: TaskData[Example], examples: Sequence[Example]) -> np.ndarray:
    """Gives the examples on each side of a threshold the commonest label of the training examples there."""
    shares, labels = shared_words(data.train), labels_of(data.train)
    rules = []
    for threshold in np.unique(shares)[1:]:
        is_above = shares >= threshold
        above, below = commonest(labels[is_above]), commonest(labels[~is_above])
        accuracy = np.mean(np.where(is_above, above, below) == labels)
        rules.append((accuracy, threshold, above, below))
    _, threshold, above, below = max(rules)
    return np.where(shared_words(examples) >= threshold, above, below)


def rows(data: TaskData[Example]) -> list[dict[str, object]]:
    """A row for each baseline that applies, on the task's first development set."""
    examples, *_ = data.evaluation.values()
    answers = {"constant": np.full(len(examples), commonest(labels_of(data.train)))}
    if data.task.kind == "regression":
        answers["shared words"] = shared_words(examples)
    elif examples[0].text_b is not None:
        answers["shared words"] = by_threshold(data, examples)
    results = []
    for baseline, predictions in answers.items():
        scores = score(data.task, predictions, labels_of(examples))
        facts = {"task": data.task.name, "subset": bool(data.facts.get("subset")), "baseline": baseline}
        results.append({**facts, "score": scores[data.task.headline], "spearman": scores.get("spearman")})
    return results


if __name__ == "__main__":
    folder, table = map(Path, sys.argv[1:])
    all_rows = [row for task in GROUPS["raft"] for row in rows(load_glue(task, folder))]
    pd.DataFrame(all_rows).to_csv(table, index=False, float_format="%.4f")
