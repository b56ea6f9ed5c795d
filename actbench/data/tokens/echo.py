"""The echo: a sequence becomes a pair of texts, of which the second repeats pieces of the first.

A token of such a piece can be read off the other text, so a BERT learns to compare two texts, and a decoder to copy.
Plain text teaches that to large models only. The echo is actbench's: neither RAFT nor PolyCom has it.

Shapes: B batch, T tokens of a sequence, without a BERT's [CLS] and last [SEP].
"""

from collections.abc import Sequence

import numpy as np

from actbench.data.keys import keyed_generators

SHORTEST_PIECE, LONGEST_PIECE = 3, 8  # tokens


def with_echo(
    tokens: np.ndarray, keys: Sequence[tuple[object, ...]], probability: float, sep_id: int | None = None
) -> tuple[np.ndarray, np.ndarray]:
    """Makes each row of the tokens (B, T) a pair with that probability. Returns them and their segments (B, T).

    A row is cut at a token in its middle third, which becomes [SEP] if there is a `sep_id`. Pieces of the text before
    the cut overwrite some of the rest. A row's random numbers depend on its key alone.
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
        _repeat_pieces(pairs[row, :cut], pairs[row, cut + 1 :], random)
    return pairs, segments


def _repeat_pieces(first: np.ndarray, second: np.ndarray, random: np.random.Generator) -> None:
    """Cuts the second text into pieces, and overwrites some of them with pieces of the first."""
    # The share differs from pair to pair, so it pays to judge how alike two texts are. Its mean is 2/3.
    share = np.sqrt(random.random())
    start = 0
    while start < len(second):
        length = int(random.integers(SHORTEST_PIECE, LONGEST_PIECE, endpoint=True))
        length = min(length, len(first), len(second) - start)
        if random.random() < share:
            source = random.integers(len(first) - length, endpoint=True)
            second[start : start + length] = first[source : source + length]
        start += length
