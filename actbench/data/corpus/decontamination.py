"""Removes copies of held-out documents (see copies.py) from a corpus' training text. Held-out documents are unchanged.

A corpus is given as a list of parts: one for each corpus of a mixture, and otherwise just one.
"""

from collections.abc import Iterator
from dataclasses import replace

import numpy as np

from actbench.data.copies import MIN_KEPT_SHARE, find_copies
from actbench.data.corpus.shards import ShardedCorpus
from actbench.data.corpus.source import Document
from actbench.data.facts import CopyFacts
from actbench.data.letters import END, FIRST_LETTER, codes, letters_of
from actbench.errors import BadInput, Problem
from actbench.messages import NOTICE, log

REACH = 1 << 14  # letters on either side of a match that are compared at a time


def decontaminated(parts: list[ShardedCorpus]) -> tuple[list[ShardedCorpus], CopyFacts] | None:
    """Returns the parts without copies in their training text, and what was removed. None if there is no copy.

    The returned parts are read, but not tokenised. Raises BadInput if too little training data is left.
    """
    copies = find_copies(_text(parts, held_out=True), lambda: _text(parts, held_out=False))
    if not len(copies.matches):
        return None
    held_out = np.concatenate([letters_of(block)[0] for block in _text(parts, held_out=True)])
    finding = f"{copies.share:.1%} of the held-out data is in the training data too"
    cleaned = []
    for number, part in enumerate(parts):
        n_before = sum(len(letters_of(block)[0]) for block in _text(parts[:number], held_out=False))
        cleaned.append(_without(part, n_before, copies.matches, held_out))
        if cleaned[-1].training_bytes < MIN_KEPT_SHARE * part.training_bytes:
            hint = "remove the copies, or put different data into a file valid.txt beside train.txt"
            raise BadInput(Problem(f"{finding}, which has little else", part.source.name, part.key, hint))
    name = " + ".join(part.source.name for part in parts)
    n_removed = sum(part.training_bytes for part in parts) - sum(part.training_bytes for part in cleaned)
    log.log(NOTICE, f"{name}: {finding}; {n_removed:,} bytes are left out of training")
    return cleaned, CopyFacts(documents=copies.n_documents, training_bytes=n_removed, validation_tokens=0)


def _text(parts: list[ShardedCorpus], *, held_out: bool) -> Iterator[bytes]:
    for part in parts:
        for blocks in part.texts_of_split(held_out=held_out):
            yield from map(str.encode, blocks)
            yield END


def _without(part: ShardedCorpus, n_before: int, matches: np.ndarray, held_out: np.ndarray) -> ShardedCorpus:
    """Returns the part without the matches. `n_before` training letters precede it. No document changes its split."""
    starts, furthest_stops = matches[:, 0].copy(), np.maximum.accumulate(matches[:, 1])

    def documents(position: int | None) -> Iterator[Document]:
        offset = n_before

        def cleaned(block: str) -> str:
            nonlocal offset
            text = block.encode()
            first, offset = offset, offset + int(np.count_nonzero(codes(text) >= FIRST_LETTER))
            inside = matches[furthest_stops.searchsorted(first, "right") : starts.searchsorted(offset)]
            return _cut_out(text, inside - (first, first, 0, 0, 0), held_out).decode() if len(inside) else block

        for number, (is_held_out, blocks) in enumerate(zip(part.held_out.tolist(), part.texts(), strict=False), 1):
            kept = blocks if is_held_out else map(cleaned, blocks)
            if number > (position or 0):
                yield Document(kept, number, is_held_out)
            for _ in kept:  # the letters of blocks that were not read count too
                pass

    source = replace(part.source, documents=documents)
    folder = part.folder / "decontaminated"
    result = replace(part, source=source, folder=folder, max_tokens=None, cut_size=0, threshold=0.0)
    result.read()
    return result


def _cut_out(text: bytes, matches: np.ndarray, held_out: np.ndarray) -> bytes:
    """Returns the text without the matches, each extended on both sides for as long as it equals the held-out text."""
    text_codes = codes(text)
    places = np.flatnonzero(text_codes >= FIRST_LETTER)
    letters = text_codes[places]
    is_copied = np.zeros(len(letters), bool)
    for start, stop, origin, earliest, latest in matches.tolist():
        if is_copied[max(0, start) : stop].all():
            continue
        shift = origin - start
        low, high = max(0, start - REACH, earliest - shift), min(len(letters), stop + REACH, latest - shift)
        differences = low + np.flatnonzero(letters[low:high] != held_out[low + shift : high + shift])
        first = differences[differences < start].max(initial=low - 1) + 1
        is_copied[first : differences[differences >= start].min(initial=high)] = True

    # A word takes its opening punctuation with it, and all that follows it up to the next word.
    bounds = np.r_[0, places[1:], len(text)]
    is_kept = np.ones(len(text), bool)
    for first, stop in np.flatnonzero(np.diff(is_copied, prepend=False, append=False)).reshape(-1, 2).tolist():
        space = max(text.rfind(blank, bounds[max(0, first - 1)], bounds[first]) for blank in (b" ", b"\n"))
        is_kept[space + 1 if space >= 0 else bounds[first] : bounds[stop]] = False
    return np.frombuffer(text, np.uint8)[is_kept].tobytes()
