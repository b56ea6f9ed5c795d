"""Scores model-free baselines on GLUE and SQuAD, which the manual shows next to the models' scores.

    python scripts/baselines.py RUN/tokenizer.json GLUE SQUAD docs/results/record/task-baselines.csv

RUN is the folder of the README's BERT. All scores are on the development sets.

`constant` predicts the most frequent label of the training set for every example.

`overlap` predicts from the number of distinct words or tokens that two texts share. It uses whichever of six overlap
measures scores best on the training set and, for classification, the threshold with the highest training accuracy.
On SQuAD, it finds the sentence that contains the most words of the question, and answers with that sentence's longest
span of words that are not in the question.
"""

import re
import sys
from collections.abc import Callable, Sequence
from itertools import groupby
from operator import itemgetter
from pathlib import Path

import numpy as np
import pandas as pd
from tokenizers import Tokenizer

from actbench.data.tasks.base import Example, Question, TaskData
from actbench.data.tasks.glue import GROUPS, load_glue
from actbench.data.tasks.squad import load_squad
from actbench.evaluation.metrics import score, squad_v1


def words_of(text: str) -> list[str]:
    return re.findall(r"\w+", text.lower())


def overlaps(examples: Sequence[Example], tokenizer: Tokenizer) -> np.ndarray:
    """Returns six overlap measures for N examples, (6, N).

    For words and for tokens, they are the fraction of each text that is also in the other, and the Jaccard index.
    """

    def tokens_of(text: str) -> list[str]:
        return list(tokenizer.encode(text, add_special_tokens=False).tokens)

    def shares(first: set[str], second: set[str]) -> list[float]:
        return [len(first & second) / max(1, len(whole)) for whole in (first, second, first | second)]

    by_example = []
    for example in examples:
        first, second = str(example.text_a), str(example.text_b)
        of_words = shares(set(words_of(first)), set(words_of(second)))
        of_tokens = shares(set(tokens_of(first)), set(tokens_of(second)))
        by_example.append(of_words + of_tokens)
    return np.array(by_example).T


def labels_of(examples: Sequence[Example]) -> np.ndarray:
    return np.array([example.label for example in examples])


def commonest(labels: np.ndarray) -> float:
    values, counts = np.unique(labels, return_counts=True)
    return float(values[counts.argmax()])


def classifier(shares: np.ndarray, labels: np.ndarray) -> Callable[[np.ndarray], np.ndarray]:
    """Fits a decision stump, which predicts the most frequent training label on each side of the best threshold."""
    rules = []
    for threshold in np.unique(shares)[1:]:
        is_above = shares >= threshold
        above, below = commonest(labels[is_above]), commonest(labels[~is_above])
        accuracy = np.mean(np.where(is_above, above, below) == labels)
        rules.append((accuracy, threshold, above, below))
    _, threshold, above, below = max(rules)
    return lambda new_shares: np.where(new_shares >= threshold, above, below)


def by_overlap(data: TaskData[Example], examples: Sequence[Example], tokenizer: Tokenizer) -> np.ndarray:
    """Returns predictions for `examples` from the overlap measure that scores best on the training set."""
    labels = labels_of(data.train)
    candidates = []
    for in_training, in_examples in zip(overlaps(data.train, tokenizer), overlaps(examples, tokenizer), strict=True):
        answer = np.asarray if data.task.kind == "regression" else classifier(in_training, labels)
        training_score = score(data.task, answer(in_training), labels)[data.task.headline]
        candidates.append((training_score, answer(in_examples)))
    _, answers = max(candidates, key=itemgetter(0))
    return answers


def rows(data: TaskData[Example], tokenizer: Tokenizer) -> list[dict[str, object]]:
    """A row for each baseline that applies, on the task's first development set."""
    examples, *_ = data.evaluation.values()
    answers = {"constant": np.full(len(examples), commonest(labels_of(data.train)))}
    if examples[0].text_b is not None:
        answers["overlap"] = by_overlap(data, examples, tokenizer)
    results = []
    for baseline, predictions in answers.items():
        scores = score(data.task, predictions, labels_of(examples))
        facts = {"task": data.task.name, "subset": bool(data.facts.get("subset")), "baseline": baseline}
        results.append({**facts, "score": scores[data.task.headline], "spearman": scores.get("spearman")})
    return results


def answer_by_overlap(question: Question) -> str:
    asked = set(words_of(question.text))
    sentences = [words_of(sentence) for sentence in re.split(r"(?<=[.!?])\s+", question.context)]
    sentence = max(sentences, key=lambda words: len(asked.intersection(words)))
    stretches = [list(words) for is_asked, words in groupby(sentence, key=asked.__contains__) if not is_asked]
    longest: list[str] = max(stretches, key=len, default=[])
    return " ".join(longest)


def squad_row(data: TaskData[Question]) -> dict[str, object]:
    (questions,) = data.evaluation.values()
    scores = squad_v1(questions, {question.id: answer_by_overlap(question) for question in questions})
    return {"task": data.task.name, "subset": data.facts["subset"], "baseline": "overlap", "score": scores["f1"]}


if __name__ == "__main__":
    tokenizer_file, glue, squad, table = map(Path, sys.argv[1:])
    run_tokenizer = Tokenizer.from_file(str(tokenizer_file))
    all_rows = [row for task in GROUPS["raft"] for row in rows(load_glue(task, glue), run_tokenizer)]
    all_rows.append(squad_row(load_squad("squad", squad)))
    pd.DataFrame(all_rows).to_csv(table, index=False, float_format="%.4f")
