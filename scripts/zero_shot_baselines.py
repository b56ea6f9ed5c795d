"""Scores count-based baselines on zero-shot tasks, which the manual shows next to a GPT's scores.

    python scripts/zero_shot_baselines.py RUN EVAL docs/results/record/zero-shot-baselines.csv

RUN is the folder of a GPT's run, and EVAL holds the tasks' folders. The baselines use that GPT's tokenizer, training
corpus and context length. Nothing is fitted to the tasks' items.

`bigrams` is a bigram model of the training corpus. `bigrams and context` is the unweighted mean of three
distributions: that bigram model, the context's token frequencies, and a bigram model of the context.
`commonest in context` answers SciQ with the choice that occurs most often in the context, and breaks ties at random.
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
LIMIT = 4000  # items; the rest of LAMBADA was used to choose the GPT's recipe
DISCOUNT = 0.75  # subtracted from each bigram's count; the usual value for Kneser-Ney smoothing

Predictor = Callable[[np.ndarray], np.ndarray]  # the tokens so far -> the probability of each next token


def bigrams_of(text: np.ndarray, vocabulary_size: int) -> Predictor:
    """Returns a bigram model of the tokens in `text`, with interpolated Kneser-Ney smoothing."""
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
    """Averages the bigram model with the context's token frequencies and the context's own bigrams.

    The context's bigrams are left out if its last token has not occurred earlier in it.
    """
    predictions = [bigrams(context)]
    followers = context[1:][context[:-1] == context[-1]]
    for tokens in (context, followers):
        if len(tokens):
            predictions.append(np.bincount(tokens, minlength=len(predictions[0])) / len(tokens))
    return np.mean(predictions, axis=0)


def likelihood(predict: Predictor, scorer: Scorer, request: Request) -> Score:
    """Scores a request on the same tokens and windows that the GPT is scored on."""
    nats, is_greedy = 0.0, True
    for inputs, targets in windows_of(scorer.encode(request.context, request.continuation), scorer.length):
        tokens = np.array(inputs)
        for end, target in enumerate(targets, start=len(inputs) - len(targets) + 1):
            probabilities = predict(tokens[:end])
            nats += math.log(probabilities[target])
            is_greedy &= int(probabilities.argmax()) == target
    return nats, is_greedy


def occurrences(rng: random.Random, scorer: Scorer, request: Request) -> Score:
    """Scores a choice by how often it occurs in the context, plus noise that breaks ties.

    Without the noise, the first choice would win a tie, and SciQ's correct answer is always the last.
    """
    context = scorer.tokenizer.decode(scorer.tokens(request.context)[-scorer.length :])
    return context.lower().count(request.answer.lower()) + rng.random(), False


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
    """Returns a row for each task and baseline. A mixed corpus is counted whole, ignoring its sampling weights."""
    corpus = prepare(run.recipe.corpus, run.recipe.tokenizer, run.recipe.validation.fraction)
    if corpus.hash != run.info["data"]["hash"]:
        raise SystemExit(f"the corpus of {run.id} has changed since it was trained")
    bigrams = bigrams_of(np.asarray(corpus.train[:]), run.info["data"]["vocabulary_size"])
    predictors: dict[str, Predictor] = {"bigrams": bigrams, "bigrams and context": partial(with_context, bigrams)}
    scorer = Scorer(run, load(run), batch_size=1)  # used only to tokenise
    results = []
    for task in tasks:
        for name, predict in predictors.items():
            results.append(row(task, name, partial(likelihood, predict, scorer)))
        if task.name == "sciq":
            counted = row(task, "commonest in context", partial(occurrences, random.Random(0), scorer))
            results.append(counted | {"bits_per_byte": None})  # a count is not a likelihood
    return results


if __name__ == "__main__":
    folder, data, table = map(Path, sys.argv[1:])
    all_rows = rows(Run(folder), [load_requests(name, data, LIMIT) for name in TASKS])
    pd.DataFrame(all_rows).to_csv(table, index=False, float_format="%.4f")
