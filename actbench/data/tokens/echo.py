"""The echo: a BERT's sequence becomes a pair of texts, of which the second repeats pieces of the first.

A masked token of such a piece can be read off the other text, so the model learns to compare two texts. Plain text
teaches that to large models only. The echo is actbench's: neither BERT nor RAFT has it.

Shapes: B batch, T tokens of a sequence, without its [CLS] and its last [SEP].
"""

from collections.abc import Sequence

import numpy as np

from actbench.data.keys import keyed_generators

SHORTEST_PIECE, LONGEST_PIECE = 3, 8  # tokens


def with_echo(
    tokens: np.ndarray, keys: Sequence[tuple[object, ...]], probability: float, sep_id: int
) -> tuple[np.ndarray, np.ndarray]:
    """Makes each row of the tokens (B, T) a pair with that probability. Returns them and their segments (B, T).

    [SEP] takes the place of a token in a row's middle third. Pieces of the text before it overwrite some of the rest.
    A row's random numbers depend on its key alone.
    """
    T = tokens.shape[1]
    pairs = tokens.copy()
    segments = np.zeros_like(tokens)
    for row, random in enumerate(keyed_generators(("echo", *key) for key in keys)):
        if random.random() >= probability:
            continue
        cut = random.integers(T // 3, 2 * T // 3, endpoint=True)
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
