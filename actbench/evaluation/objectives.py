"""The two kinds of fine-tuning tasks: their inputs, the model's head, and the scores of its outputs."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import torch

from actbench.config.finetuning import FinetuneSettings, SquadSettings
from actbench.config.schema import BertSection
from actbench.data.encoding import (
    EncodedExamples,
    Windows,
    batches,
    encode,
    evaluation_order,
    in_original_order,
    windows_of,
)
from actbench.data.tasks import Question, Task
from actbench.errors import RunFailed
from actbench.evaluation.metrics import f1_v2, score, squad_v1, squad_v2
from actbench.nn.bert import Bert, BertClassifier, BertSpans, Finetuned
from actbench.nn.heads import Classifier, Spans
from actbench.nn.init import initialize_head

EVALUATED = 64  # examples at a time


@dataclass(frozen=True)
class Verdict:
    """A model's scores by name; for question answering, also its predictions and SQuAD 2.0's no-answer threshold."""

    scores: dict[str, float]
    predictions: Mapping[str, str] | None = None
    null_threshold: float | None = None


@dataclass(frozen=True)
class Labelling:
    """Classification or regression on texts or text pairs. An example's outputs are (K,)."""

    task: Task

    def encode(self, tokenizer_file: Path, examples: Sequence[Any], length: int) -> EncodedExamples:
        """Returns the examples as inputs of at most `length` tokens."""
        return encode(tokenizer_file, examples, length)

    def model(self, encoder: Bert, config: BertSection, seed: int) -> Finetuned:
        """Returns the encoder with a new head."""
        classifier = Classifier(config.d_model, self.task.n_classes, config.dropout)
        initialize_head(classifier, config, seed)
        return BertClassifier(encoder, classifier)

    def judge(self, examples: EncodedExamples, outputs: Sequence[np.ndarray], chosen: Verdict | None = None) -> Verdict:
        """Scores the model's outputs for the examples. Raises RunFailed for outputs that are not finite.

        `chosen` is the verdict on the selection set, whose threshold is used; None: these examples are that set.
        """
        return Verdict(score(self.task, self.answers(outputs), examples.labels))

    def answers(self, outputs: Sequence[np.ndarray]) -> np.ndarray:
        """Returns class indices, or scores (N,). Raises RunFailed for outputs that are not finite."""
        stacked = np.stack(outputs)
        if not np.isfinite(stacked).all():  # argmax would take NaN for the largest
            raise RunFailed(f"{self.task.name}: an output is not a number")
        return stacked[:, 0] if self.task.kind == "regression" else stacked.argmax(-1)


@dataclass(frozen=True)
class Answering:
    """Extractive question answering. A window's outputs are (T, 2): start and end logits.

    It has the methods of Labelling.
    """

    may_be_none: bool  # SQuAD 2.0: a text need not have the answer
    max_query_length: int
    doc_stride: int
    n_best_size: int
    max_answer_length: int

    def encode(self, tokenizer_file: Path, examples: Sequence[Any], length: int) -> Windows:
        return windows_of(tokenizer_file, examples, length, self.max_query_length, self.doc_stride)

    def model(self, encoder: Bert, config: BertSection, seed: int) -> Finetuned:
        spans = Spans(config.d_model)
        initialize_head(spans, config, seed)
        return BertSpans(encoder, spans)

    def judge(self, examples: EncodedExamples, outputs: Sequence[np.ndarray], chosen: Verdict | None = None) -> Verdict:
        assert isinstance(examples, Windows)
        questions = examples.questions
        spans = best_spans(examples, outputs, self.n_best_size, self.max_answer_length)
        threshold = None
        if self.may_be_none:
            threshold = chosen.null_threshold if chosen else choose_threshold(questions, spans)
        answers = {
            question.id: "" if threshold is not None and span.null_margin > threshold else span.text
            for question, span in zip(questions, spans, strict=True)
        }
        return Verdict((squad_v2 if self.may_be_none else squad_v1)(questions, answers), answers, threshold)


Objective = Labelling | Answering  # a kind of task; equal objectives encode examples identically


def objective_of(task: Task, settings: FinetuneSettings) -> Objective:
    """Returns the task's kind; for spans `settings` are SQuAD's."""
    if task.kind != "spans":
        return Labelling(task)
    assert isinstance(settings, SquadSettings)
    names = ("max_query_length", "doc_stride", "n_best_size", "max_answer_length")
    return Answering(task.name == "squad_v2", *(getattr(settings, name) for name in names))


class Span(NamedTuple):
    """A question's best answer span ("" if there is none), and the no-answer score minus that span's score."""

    text: str
    null_margin: float


def best_spans(windows: Windows, logits: Sequence[np.ndarray], n_best: int, max_length: int) -> list[Span]:
    """Returns the model's best span for each of the Q questions.

    `logits` has (T, 2) per window. A span's score is its start logit plus its end logit. It has at most `max_length`
    tokens, and both ends are among the top `n_best` of the window's context. The no-answer score is the minimum [CLS]
    score over the windows (Devlin et al. 2019). Raises RunFailed for non-finite logits.
    """
    if not all(np.isfinite(window).all() for window in logits):
        raise RunFailed("a logit is not a number, so the model cannot be scored")
    Q = len(windows.questions)
    texts, best, null = [""] * Q, np.full(Q, -np.inf), np.full(Q, np.inf)
    for question, text, begin, window in zip(windows.owners, windows.texts, windows.begins, logits, strict=True):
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
    """Returns the null margin above which to give no answer, so that F1 on these questions is highest.

    It lies halfway between two questions' margins, or 1 beyond the outermost. Ties go to the lowest threshold.
    """
    order = np.argsort([span.null_margin for span in spans], kind="stable")
    margins = np.array([spans[i].null_margin for i in order])
    gains = [f1_v2(spans[i].text, questions[i]) - f1_v2("", questions[i]) for i in order]
    margins = margins[np.isfinite(margins)]
    if not len(margins):
        return 0.0
    thresholds = np.concatenate([[margins[0] - 1], (margins[:-1] + margins[1:]) / 2, [margins[-1] + 1]])
    total = np.concatenate([[0.0], np.cumsum(gains)])  # of answering the first k
    return float(thresholds[np.argmax(total[np.searchsorted(margins, thresholds, side="right")])])


@torch.no_grad()
def predict(
    model: Finetuned,
    examples: EncodedExamples,
    autocast: AbstractContextManager[None] | None = None,
    batch_size: int = EVALUATED,
) -> list[np.ndarray]:
    """Returns a fine-tuned model's outputs in fp32: (K,) per example, or (T, K) for a token-level head."""
    device, was_training = next(model.parameters()).device, model.training
    model.eval()
    order = evaluation_order(examples)
    outputs: list[np.ndarray] = []
    with torch.compiler.set_stance("force_eager"), autocast or nullcontext():
        for batch in batches(examples, batch_size, order):
            results = model(*(batch[key].to(device) for key in ("tokens", "segments", "attention")))
            rows, lengths = results.float().cpu().numpy(), batch["attention"].sum(1).tolist()
            outputs += [row if row.ndim == 1 else row[:length] for row, length in zip(rows, lengths, strict=True)]
    model.train(was_training)
    return in_original_order(outputs, order)
