"""Finds held-out data in training data, by its content. Corpora, tasks and tables all use this check.

Only hashes of the held-out data are kept in memory, and the training data streams past them. Texts are compared without
their white space and case, so a copy is found however its lines are wrapped.

- `HeldOutRows` finds whole copies: of a task's examples, or of a corpus' documents.
- `HeldOutPassages` finds copies inside longer texts or token files, like the n-gram checks for test-set contamination.
"""

import hashlib
import string
from array import array
from collections.abc import Iterable, Iterator, Sequence
from typing import Self

import numpy as np

NGRAM = 32  # bytes of text (about seven words) or tokens; a power of two
PASSAGE = 32  # consecutive n-grams of a document that are judged together
BOILERPLATE = 10  # an n-gram that is in the training data more often, as a licence or a footer is, is no sign of a copy
TOLERATED_SHARE = 0.005  # of the held-out data. Unrelated documents share this much in quotations and stock phrases

_HASHED_AT_ONCE = 1 << 15  # bytes or tokens, whose hashes fit into the processor's cache
_MULTIPLIER = 0x9E3779B97F4A7C15
_WHITE_SPACE = string.whitespace.encode()
_IS_WHITE_SPACE = np.isin(np.arange(256), list(_WHITE_SPACE))


def normalise(text: str) -> bytes:
    """Returns the text in UTF-8, without ASCII white space and with ASCII letters in lower case."""
    return text.encode().lower().translate(None, _WHITE_SPACE)


class HeldOutRows:
    """The held-out rows of a table. A row is the texts that the model reads, without the label.

    >>> held_out = HeldOutRows([("A premise.", "A hypothesis.")])
    >>> ("a  premise.", "a hypothesis.") in held_out
    True
    """

    def __init__(self, rows: Iterable[Sequence[str]]):
        self._hashes = {_row_hash(row) for row in rows}

    def __contains__(self, row: Sequence[str]) -> bool:
        return _row_hash(row) in self._hashes


def _row_hash(row: Sequence[str]) -> bytes:
    # Unlike `normalise`, this keeps words apart: in a short text, "1 23" and "12 3" differ.
    fields = [" ".join(field.casefold().split()) for field in row]
    return hashlib.blake2b("\n".join(fields).encode(), digest_size=16).digest()


class HeldOutPassages:
    """The passages of held-out documents, and which of them the training data has.

    Documents and training data are given as blocks: all of them texts, or all 1-D arrays of token ids. Each document is
    cut into n-grams that do not overlap, and those are looked for at every position of the training data. A passage
    counts as copied if at least half of its n-grams are found.
    """

    def __init__(self, documents: Iterable[Iterable[str | np.ndarray]]):
        hashes, passage_sizes = _index(documents)
        order = hashes.argsort()
        self._hashes = hashes[order]
        self._passage_sizes = passage_sizes  # in n-grams
        self._passage_of = np.repeat(np.arange(len(passage_sizes), dtype=np.uint32), passage_sizes)[order]
        self._is_copied = np.zeros(len(hashes), bool)
        # A table of the hashes' first bits rules out most positions, several times as fast as a binary search does.
        n_bits = max(20, (8 * len(hashes)).bit_length())
        self._shift = np.uint64(64 - n_bits)
        self._may_be_known = np.zeros(1 << n_bits, bool)
        self._may_be_known[self._hashes >> self._shift] = True

    def search(self, training_data: Iterable[str | np.ndarray]) -> Self:
        """Reads the training data once, and marks the passages that it has in the place of an earlier search's."""
        counts = np.zeros(len(self._hashes), np.int64)
        for chunk in _overlapping_chunks(training_data):
            _, ngrams = self._matches(chunk)
            np.add.at(counts, ngrams, 1)
        counts = counts[np.searchsorted(self._hashes, self._hashes)]  # the first of equal n-grams has their count

        is_evidence = (counts > 0) & (counts <= BOILERPLATE)
        n_found = np.bincount(self._passage_of[is_evidence], minlength=len(self._passage_sizes))
        is_copied_passage = (2 * n_found >= self._passage_sizes) & (n_found > 1)
        self._is_copied = is_copied_passage[self._passage_of]
        return self

    @property
    def copied_share(self) -> float:
        """The share of the held-out data that is in copied passages; 0 if it is no more than TOLERATED_SHARE."""
        share = self._is_copied.sum() / max(1, len(self._is_copied))
        return float(share) if share > TOLERATED_SHARE else 0.0

    def _matches(self, chunk: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Returns the positions at which a held-out n-gram begins, and the index of each in the sorted hashes."""
        hashes = _ngram_hashes(chunk)
        positions = np.flatnonzero(self._may_be_known.take((hashes >> self._shift).view(np.int64)))
        candidates = hashes[positions]
        ngrams = np.searchsorted(self._hashes, candidates).clip(max=len(self._hashes) - 1)
        is_match = self._hashes[ngrams] == candidates
        return positions[is_match], ngrams[is_match]


def _units(block: str | np.ndarray) -> np.ndarray:
    """Returns what n-grams are made of: a text's normalised bytes, or the token ids."""
    return np.frombuffer(normalise(block), np.uint8) if isinstance(block, str) else block


def _index(documents: Iterable[Iterable[str | np.ndarray]]) -> tuple[np.ndarray, np.ndarray]:
    """Returns the hashes of the documents' n-grams in order, and the number of n-grams in each passage."""
    weights = _MULTIPLIER ** np.arange(NGRAM, 0, -1, dtype=np.uint64)
    hashes = array("Q")
    passage_sizes = array("q")
    for blocks in documents:
        first = len(hashes)
        for units in map(_units, blocks):
            ngrams = units[: len(units) - len(units) % NGRAM].reshape(-1, NGRAM)
            hashes.frombytes((ngrams.astype(np.uint64) @ weights).tobytes())
        n_ngrams = len(hashes) - first
        # The last passage takes the rest. As a passage of its own, the last line of a long text could count as a copy.
        n_full = max(0, n_ngrams // PASSAGE - 1)
        passage_sizes.extend([PASSAGE] * n_full + [n_ngrams - PASSAGE * n_full])
    return np.frombuffer(hashes, np.uint64), np.frombuffer(passage_sizes, np.int64)


def _ngram_hashes(units: np.ndarray) -> np.ndarray:
    """Returns the hash of the n-gram at each position: the polynomial of `_index`, computed by doubling the length."""
    hashes = units.astype(np.uint64) * np.uint64(_MULTIPLIER)
    length = 1
    while length < NGRAM:
        hashes = hashes[:-length] * np.uint64(pow(_MULTIPLIER, length, 2**64)) + hashes[length:]
        length *= 2
    return hashes


def _overlapping_chunks(blocks: Iterable[str | np.ndarray]) -> Iterator[np.ndarray]:
    """Joins short blocks and divides long ones. Every n-gram of the joined blocks is in exactly one chunk."""
    pending: list[np.ndarray] = []
    n_pending = 0
    for units in map(_units, blocks):
        for start in range(0, len(units), _HASHED_AT_ONCE):
            pending.append(units[start : start + _HASHED_AT_ONCE])
            n_pending += len(pending[-1])
            if n_pending >= _HASHED_AT_ONCE:
                chunk = np.concatenate(pending)
                yield chunk
                pending = [chunk[1 - NGRAM :]]
                n_pending = NGRAM - 1
    if n_pending >= NGRAM:
        yield np.concatenate(pending)
