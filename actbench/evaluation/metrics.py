"""Task metrics: GLUE's with the standard libraries' formulas, and SQuAD's as its official scripts define them."""

import re
import string
from collections import Counter
from collections.abc import Mapping, Sequence

import numpy as np

from actbench.data.tasks.base import MEAN, Question, Task
from actbench.data.tasks.squad import is_unspaced

Scores = dict[str, float]

ROUNDING = 1e-5  # relative tolerance: 100 times the precision of fp32, since errors accumulate in a model
BF16_ROUNDING = 2**-7  # relative tolerance: the largest gap between adjacent bf16 values
ARTICLES = re.compile(r"\b(a|an|the)\b")
NO_PUNCTUATION = str.maketrans("", "", string.punctuation)


def score(task: Task, predictions: np.ndarray, labels: np.ndarray) -> Scores:
    """Returns all of the task's metrics by name, including its main metric.

    `predictions` and `labels` are (N,): class indices, or scores for a regression task. Matthews, Pearson and Spearman
    correlation are in [-1, 1]. They are 0 if the predictions or the labels are constant up to rounding, which GLUE
    leaves undefined. Accuracy, F1 (of class 1; 0 if there are no positives) and macro F1 are in [0, 1]. Macro F1 is the
    mean F1 of the classes that occur in the predictions or the labels.
    """
    scores = {metric: _metric(metric, predictions, labels) for metric in task.metrics}
    if task.headline == MEAN:
        scores[MEAN] = sum(scores.values()) / len(scores)
    return scores


def is_constant_answer(task: Task, predictions: np.ndarray, labels: np.ndarray) -> bool:
    """Returns whether all predictions (N,) are one class, or one score up to rounding, although the labels differ."""
    if task.kind == "regression":
        return _is_constant(predictions) and not _is_constant(labels)
    return len(np.unique(predictions)) == 1 and len(np.unique(labels)) > 1


def _metric(name: str, predictions: np.ndarray, labels: np.ndarray) -> float:
    if name == "accuracy":
        return float(np.mean(predictions == labels))
    if name == "f1":
        return _f1(predictions == 1, labels == 1)
    if name == "macro_f1":
        return float(np.mean([_f1(predictions == each, labels == each) for each in np.union1d(predictions, labels)]))
    if _is_constant(predictions) or _is_constant(labels):
        return 0.0  # a constant prediction says nothing about the labels
    if name in ("pearson", "spearman"):
        from scipy import stats

        correlation = stats.pearsonr if name == "pearson" else stats.spearmanr
        return float(correlation(predictions.astype(np.float64), labels.astype(np.float64))[0])
    return _matthews(predictions, labels)


def _matthews(predictions: np.ndarray, labels: np.ndarray) -> float:
    """Returns the multi-class Matthews correlation: the correlation between the one-hot vectors (Gorodkin 2004)."""
    classes = np.arange(1 + max(predictions.max(), labels.max()))
    x, y = (side[:, None] == classes for side in (predictions, labels))  # (N, classes)
    x, y = x - x.mean(0), y - y.mean(0)
    return float((x * y).sum() / np.sqrt((x * x).sum() * (y * y).sum()))


def _f1(predicted: np.ndarray, actual: np.ndarray) -> float:
    """Returns the F1 of one class, given as two masks (N,)."""
    return float(2 * (predicted & actual).sum() / max(1, predicted.sum() + actual.sum()))


def _is_constant(values: np.ndarray) -> bool:
    """Returns whether the values differ only by rounding.

    Values computed in bf16 get a larger tolerance. They are recognised by their low 16 bits, which are zero in fp32.
    """
    is_bf16 = not (values.astype(np.float32).view(np.uint32) & 0xFFFF).any()
    return bool(np.ptp(values) <= (BF16_ROUNDING if is_bf16 else ROUNDING) * np.abs(values).max())


def squad_v1(questions: Sequence[Question], answers: Mapping[str, str]) -> Scores:
    """Returns EM and F1 of evaluate-v1.1.py, in [0, 1]. Each question is scored against its best gold answer.

    Two texts that are empty after normalisation are an exact match with an F1 of 0; in 2.0 their F1 is 1.
    """
    exact, f1 = [], []
    for question in questions:
        prediction, golds = answers[question.id], [answer.text for answer in question.answers]
        exact.append(max((normalize(prediction) == normalize(gold) for gold in golds), default=False))
        f1.append(max((_overlap(prediction, gold, question.unspaced) for gold in golds), default=0.0))
    return {"exact_match": float(np.mean(exact)), "f1": float(np.mean(f1))}


def squad_v2(questions: Sequence[Question], answers: Mapping[str, str]) -> Scores:
    """Returns EM and F1 of evaluate-v2.0.py, in [0, 1], for all, answerable and unanswerable questions.

    For an unanswerable question "" is correct, and both scores are 0 or 1.
    """
    exact = np.array([normalize(answers[question.id]) in map(normalize, _golds(question)) for question in questions])
    f1 = np.array([f1_v2(answers[question.id], question) for question in questions])
    answerable = np.array([bool(question.answers) for question in questions])
    scores = {"exact_match": float(exact.mean()), "f1": float(f1.mean())}
    if answerable.any():
        scores["has_answer_exact_match"] = float(exact[answerable].mean())
        scores["has_answer_f1"] = float(f1[answerable].mean())
    if not answerable.all():
        scores["no_answer_f1"] = float(f1[~answerable].mean())
    return scores


def f1_v2(text: str, question: Question) -> float:
    """Returns the F1 of one answer as SQuAD 2.0 defines it."""
    scores = []
    for gold in _golds(question):
        if normalize(text) and normalize(gold):
            scores.append(_overlap(text, gold, question.unspaced))
        else:  # an empty answer is correct only if the gold answer is empty too
            scores.append(float(normalize(text) == normalize(gold)))
    return max(scores)


def normalize(text: str) -> str:
    return " ".join(ARTICLES.sub(" ", text.lower().translate(NO_PUNCTUATION)).split())


def _golds(question: Question) -> list[str]:
    """Returns SQuAD 2.0's gold answers that are non-empty after normalisation, or "" if there are none."""
    return [answer.text for answer in question.answers if normalize(answer.text)] or [""]


def _words(text: str, unspaced: bool) -> list[str]:
    """Returns the normalised words. With `unspaced`, each character of a script without spaces is a word."""
    if unspaced:
        text = "".join(f" {character} " if is_unspaced(character) else character for character in text)
    return normalize(text).split()


def _overlap(text: str, gold: str, unspaced: bool) -> float:
    """Returns the word-level F1 between an answer and a gold answer. Repeated words count each time."""
    words, right = _words(text, unspaced), _words(gold, unspaced)
    same = (Counter(words) & Counter(right)).total()
    return 2 * same / (len(words) + len(right)) if same else 0.0
