"""Scores answers that need no model on GLUE and SQuAD, for the manual to show beside a model's scores.

    python scripts/baselines.py GLUE SQUAD docs/results/task-baselines.csv

`constant` gives every example the commonest label of the training set. `shared words` judges a pair of texts by the
share of its distinct words that both have; a class is chosen by the threshold that is most often right in training.
On SQuAD it takes the sentence that has the most of the question's words, and answers with that sentence's longest
stretch of other words. All scores are on the development sets.
"""

import re
import sys
from collections.abc import Sequence
from itertools import groupby
from pathlib import Path

import numpy as np
import pandas as pd

from actbench.data.tasks.base import Example, Question, TaskData
from actbench.data.tasks.glue import GROUPS, load_glue
from actbench.data.tasks.squad import load_squad
from actbench.evaluation.metrics import score, squad_v1


def words_of(text: str) -> list[str]:
    return re.findall(r"\w+", text.lower())


def shared_words(examples: Sequence[Example]) -> np.ndarray:
    """The Jaccard index of each pair's words, (N,)."""
    shares = []
    for example in examples:
        first, second = (set(words_of(str(text))) for text in (example.text_a, example.text_b))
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


def beside_shared_words(question: Question) -> str:
    asked = set(words_of(question.text))
    sentences = [words_of(sentence) for sentence in re.split(r"(?<=[.!?])\s+", question.context)]
    sentence = max(sentences, key=lambda words: len(asked.intersection(words)))
    stretches = [list(words) for is_asked, words in groupby(sentence, key=asked.__contains__) if not is_asked]
    longest: list[str] = max(stretches, key=len, default=[])
    return " ".join(longest)


def squad_row(data: TaskData[Question]) -> dict[str, object]:
    (questions,) = data.evaluation.values()
    scores = squad_v1(questions, {question.id: beside_shared_words(question) for question in questions})
    return {"task": data.task.name, "subset": data.facts["subset"], "baseline": "shared words", "score": scores["f1"]}


if __name__ == "__main__":
    glue, squad, table = map(Path, sys.argv[1:])
    all_rows = [row for task in GROUPS["raft"] for row in rows(load_glue(task, glue))]
    all_rows.append(squad_row(load_squad("squad", squad)))
    pd.DataFrame(all_rows).to_csv(table, index=False, float_format="%.4f")
