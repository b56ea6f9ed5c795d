"""Finds the held-out documents that are copies of training data. Every kind of corpus and split uses this rule.

A held-out document is a copy if most of its own text is in the training data. Case, white space and punctuation are
ignored (see letters.py), and so are passages that many documents share. A paragraph of a longer document is a copy by
the same test, unless such paragraphs are few enough to be quotations.

Texts are compared by the hashes of three kinds of passages. Windows find a copy wherever it begins and however it is
wrapped, sentences find a shuffled copy, and whole documents find a short or an often repeated one. The held-out
passages are indexed in memory, and the training data is streamed past that index. Offsets and lengths are in letters.
"""

import math
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import numpy as np

from actbench.config.corpus import MAX_OVERLAP_FRACTION
from actbench.data.letters import END, FIRST_LETTER, codes, letters_of

MANY = 10  # a passage that is trained on more often, such as a licence or a prompt template, is no document's own text
MIN_KEPT_SHARE = 0.1  # of a split, once the copies are left out. With less, the two splits are essentially the same
PARAGRAPH = 500  # a document is divided evenly into paragraphs of at least this length
WINDOW = 64  # about 14 words, too long to match by chance
SPACING = 16  # one window in so many is compared. Its hash decides, so a text and its copy choose the same ones
MIN_WINDOWS = 6  # fewer may match by chance, where a template is followed by the same first words
MIN_SENTENCE, MIN_DOCUMENT = 24, 8  # shorter ones match by chance
BATCH = 1 << 17  # bytes; few enough for their hashes to stay in the CPU cache
THREADS = 2  # besides the one that reads the text

WINDOWS, SENTENCES, DOCUMENTS = range(3)  # the kinds of passages
_PASSAGE = np.dtype([("hash", "u8"), ("start", "i8"), ("length", "i4"), ("kind", "u1")])
_MULTIPLIER = 0x9E3779B97F4A7C15
_POWERS = np.uint64(_MULTIPLIER) ** np.arange(1, BATCH + 1, dtype=np.uint64)
_INVERSE_POWERS = np.uint64(pow(_MULTIPLIER, -1, 2**64)) ** np.arange(BATCH, dtype=np.uint64)
_LOW_INVERSE_POWERS = _INVERSE_POWERS.astype(np.uint16)


class Copies(NamedTuple):
    """The copies in the held-out text, and where the training text has them.

    share: the fraction of the held-out letters that they make up.
    spans: (paragraphs, 2), the start and stop of each of their paragraphs, in bytes of the held-out text.
    matches: (matches, 5), sorted. The start and stop of one of their own passages in the training text; its start in
        the held-out text; and the start and stop of the held-out text around it that may have been copied with it.
    """

    n_documents: int
    share: float
    spans: np.ndarray
    matches: np.ndarray


def find_copies(held_out: Iterable[bytes], read_training: Callable[[], Iterable[bytes]]) -> Copies:
    """Returns the copies among the held-out documents. Texts are blocks of UTF-8, with END after each document."""
    index = _Index(held_out)
    copies, has_nothing_new = index.search(read_training(), MANY)
    if has_nothing_new and copies.share < 0.5:  # what seemed to be boilerplate is a whole corpus, repeated many times
        copies, _ = index.search(read_training(), math.inf)
    return copies


class _Hashes:
    """A sorted array of hashes, in which others are looked up."""

    def __init__(self, hashes: np.ndarray):
        self.sorted = hashes
        self.sorted.sort()
        # A hash's leading bits choose a byte of this table, and its last bits a bit. That rules out nearly all other
        # hashes, many times faster than binary search.
        n_bits = (4 * len(hashes) + 1).bit_length()
        self._shift = np.uint64(64 - n_bits)
        self._table = np.zeros(1 << n_bits, np.uint8)
        for start in range(0, len(hashes), BATCH):
            np.bitwise_or.at(self._table, *self._places(hashes[start : start + BATCH]))

    def _places(self, hashes: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        return (hashes >> self._shift).view(np.int64), 1 << (hashes.astype(np.uint8) & 7)

    def look_up(self, hashes: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Returns the indices of the given hashes that are among these, and the first index of each in `sorted`."""
        places, bits = self._places(hashes)
        candidates = np.flatnonzero(self._table.take(places) & bits != 0)
        numbers = self.sorted[:-1].searchsorted(hashes[candidates])
        is_equal = self.sorted[numbers] == hashes[candidates]
        return candidates[is_equal], numbers[is_equal]


class _Index:
    """The passages and paragraphs of the held-out text."""

    def __init__(self, text: Iterable[bytes]):
        self.passages, paragraphs, n_windows = [], [], []  # by batch
        n_before = np.zeros(3, np.int64)  # letters, bytes and documents
        for batch in _batches(text):
            letters, sentences, documents = letters_of(batch)
            hashes, starts, lengths, kinds = _passages(letters, sentences, documents)
            is_inside = starts + lengths <= documents[documents.searchsorted(starts, "right")]
            passages = np.rec.fromarrays([hashes, starts + n_before[0], lengths, kinds], _PASSAGE)
            self.passages.append(np.compress(is_inside, passages))
            firsts = _paragraphs(batch, documents)
            paragraphs.append(firsts + n_before)
            n_windows.append(np.diff(starts[is_inside & (kinds == WINDOWS)].searchsorted([*firsts[:, 0], BATCH])))
            n_before += (len(letters), len(batch), len(documents) - 2)
        self.letter_bounds, self.byte_bounds, _ = np.vstack([*paragraphs, n_before]).T.copy()
        self.document_of = np.concatenate([firsts[:, 2] for firsts in paragraphs])
        self.n_windows = np.concatenate(n_windows)  # by paragraph
        self.hashes = _Hashes(np.concatenate([passages["hash"] for passages in self.passages]))

    def search(self, training: Iterable[bytes], many: float) -> tuple[Copies, bool]:
        """Reads the training text once. Returns the copies, and whether it holds every window of the held-out text."""
        counts = np.zeros(len(self.hashes.sorted), np.uint32)
        hits = []
        n_letters = 0
        with ThreadPoolExecutor(THREADS) as pool:  # NumPy releases the GIL
            batches = pool.map(self._look_up, _batches(training), buffersize=4 * THREADS)
            for length, numbers, (hashes, starts, lengths, kinds) in batches:
                np.add.at(counts, numbers, np.uint32(1))
                chosen = _is_own(counts[numbers], lengths, kinds, many)  # this bounds the memory
                hits.append((n_letters + starts[chosen], hashes[chosen].view(np.int64)))
                n_letters += length

        # From here on, only the held-out passages that were found matter.
        seen = _Hashes(self.hashes.sorted[counts > 0])
        found = np.concatenate([passages[seen.look_up(passages["hash"])[0]] for passages in self.passages])
        counts = counts[counts > 0][seen.sorted.searchsorted(found["hash"])]
        is_own = _is_own(counts, found["length"], found["kind"], many)
        paragraph_of = self.letter_bounds.searchsorted(found["start"], "right") - 1
        is_copy = self._copied_paragraphs(found, paragraph_of, is_own)
        copied = np.flatnonzero(is_copy)
        is_in_copy = is_own & is_copy[paragraph_of]
        copies = Copies(
            n_documents=len(np.unique(self.document_of[copied])),
            share=float(np.diff(self.letter_bounds)[copied].sum() / max(1, self.letter_bounds[-1])),
            spans=self.byte_bounds[np.column_stack([copied, copied + 1])],
            matches=self._matches(np.hstack(hits), found[is_in_copy], self.document_of[paragraph_of[is_in_copy]]),
        )
        n_windows = self.n_windows.sum()
        windows_cover_most = 2 * SPACING * n_windows > self.letter_bounds[-1]  # short rows have hardly any
        return copies, windows_cover_most and np.count_nonzero(found["kind"] == WINDOWS) == n_windows

    def _look_up(self, batch: bytes) -> tuple[int, np.ndarray, list[np.ndarray]]:
        """Returns the batch's length, and for its held-out passages, their places in `hashes` and their `_passages`."""
        letters, sentences, documents = letters_of(batch)
        passages = _passages(letters, sentences, documents)
        chosen, numbers = self.hashes.look_up(passages[0])
        return len(letters), numbers, [column[chosen] for column in passages]

    def _copied_paragraphs(self, found: np.ndarray, paragraph_of: np.ndarray, is_own: np.ndarray) -> np.ndarray:
        """Applies the rule, and returns whether each paragraph is a copy. The arguments have an entry per passage."""
        lengths = np.diff(self.letter_bounds)

        def total(is_chosen: np.ndarray, kind: int) -> np.ndarray:
            chosen = is_chosen & (found["kind"] == kind)
            return np.bincount(paragraph_of[chosen], found["length"][chosen], len(lengths))

        own = WINDOW * self.n_windows - total(~is_own, WINDOWS)
        windows, sentences = total(is_own, WINDOWS), total(is_own, SENTENCES)
        by_paragraph = [lengths, own, windows, sentences]
        by_document = [np.bincount(self.document_of, totals) for totals in by_paragraph]
        is_identical = np.bincount(self.document_of, total(is_own, DOCUMENTS)) > 0
        is_new = (own > 0) & (windows + sentences == 0)  # such a paragraph can be scored, even if it is in a copy
        is_copy = (_is_mostly_copied(*by_document) | is_identical)[self.document_of] & ~is_new
        is_quoted = _is_mostly_copied(*by_paragraph) & ~is_copy
        return is_copy | is_quoted if lengths[is_quoted].sum() > MAX_OVERLAP_FRACTION * lengths.sum() else is_copy

    def _matches(self, hits: np.ndarray, passages: np.ndarray, documents: np.ndarray) -> np.ndarray:
        """Returns `Copies.matches` for passages of these documents. `hits` (2, hits) has starts and hashes."""
        starts, hashes = hits[:, hits[0].argsort()]
        by_hash = passages["hash"].argsort()
        chosen, numbers = _Hashes(passages["hash"][by_hash]).look_up(hashes.view(np.uint64))
        starts, passages, documents = starts[chosen], passages[by_hash[numbers]], documents[by_hash[numbers]]
        origins, lengths, is_window = passages["start"], passages["length"], passages["kind"] == WINDOWS
        firsts = np.where(is_window, self.letter_bounds[self.document_of.searchsorted(documents)], origins)
        stops = np.where(is_window, self.letter_bounds[self.document_of.searchsorted(documents + 1)], origins + lengths)
        n_near = starts.searchsorted(starts + PARAGRAPH) - starts.searchsorted(starts - PARAGRAPH)
        return np.column_stack([starts, starts + lengths, origins, firsts, stops])[~is_window | (n_near >= MIN_WINDOWS)]


def _is_own(counts: np.ndarray, lengths: np.ndarray, kinds: np.ndarray, many: float) -> np.ndarray:
    """Whether passages are a document's own text. A whole document always is, unless it is a mere phrase."""
    return (counts <= many) | ((kinds == DOCUMENTS) & (lengths >= WINDOW))


def _is_mostly_copied(lengths: np.ndarray, own: np.ndarray, windows: np.ndarray, sentences: np.ndarray) -> np.ndarray:
    """Judges texts by the letters in all of each, in its own windows, and in its copied windows and sentences.

    Unrelated texts share sentences far more often than windows, so these must make up most of the whole text.
    """
    return (windows > own / 2) & (windows >= MIN_WINDOWS * WINDOW) | (sentences > lengths / 2)


def _batches(blocks: Iterable[bytes]) -> Iterator[bytes]:
    """Joins the blocks, and cuts them into at least one batch: after a document if possible, or else after a line."""
    pending = bytearray()
    for block in blocks:
        pending += block
        while len(pending) > BATCH:
            stop = pending.rfind(END, 0, BATCH) + 1 or pending.rfind(b"\n", 0, BATCH) + 1 or BATCH
            while 0x80 <= pending[stop] < 0xC0 and stop > BATCH - 3:  # not inside a character
                stop -= 1
            yield bytes(pending[:stop])
            del pending[:stop]
    yield bytes(pending)


def _paragraphs(batch: bytes, document_bounds: np.ndarray) -> np.ndarray:
    """Returns (paragraphs, 3): the first letter, the first byte and the document of each paragraph of a batch."""
    lengths = np.diff(document_bounds)
    counts = np.maximum(1, lengths // PARAGRAPH)
    documents = np.repeat(np.arange(len(counts)), counts)
    numbers = np.arange(len(documents)) - (counts.cumsum() - counts)[documents]  # within the document
    first_letters = document_bounds[documents] + numbers * lengths[documents] // counts[documents]
    first_bytes = np.r_[0, 1 + np.flatnonzero(np.frombuffer(batch, np.uint8) == ord(END))][documents]
    first_bytes[numbers > 0] = np.flatnonzero(codes(batch) >= FIRST_LETTER)[first_letters[numbers > 0]]
    return np.column_stack([first_letters, first_bytes, documents])


def _passages(letters: np.ndarray, sentence_bounds: np.ndarray, document_bounds: np.ndarray) -> list[np.ndarray]:
    """Returns the polynomial hashes (modulo 2**64), starts, lengths and kinds of a batch's passages."""
    # The difference of two running sums is a passage's hash, once the power at its start is divided out.
    sums = np.concatenate([[0], letters], dtype=np.uint64, casting="unsafe")
    sums[1:] *= _POWERS[: len(letters)]
    np.cumsum(sums, out=sums)
    low_sums = sums.astype(np.uint16)  # the hashes' low bits suffice to choose windows, and are faster to compute
    low_hashes = low_sums[WINDOW:] - low_sums[:-WINDOW]
    low_hashes *= _LOW_INVERSE_POWERS[: len(low_hashes)]
    windows = np.flatnonzero(low_hashes < 2**16 // SPACING)

    spans = [(windows, windows + WINDOW)]
    for bounds, shortest in ((sentence_bounds, MIN_SENTENCE), (document_bounds, MIN_DOCUMENT)):
        long_enough = np.flatnonzero(np.diff(bounds) >= shortest)
        spans.append((bounds[long_enough], bounds[long_enough + 1]))
    starts, stops = np.hstack(spans)
    kinds = np.repeat(np.array([WINDOWS, SENTENCES, DOCUMENTS], np.uint8), [len(first) for first, _ in spans])
    hashes = (sums.take(stops) - sums.take(starts)) * _INVERSE_POWERS.take(starts) + kinds
    return [hashes, starts, stops - starts, kinds]
