"""Scores answers that need no network on zero-shot tasks, for the manual to show beside a decoder's scores.

    python scripts/zero_shot_baselines.py RUN EVAL docs/results/record/zero-shot-baselines.csv

RUN is the folder of a decoder, and EVAL holds the tasks' folders. The baselines have that decoder's tokenizer and
training text, and see as much of each context as it does. Nothing is fitted to the items.

`bigrams` predicts a token from the one before it, by the counts of the training text. `bigrams and context` is the
plain mean of three predictions: that one, the frequencies of the context's tokens, and the context's own bigrams.
`commonest in context` answers SciQ with the choice that the context holds most often, and draws lots on a tie.
"""

import math
import random
import sys
from collections.abc import Callable
from functools import lru_cache, partial
from pathlib import Path

import numpy as np
import pandas as pd
from scipy.sparse import csr_matrix

from actbench.data.tasks.requests import Request, RequestTask, load_requests
from actbench.data.tokens.packing import prepare
from actbench.evaluation.load import load
from actbench.evaluation.zero_shot.metrics import Score, summarize
from actbench.evaluation.zero_shot.scoring import Scorer, windows_of
from actbench.store import Run

TASKS = ("sciq", "lambada", "arc_easy", "piqa")
LIMIT = 4000  # items; the rest of LAMBADA chose the recipe of the decoder
DISCOUNT = 0.75  # of each bigram's count; the usual value

Predictor = Callable[[np.ndarray], np.ndarray]  # the tokens so far -> the probability of each next token


def bigrams_of(text: np.ndarray, vocabulary_size: int) -> Predictor:
    """Interpolated Kneser-Ney: what the discount saves goes to each token by how many different ones it follows."""
    counts = csr_matrix((np.ones(len(text) - 1), (text[:-1], text[1:])), shape=(vocabulary_size, vocabulary_size))
    n_predecessors = counts.getnnz(axis=0) + 1  # so that no token is impossible
    fallback = n_predecessors / n_predecessors.sum()

    @lru_cache(maxsize=4096)
    def after(token: int) -> np.ndarray:
        followers = counts[token].toarray().ravel()
        kept = np.maximum(followers - DISCOUNT, 0) / max(followers.sum(), 1)
        return kept + (1 - kept.sum()) * fallback

    return lambda context: after(context[-1])


def with_context(bigrams: Predictor, context: np.ndarray) -> np.ndarray:
    """If the last token is new to the context, that has no bigram for it, and the mean is of two predictions."""
    predictions = [bigrams(context)]
    followers = context[1:][context[:-1] == context[-1]]
    for tokens in (context, followers):
        if len(tokens):
            predictions.append(np.bincount(tokens, minlength=len(predictions[0])) / len(tokens))
    return np.mean(predictions, axis=0)


def likelihood(predict: Predictor, scorer: Scorer, request: Request) -> Score:
    """Scores a request on the tokens and windows that the decoder gets."""
    nats, is_greedy = 0.0, True
    for inputs, targets in windows_of(scorer.encode(request.context, request.continuation), scorer.length):
        tokens = np.array(inputs)
        for end, target in enumerate(targets, start=len(inputs) - len(targets) + 1):
            probabilities = predict(tokens[:end])
            nats += math.log(probabilities[target])
            is_greedy &= int(probabilities.argmax()) == target
    return nats, is_greedy


def occurrences(lots: random.Random, scorer: Scorer, request: Request) -> Score:
    """Without the lots, a tie would go to the first choice, and SciQ's right answer is always the last."""
    context = scorer.tokenizer.decode(scorer.tokens(request.context)[-scorer.length :])
    return context.lower().count(request.answer.lower()) + lots.random(), False


def row(task: RequestTask, baseline: str, score: Callable[[Request], Score]) -> dict[str, object]:
    summary = summarize(task, [list(map(score, item.requests)) for item in task.items])
    return {
        "task": task.name,
        "items": len(task.items),
        "subset": task.facts["subset"],
        "baseline": baseline,
        "metric": task.headline,
        "score": summary["scores"][task.headline],
        "standard_error": summary["standard_errors"][task.headline],
        "bits_per_byte": summary["bits_per_byte"],
    }


def rows(run: Run, tasks: list[RequestTask]) -> list[dict[str, object]]:
    """A row for each task and baseline. The parts of a mixture count by their sizes, not by their weights."""
    corpus = prepare(run.recipe.corpus, run.recipe.tokenizer, run.recipe.validation.fraction)
    if corpus.hash != run.info["data"]["hash"]:
        raise SystemExit(f"the corpus of {run.id} has changed since it was trained")
    bigrams = bigrams_of(np.asarray(corpus.train[:]), run.info["data"]["vocabulary_size"])
    predictors: dict[str, Predictor] = {"bigrams": bigrams, "bigrams and context": partial(with_context, bigrams)}
    scorer = Scorer(run, load(run), batch_size=1)  # only to encode
    results = []
    for task in tasks:
        for name, predict in predictors.items():
            results.append(row(task, name, partial(likelihood, predict, scorer)))
        if task.name == "sciq":
            counted = row(task, "commonest in context", partial(occurrences, random.Random(0), scorer))
            results.append(counted | {"bits_per_byte": None})  # a count is no likelihood
    return results


if __name__ == "__main__":
    folder, data, table = map(Path, sys.argv[1:])
    all_rows = rows(Run(folder), [load_requests(name, data, LIMIT) for name in TASKS])
    pd.DataFrame(all_rows).to_csv(table, index=False, float_format="%.4f")
