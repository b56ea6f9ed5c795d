"""Detects held-out data in training data by content. Corpora, tasks and tables all use this contamination check.

Only hashes of the held-out data are kept in memory, and the training data is streamed. The comparison ignores white
space and case, so a copy is found even if its lines are wrapped differently.

- `HeldOutRows` finds copies of a task's examples.
- `HeldOutText` finds copies of a corpus' documents, even inside longer documents, by matching n-grams and sentences.
"""

import hashlib
import re
import string
from array import array
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain

import numpy as np

NGRAM = 128  # bytes without white space (about 28 words), too long to match by chance. Must be a power of two
BOILERPLATE = 10  # an n-gram that occurs more often than this is boilerplate, such as a licence or a footer
MAX_BOILERPLATE = 0.5  # if boilerplate exceeds this fraction of the held-out data, it counts as copied text
MIN_SENTENCE = 24  # bytes without white space. Shorter sentences match by chance
# Even unrelated documents share many sentences, such as lines of code. Shared sentences indicate a shuffled copy only
# if they make up more than this fraction of the held-out data.
TOLERATED_SENTENCES = 0.3

_WORD = 8  # bytes that are hashed as one number
_HASHED_AT_ONCE = 1 << 15  # bytes; few enough for their hashes to fit in the CPU cache
_MULTIPLIER = 0x9E3779B97F4A7C15
_WEIGHTS = np.uint64(_MULTIPLIER) ** np.arange(NGRAM // _WORD, 0, -1, dtype=np.uint64)
_WHITE_SPACE = string.whitespace.encode()
_SENTENCE = re.compile(r"[^.!?\n]+[.!?\n]*|[.!?\n]+")  # a newline also ends a sentence
_SENTENCE_ENDS = bytes.maketrans(b".!?", b"\n\n\n")

Documents = Iterable[Iterable[str]]  # each document is streamed in blocks, so a long one need not fit in memory


class HeldOutRows:
    """The held-out rows of a table. A row consists of the model's input texts, without the label.

    >>> held_out = HeldOutRows([("A premise.", "A hypothesis.")])
    >>> ("a  premise.", "a hypothesis.") in held_out
    True
    """

    def __init__(self, rows: Iterable[Sequence[str]]):
        self._hashes = {row_hash(row) for row in rows}

    def __contains__(self, row: Sequence[str]) -> bool:
        return row_hash(row) in self._hashes


def row_hash(row: Sequence[str]) -> bytes:
    """Returns a 16-byte hash of the row that ignores case and spacing."""
    # Unlike `_normalised`, this keeps word boundaries, because in a short text "1 23" and "12 3" differ.
    fields = [" ".join(field.casefold().split()) for field in row]
    return hashlib.blake2b("\n".join(fields).encode(), digest_size=16).digest()


class HeldOutText:
    """An index of held-out documents that records which of their parts occur in training data.

    Each document is cut into n-grams, which are searched for at every position of the training data. A document that is
    shorter than an n-gram matches if it equals a whole training document. Short documents are also concatenated into
    n-grams, so several of them match if they occur in the same order in the training data.

    Shuffling a document's lines breaks its n-grams, so sentences are matched too.
    """

    def __init__(self, documents: Documents):
        hashes = array("Q")
        spans = array("q")  # the start and stop index in `hashes` of each long document
        self._short_bytes: Counter[int] = Counter()  # by the hash of a short document
        self._sentence_bytes: Counter[int] = Counter()  # by the hash of a sentence
        self._n_bytes = 0
        joined = b""  # short documents that do not fill an n-gram yet
        for blocks in documents:
            first = len(hashes)
            rest = end = b""
            for block in blocks:
                for sentence in _sentences(block):
                    if len(sentence) >= MIN_SENTENCE:
                        self._sentence_bytes[hash(sentence)] += len(sentence)
                text = _normalised(block)
                self._n_bytes += len(text)
                rest = _append_hashes(hashes, rest + text)
                end = (end + text[-NGRAM:])[-NGRAM:]
            if len(end) < NGRAM:
                self._short_bytes[hash(end)] += len(end)
                joined = _append_hashes(hashes, joined + end)
                continue
            if rest:  # the last n-gram overlaps the one before it, so that every byte is in one
                _append_hashes(hashes, end)
            spans.extend((first, len(hashes)))

        self._spans = np.frombuffer(spans, np.int64).reshape(-1, 2)
        self._hashes, self._in_order = np.unique(np.frombuffer(hashes, np.uint64), return_inverse=True)
        self._is_found = np.zeros(len(self._hashes), bool)
        self._found_short: set[int] = set()
        self._found_sentences: set[int] = set()
        # A lookup table of the hashes' leading bits rules out most positions, several times faster than binary search.
        n_bits = max(20, (16 * len(self._hashes)).bit_length())
        self._shift = np.uint64(64 - n_bits)
        self._prefilter = np.zeros(1 << n_bits, bool)
        self._prefilter[self._hashes >> self._shift] = True

    def search(self, training: Documents, *, ignore_boilerplate: bool = False) -> float:
        """Reads the training documents once, and returns the fraction of the held-out data that occurs in them.

        `ignore_boilerplate` disregards frequent n-grams. Use it for a random split of one corpus, where unseen
        documents would contain the same boilerplate.
        """
        counts = np.zeros(len(self._hashes), np.int64)
        self._found_short, self._found_sentences = set(), set()
        for chunk in _overlapping_chunks(self._match_short_texts(training)):
            _, ngrams = self._matches(chunk)
            np.add.at(counts, ngrams, 1)
        self._is_found = counts > 0
        if ignore_boilerplate and self._share_of(counts > BOILERPLATE) <= MAX_BOILERPLATE:
            self._is_found &= counts <= BOILERPLATE
        short_share = sum(self._short_bytes[key] for key in self._found_short) / max(1, self._n_bytes)
        sentence_share = sum(self._sentence_bytes[key] for key in self._found_sentences) / max(1, self._n_bytes)
        share = max(self._share_of(self._is_found), short_share)
        if sentence_share - share <= TOLERATED_SENTENCES:  # sentences in copied passages are counted already
            self._found_sentences = set()
            return share
        return sentence_share

    def _share_of(self, is_chosen: np.ndarray) -> float:
        """Returns the fraction of the held-out data covered by the distinct n-grams that `is_chosen` selects."""
        return float(is_chosen[self._in_order].sum() / max(1, len(self._in_order)))

    @property
    def n_copied_documents(self) -> int:
        """The number of documents that the last search found in full. Documents shorter than an n-gram are excluded."""
        n_missing_before = np.append(0, np.cumsum(~self._is_found[self._in_order]))
        first, last = n_missing_before[self._spans].T
        return int((first == last).sum())

    def removed_from(self, read: Callable[[], Documents]) -> Iterator[Iterator[str]]:
        """Yields the training documents without the held-out passages that the last search found.

        `read` is called twice. A copied passage may continue in the next document, so the pass that finds the copies
        has to run ahead of the pass that removes them.
        """
        coverage = self._coverage(map(_normalised, chain.from_iterable(read())))
        flags = bytearray()

        def cleaned(block: str) -> str:
            text = _normalised(block)
            while len(flags) < len(text):
                flags.extend(next(coverage))
            is_copied = flags[: len(text)]
            del flags[: len(text)]
            if hash(text) in self._found_short:
                return ""
            if self._found_sentences:
                is_copied = bytearray(np.frombuffer(is_copied, bool) | self._is_in_found_sentence(block))
            return _without(block, np.frombuffer(is_copied, bool)) if True in is_copied else block

        for blocks in read():
            cleaned_blocks = map(cleaned, blocks)
            yield cleaned_blocks
            for _ in cleaned_blocks:  # consume the flags of blocks that the caller skipped
                pass

    def _is_in_found_sentence(self, block: str) -> np.ndarray:
        """Returns, for each byte of the normalised block, whether it is in a sentence that the last search found."""
        sentences = _SENTENCE.findall(block)
        is_found = [hash(_sentences(sentence)[0]) in self._found_sentences for sentence in sentences]
        return np.repeat(np.array(is_found, bool), [len(_normalised(sentence)) for sentence in sentences])

    def _coverage(self, texts: Iterable[bytes]) -> Iterator[bytes]:
        """Yields a flag for each byte of the joined texts: whether it is in an n-gram that the last search found."""
        is_carried = np.zeros(NGRAM - 1, bool)  # flags of the bytes that overlap the previous chunk
        for chunk in _overlapping_chunks(texts):
            positions, ngrams = self._matches(chunk)
            starts = positions[self._is_found[ngrams]]
            # The running sum of these steps is the number of n-grams that cover a byte.
            steps = np.zeros(len(chunk) + 1, np.int64)
            steps[starts] += 1
            steps[starts + NGRAM] -= 1
            is_covered = steps.cumsum()[:-1] > 0
            is_covered[: NGRAM - 1] |= is_carried
            is_carried = is_covered[1 - NGRAM :]
            yield is_covered[: 1 - NGRAM].tobytes()
        yield is_carried.tobytes()

    def _match_short_texts(self, documents: Documents) -> Iterator[bytes]:
        """Yields the normalised blocks, and records which held-out sentences and short documents occur in them."""
        for blocks in documents:
            beginning = b""
            for block in blocks:
                self._found_sentences |= self._sentence_bytes.keys() & map(hash, _sentences(block))
                text = _normalised(block)
                beginning = (beginning + text[:NGRAM])[:NGRAM]
                yield text
            if hash(beginning) in self._short_bytes:
                self._found_short.add(hash(beginning))

    def _matches(self, text: bytes) -> tuple[np.ndarray, np.ndarray]:
        """Returns the positions at which a held-out n-gram begins, and the index of each in the sorted hashes."""
        hashes = _hashes_at_every_position(text)
        positions = np.flatnonzero(self._prefilter.take((hashes >> self._shift).view(np.int64)))
        candidates = hashes[positions]
        ngrams = np.searchsorted(self._hashes, candidates) % max(1, len(self._hashes))
        is_match = self._hashes[ngrams] == candidates
        return positions[is_match], ngrams[is_match]


def _normalised(text: str) -> bytes:
    """Returns the text in UTF-8, without ASCII white space and with ASCII letters in lower case."""
    return text.encode().lower().translate(None, _WHITE_SPACE)


def _sentences(text: str) -> list[bytes]:
    """Returns the text's sentences and lines, normalised and without final punctuation or newlines."""
    return text.encode().lower().translate(_SENTENCE_ENDS, _WHITE_SPACE.replace(b"\n", b"")).split(b"\n")


def _without(block: str, is_copied: np.ndarray) -> str:
    """Returns the block without the flagged bytes and the white space between them.

    `is_copied` has one flag per byte of the normalised block.
    """
    data = np.frombuffer(block.encode(), np.uint8)
    place_in_data = np.flatnonzero(~np.isin(data, list(_WHITE_SPACE)))
    edges = np.flatnonzero(np.diff(is_copied, prepend=False, append=False))
    is_kept = np.ones(len(data), bool)
    for first, after_last in edges.reshape(-1, 2):
        is_kept[place_in_data[first] : place_in_data[after_last - 1] + 1] = False
    return data[is_kept].tobytes().decode(errors="ignore")  # an n-gram may end inside a character


def _append_hashes(hashes: array[int], text: bytes) -> bytes:
    """Appends the polynomial hash of each non-overlapping n-gram of the text, and returns the leftover bytes."""
    n_whole = len(text) - len(text) % NGRAM
    if n_whole:
        words = np.frombuffer(text[:n_whole], "<u8").reshape(-1, NGRAM // _WORD)
        hashes.frombytes((_mixed(words) @ _WEIGHTS).tobytes())
    return text[n_whole:]


def _hashes_at_every_position(text: bytes) -> np.ndarray:
    """Returns the hash of the n-gram that begins at each byte. Each round doubles the length that is hashed."""
    words = np.ndarray(len(text) - _WORD + 1, "<u8", text, strides=(1,)).copy()
    hashes = _mixed(words) * np.uint64(_MULTIPLIER)
    length = _WORD
    while length < NGRAM:
        hashes = hashes[:-length] * np.uint64(pow(_MULTIPLIER, length // _WORD, 2**64)) + hashes[length:]
        length *= 2
    return hashes


def _mixed(words: np.ndarray) -> np.ndarray:
    """Mixes each word's high bits into its low bits.

    Multiplication only carries bits upwards, so without this a word's last byte would affect only 8 bits of a hash.
    """
    return words ^ (words >> np.uint64(29))


def _overlapping_chunks(texts: Iterable[bytes]) -> Iterator[bytes]:
    """Concatenates the texts and yields them in chunks, which overlap so that every n-gram is in exactly one chunk."""
    pending = bytearray()
    for text in texts:
        pending += text
        while len(pending) >= _HASHED_AT_ONCE:
            yield bytes(pending[:_HASHED_AT_ONCE])
            del pending[: _HASHED_AT_ONCE - NGRAM + 1]
    if len(pending) >= NGRAM:
        yield bytes(pending)
