"""Turns the log-likelihoods of a task's continuations into its metrics, each with its standard error over items.

The accuracies are those of lm-evaluation-harness 0.4. Bits per byte is OLMo's `bpb`, as implemented in PolyCom's code.
"""

import math
from collections.abc import Callable, Sequence
from itertools import chain
from statistics import fmean, stdev

from actbench.data.tasks.requests import Item, RequestTask
from actbench.evaluation.perplexity import perplexity_of
from actbench.store.schema import Summary

Score = tuple[float, bool]  # a continuation's log-likelihood, and whether greedy decoding gives it
# For each metric, the length by which a continuation's log-likelihood is normalised.
LENGTHS: dict[str, Callable[[str], int]] = {
    "acc": lambda _: 1,
    "acc_norm": len,
    "acc_bytes": lambda text: len(text.encode()),
}


def summarize(task: RequestTask, scores: Sequence[Sequence[Score]]) -> Summary:
    """Returns `scores` by metric as fractions, and their `standard_errors` (None for a single item), as JSON data.

    acc counts an item if its likeliest continuation is correct or, in a last-word task, if greedy decoding produces the
    word. acc_norm divides log-likelihoods by the continuation's length in characters, and acc_bytes by its length in
    UTF-8 bytes. Minimal-pair tasks report the mean accuracy over paradigms, and list each paradigm's accuracy under
    `paradigms`. Last-word tasks also report whole-word `perplexity`, or None on overflow. `bits_per_byte` is not a
    fraction, so it is a separate key outside `scores`.
    """
    lengths = LENGTHS if task.kind == "choice" else {"acc": LENGTHS["acc"]}
    accuracies: dict[str, float] = {}
    summary: Summary = {"scores": accuracies, "standard_errors": {}}
    for metric, length in lengths.items():
        groups = _correct_by_group(task, scores, length)
        errors = {name: standard_error(values) for name, values in groups.items()}
        accuracies[metric] = fmean(fmean(values) for values in groups.values())
        summary["standard_errors"][metric] = _error_of_mean(list(errors.values()))
        if task.kind == "pairs":
            summary["paradigms"] = {
                name: {"acc": fmean(values), "standard_error": errors[name], "items": len(values)}
                for name, values in groups.items()
            }
    if task.kind == "last word":
        log_likelihoods = [nats for nats, _ in chain.from_iterable(scores)]
        summary["perplexity"] = perplexity_of(-fmean(log_likelihoods))
    return summary | bits_per_byte(task, scores)


def bits_per_byte(task: RequestTask, scores: Sequence[Sequence[Score]]) -> Summary:
    """Returns the mean over items of -log2 p(right answer) / its UTF-8 bytes. Empty if any right answer is empty."""
    values = []
    for item, item_scores in zip(task.items, scores, strict=True):
        nats, _ = item_scores[item.gold]
        n_bytes = len(item.requests[item.gold].answer.encode())
        if n_bytes == 0:
            return {}
        values.append(-nats / math.log(2) / n_bytes)
    return {"bits_per_byte": fmean(values), "bits_per_byte_error": standard_error(values)}


def gives_one_answer(task: RequestTask, scores: Sequence[Sequence[Score]]) -> bool:
    """Whether the model picks the same answer, such as "yes", for every item, although the right answer varies."""
    length = LENGTHS[task.headline]
    chosen, right = set(), set()
    for item, item_scores in zip(task.items, scores, strict=True):
        chosen.add(item.requests[_likeliest(item, item_scores, length)].continuation)
        right.add(item.requests[item.gold].continuation)
    return len(chosen) == 1 and len(right) > 1


def _correct_by_group(
    task: RequestTask, scores: Sequence[Sequence[Score]], length: Callable[[str], int]
) -> dict[str, list[float]]:
    """Returns 1 or 0 per item (correct or not), grouped by BLiMP paradigm. Other tasks have a single group."""
    groups: dict[str, list[float]] = {}
    for item, item_scores in zip(task.items, scores, strict=True):
        if task.kind == "last word":
            _, is_correct = item_scores[0]  # whether greedy decoding gives the word
        else:
            is_correct = _likeliest(item, item_scores, length) == item.gold
        groups.setdefault(item.group, []).append(float(is_correct))
    return groups


def _error_of_mean(errors: Sequence[float | None]) -> float | None:
    """Returns the standard error of a mean of independent values with these errors; None if one is unknown."""
    known = [error for error in errors if error is not None]
    if len(known) < len(errors):
        return None
    return math.hypot(*known) / len(known)


def _likeliest(item: Item, scores: Sequence[Score], length: Callable[[str], int]) -> int:
    """Returns the index of the likeliest continuation, the first on ties."""
    values = []
    for request, (nats, _) in zip(item.requests, scores, strict=True):
        size = length(request.answer)
        values.append(nats / size if size else -math.inf)
    return values.index(max(values))


def standard_error(values: Sequence[float]) -> float | None:
    return stdev(values) / math.sqrt(len(values)) if len(values) > 1 else None
