"""The rules that split a corpus into training documents and held-out documents.

Every document has a rank, and documents with a rank below a threshold are held out. The rank is a hash of the
document's text, so it does not depend on the other documents. File names like train.txt and valid.txt override the
hash: see split_names.py.
"""

import hashlib
import math
from collections.abc import Iterable, Iterator
from functools import partial

import numpy as np

# The held-out fraction may be larger or smaller than requested by up to this factor. The training fraction may be
# smaller than requested by up to the same factor.
TOLERANCE = 2

text_hash = partial(hashlib.blake2b, digest_size=6, key=b"actbench split")


def rank(digest: hashlib.blake2b, held_out: bool | None = None) -> float:
    """Returns the rank for a `text_hash`, which is uniform in [0, 1).

    If the corpus has validation files, `held_out` overrides the hash: True shifts the rank below 0, and False above 1.
    """
    uniform = int.from_bytes(digest.digest(), "big") / 2**48
    if held_out is None:
        return uniform
    return uniform - 1 if held_out else uniform + 1


def split_hash(text: str) -> float:
    """Returns the rank of a document in a corpus without validation files."""
    return rank(text_hash(text.encode()))


def is_near(share: float, fraction: float) -> bool:
    """Returns whether the actual held-out `share` is close enough to the requested `fraction`."""
    smallest_training_share = (1 - fraction) / TOLERANCE
    largest_share = min(fraction * TOLERANCE, 1 - smallest_training_share)
    return fraction / TOLERANCE <= share <= largest_share


def default_threshold(ranks: np.ndarray, fraction: float) -> float:
    """Returns `fraction` as the threshold, raised if necessary so that at least one document is held out."""
    if (ranks < fraction).any():
        return fraction
    return _just_above(ranks.min())


def nearest_threshold(ranks: np.ndarray, sizes: np.ndarray, fraction: float) -> float:
    """Returns the threshold that comes closest to holding out `fraction` of the bytes. Needs two distinct ranks."""
    distinct_ranks, positions = np.unique(ranks, return_inverse=True)
    size_by_rank = np.bincount(positions, sizes)
    shares = np.cumsum(size_by_rank)[:-1] / sizes.sum()  # without the last, which would hold out everything
    errors = np.abs(np.log(shares / fraction))  # on a log scale, half and twice the fraction are equally far off
    return _just_above(distinct_ranks[errors.argmin()])


def _just_above(rank: float) -> float:
    return math.nextafter(rank, math.inf)


def cut_size(n_bytes: int, fraction: float) -> int:
    """Returns the size of the chunks into which long documents are cut, so that about eight chunks are held out."""
    return int(np.clip(n_bytes * fraction / 8, 1 << 8, 1 << 20))


def cut_document(blocks: Iterable[str], size: int) -> Iterator[str]:
    """Cuts a document into chunks of `size` to twice `size` characters. The last chunk may be shorter."""
    text = ""
    for block in blocks:
        text += block
        start = 0
        while len(text) - start > 2 * size:
            end = _best_cut(text, start + size, start + 2 * size)
            yield text[start:end]
            start = end
        text = text[start:]
    yield text


def _best_cut(text: str, first: int, last: int) -> int:
    """Returns the position after the first paragraph break in a range; failing that, after a newline or a space."""
    for separator in ("\n\n", "\n", " "):
        position = text.find(separator, first, last)
        if position >= 0:
            return position + len(separator)
    return last
