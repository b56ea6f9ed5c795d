"""The echo augmentation: turns a sequence into a text pair, in which the second text repeats spans of the first.

A token in such a span can be predicted from the other text, so a BERT learns to compare two texts, and a GPT learns to
copy. Without the augmentation, only large models learn this. It is specific to actbench: neither RAFT nor PolyCom uses
it.

Shapes: B batch, T tokens per sequence, without a BERT's [CLS] and final [SEP].
"""

from collections.abc import Sequence

import numpy as np

from actbench.data.keys import keyed_generators

SHORTEST_PIECE, LONGEST_PIECE = 3, 8  # the length of a copied span, in tokens


def with_echo(
    tokens: np.ndarray, keys: Sequence[tuple[object, ...]], probability: float, sep_id: int | None = None
) -> tuple[np.ndarray, np.ndarray]:
    """Turns each row of `tokens` (B, T) into a pair with the given probability. Returns tokens and segment ids (B, T).

    A row is split at a token in its middle third, which becomes [SEP] if `sep_id` is given. Spans from before the split
    then overwrite part of the rest. A row's random numbers depend only on its key.
    """
    T = tokens.shape[1]
    pairs = tokens.copy()
    segments = np.zeros_like(tokens)
    for row, random in enumerate(keyed_generators(("echo", *key) for key in keys)):
        if random.random() >= probability:
            continue
        cut = random.integers(T // 3, 2 * T // 3, endpoint=True)
        if sep_id is not None:
            pairs[row, cut] = sep_id
        segments[row, cut + 1 :] = 1
        _copy_spans(pairs[row, :cut], pairs[row, cut + 1 :], random)
    return pairs, segments


def _copy_spans(first: np.ndarray, second: np.ndarray, random: np.random.Generator) -> None:
    """Divides `second` into spans, and overwrites some of them in place with random spans of `first`."""
    # The copied fraction (mean 2/3) varies between pairs, which rewards the model for estimating the texts' similarity.
    share = np.sqrt(random.random())
    start = 0
    while start < len(second):
        length = int(random.integers(SHORTEST_PIECE, LONGEST_PIECE, endpoint=True))
        length = min(length, len(first), len(second) - start)
        if random.random() < share:
            source = random.integers(len(first) - length, endpoint=True)
            second[start : start + length] = first[source : source + length]
        start += length
