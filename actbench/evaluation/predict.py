"""Scores a fine-tuned model on a task's examples: encodes them, predicts, decodes the answers and computes metrics.

An example's outputs are (K,): the logits of K classes, or one score. For question answering an example is a window of
T tokens, and its outputs are (T, 2): start and end logits.
"""

from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import lru_cache
from typing import Any, NamedTuple

import numpy as np
import torch

from actbench.config import FinetuneSettings, SquadSettings
from actbench.data.tasks.base import Question, Task
from actbench.data.tasks.encoding import (
    EncodedExamples,
    Windows,
    batches,
    encode,
    evaluation_order,
    in_original_order,
    windows_of,
)
from actbench.evaluation.load import TOKENIZER
from actbench.evaluation.metrics import f1_v2, is_constant_answer, score, squad_v1, squad_v2
from actbench.nn.bert import Finetuned
from actbench.store import Run

BATCH_SIZE = 64
CACHED_SETS = 8  # encoded datasets to cache: two per fine-tuning run, plus the evaluation sets that runs share

_encode, _windows_of = lru_cache(CACHED_SETS)(encode), lru_cache(CACHED_SETS)(windows_of)


class Scored(NamedTuple):
    """Scores by metric; for question answering, also the answers by question ID and SQuAD 2.0's no-answer threshold."""

    scores: dict[str, float]
    answers: Mapping[str, str] | None = None
    null_threshold: float | None = None
    is_constant: bool = False  # every example got the same answer


class Span(NamedTuple):
    """A question's best answer span ("" if there is none), and the no-answer score minus that span's score."""

    text: str
    null_margin: float


def encode_examples(
    run: Run, settings: FinetuneSettings, examples: Sequence[Any], *, cached: bool = True
) -> EncodedExamples:
    """Returns the examples as inputs of the run's model; questions are cut into windows."""
    tokenizer, length = run.file(TOKENIZER), min(settings.length, run.recipe.finetuning_length)
    if isinstance(settings, SquadSettings):
        cut = _windows_of if cached else windows_of
        return cut(tokenizer, tuple(examples), length, settings.max_query_length, settings.doc_stride)
    to_inputs = _encode if cached else encode
    return to_inputs(tokenizer, tuple(examples), length, run.recipe.model.family)


@torch.no_grad()
def predict(
    model: Finetuned,
    examples: EncodedExamples,
    autocast: AbstractContextManager[None] | None = None,
    batch_size: int = BATCH_SIZE,
) -> list[np.ndarray]:
    """Returns the model's outputs for each example, in fp32."""
    device, was_training = next(model.parameters()).device, model.training
    model.eval()
    order = evaluation_order(examples)
    outputs: list[np.ndarray] = []
    with torch.compiler.set_stance("force_eager"), autocast or nullcontext():
        for batch in batches(examples, batch_size, order):
            results = model(*(batch[key].to(device) for key in ("tokens", "segments", "attention")))
            rows, lengths = results.float().cpu().numpy(), batch["attention"].sum(1).tolist()
            for row, length in zip(rows, lengths, strict=True):
                outputs.append(row if row.ndim == 1 else row[:length])  # a window's logits, without its padding
    model.train(was_training)
    return in_original_order(outputs, order)


def are_finite(outputs: Sequence[np.ndarray]) -> bool:
    """Whether all outputs are finite. Otherwise they cannot be scored, because argmax treats NaN as the maximum."""
    return all(np.isfinite(output).all() for output in outputs)


def predicted_labels(task: Task, outputs: Sequence[np.ndarray]) -> np.ndarray:
    """Returns (N,) class indices, or scores where the task is a regression."""
    return np.stack(outputs)[:, 0] if task.kind == "regression" else np.stack(outputs).argmax(-1)


def score_outputs(
    task: Task,
    settings: FinetuneSettings,
    examples: EncodedExamples,
    outputs: Sequence[np.ndarray],
    null_threshold: float | None = None,
) -> Scored:
    """Scores a model's outputs. Without a `null_threshold`, SQuAD 2.0 uses the best one for these examples."""
    if not isinstance(examples, Windows):
        predictions = predicted_labels(task, outputs)
        is_constant = is_constant_answer(task, predictions, examples.labels)
        return Scored(score(task, predictions, examples.labels), is_constant=is_constant)
    assert isinstance(settings, SquadSettings)
    questions = examples.questions
    spans = best_spans(examples, outputs, settings.n_best_size, settings.max_answer_length)
    if task.name == "squad_v2" and null_threshold is None:
        null_threshold = choose_threshold(questions, spans)
    answers = {}
    for question, span in zip(questions, spans, strict=True):
        abstains = null_threshold is not None and span.null_margin > null_threshold
        answers[question.id] = "" if abstains else span.text
    official_scores = squad_v2 if task.name == "squad_v2" else squad_v1
    never_answers = not any(answers.values()) and any(question.answers for question in questions)
    return Scored(official_scores(questions, answers), answers, null_threshold, never_answers)


def best_spans(windows: Windows, logits: Sequence[np.ndarray], n_best: int, max_length: int) -> list[Span]:
    """Returns the model's best span for each of the Q questions.

    A span's score is its start logit plus its end logit. A candidate span has at most `max_length` tokens, and its
    start and end logits are each among the `n_best` highest in the window's context. The no-answer score is the minimum
    [CLS] score over the windows (Devlin et al. 2019).
    """
    Q = len(windows.questions)
    texts, best, null = [""] * Q, np.full(Q, -np.inf), np.full(Q, np.inf)
    for question, text, begin, window in zip(windows.owners, windows.texts, windows.begins, logits, strict=True):
        # The context begins at token `text` of the window, which is token `begin` of the whole context.
        start, end = window.astype(np.float64).T
        null[question] = min(null[question], start[0] + end[0])
        firsts, lasts = (np.argsort(-x[text:-1], kind="stable")[:n_best] for x in (start, end))
        length = lasts - firsts[:, None] + 1
        scores = start[text + firsts][:, None] + end[text + lasts]
        scores[(length < 1) | (length > max_length)] = -np.inf
        if scores.size and scores.max() > best[question]:
            row, column = np.unravel_index(scores.argmax(), scores.shape)
            characters = windows.characters[question]
            first, last = characters[begin + firsts[row], 0], characters[begin + lasts[column], 1]
            best[question], texts[question] = scores.max(), windows.questions[question].context[first:last]
    return [Span(text, float(margin)) for text, margin in zip(texts, null - best, strict=True)]


def choose_threshold(questions: Sequence[Question], spans: Sequence[Span]) -> float:
    """Returns the no-answer threshold on `null_margin` that maximises F1 on these questions.

    The candidates are the midpoints between consecutive margins, the smallest margin minus 1, and the largest plus 1.
    Ties go to the lowest threshold.
    """
    order = np.argsort([span.null_margin for span in spans], kind="stable").tolist()
    margins = np.array([spans[i].null_margin for i in order])
    gains = [f1_v2(spans[i].text, questions[i]) - f1_v2("", questions[i]) for i in order]
    margins = margins[np.isfinite(margins)]
    if not len(margins):
        return 0.0
    thresholds = np.concatenate([[margins[0] - 1], (margins[:-1] + margins[1:]) / 2, [margins[-1] + 1]])
    total = np.concatenate([[0.0], np.cumsum(gains)])  # total[k] is the F1 gained by answering the first k
    n_answered = np.searchsorted(margins, thresholds, side="right")  # at each threshold
    return float(thresholds[np.argmax(total[n_answered])])
