"""Finds copies of training data (see copies.py) among validation tokens, when the training tokens cannot be changed."""

import json
from collections.abc import Callable, Iterator
from itertools import accumulate, batched, chain, pairwise
from pathlib import Path
from typing import NamedTuple

import numpy as np
from tokenizers import Tokenizer, pre_tokenizers

from actbench.data import cache
from actbench.data.copies import MIN_KEPT_SHARE, find_copies
from actbench.data.facts import NO_COPIES, SetFacts, TextSize, TokenFacts
from actbench.data.letters import END, IGNORED_ASCII
from actbench.data.tokens.token_files import Excerpt, FileTokens, Packed
from actbench.data.tokens.tokenizer import end_of_text_id, load, vocabulary_size
from actbench.errors import BadInput, Problem
from actbench.messages import NOTICE, log
from actbench.store.run import data_sha256

SLOW_TOKENS = 200_000_000  # searching more tokens than this is slow enough to log a message
SPELT_AT_ONCE = 1 << 16  # tokens; few enough to stay in the CPU cache


class CopiedTokens(NamedTuple):
    """Like `Copies`, but `spans` are in tokens."""

    n_documents: int
    share: float
    spans: list[list[int]]


def copied_tokens(
    text: Callable[[], Packed], text_hash: str, train: Callable[[], Packed], train_hash: str, tokenizer_file: Path
) -> CopiedTokens:
    """Returns the copies in a text's tokens. Cached by the two hashes; the functions are called only on a miss."""

    def search() -> str:
        training, tokens = train(), text()
        if len(training) > SLOW_TOKENS:
            log.log(NOTICE, f"searching {len(training):,} training tokens for copies of the validation data")
        spellings = _spellings(load(tokenizer_file))
        copies = find_copies(_text(tokens, spellings), lambda: _text(training, spellings))
        # A paragraph begins with the first token that ends after its first byte.
        lengths = np.array([len(spelling) for spelling in spellings])
        edges = np.setxor1d(*copies.spans[copies.spans[:, 0] < copies.spans[:, 1]].T)  # joins adjacent spans
        places, n_bytes = np.zeros(len(edges), np.int64), 0
        for ids in _blocks(tokens):
            ends = n_bytes + lengths[ids].cumsum()
            places += ends.searchsorted(edges, "right")
            n_bytes = ends[-1]
        return json.dumps([copies.n_documents, copies.share, places.reshape(-1, 2).tolist()])

    return CopiedTokens(*json.loads(cache.memoized([train_hash, text_hash, "copies"], search)))


def without_copies(
    tokens: Packed, copies: CopiedTokens, facts: TokenFacts | SetFacts, sizes: list[TextSize], trainee: str
) -> FileTokens:
    """Returns the validation tokens without the copies. Updates their `facts` and `sizes` in place.

    `sizes` has that of all tokens, followed by that of each part of a mixture. Raises BadInput if too little of any is
    left. `trainee` begins the message, as in "RUN was".
    """
    part_bounds = accumulate((size["tokens"] for size in sizes[1:]), initial=0)
    for size, (start, stop) in zip(sizes, [(0, len(tokens)), *pairwise(part_bounds)], strict=True):
        size["tokens"] -= int(np.diff(np.clip(copies.spans, start, stop)).sum())
        kept_share = size["tokens"] / (stop - start)
        if kept_share < MIN_KEPT_SHARE:
            message = f"{trainee} trained on {1 - kept_share:.0%} of the validation data, which leaves too little"
            hint = "take the copies out of the corpus, or validate on other data, such as a valid.txt beside train.txt"
            raise BadInput(Problem(message, key="corpus", hint=hint))
        if "bytes" in size:
            size["bytes"] = round(size["bytes"] * kept_share)
    kept_spans = batched([0, *chain.from_iterable(copies.spans), len(tokens)], 2, strict=True)
    kept = FileTokens.of([Excerpt(tokens, start, stop - start) for start, stop in kept_spans])
    facts["hash"] = data_sha256({"tokens": facts["hash"], "without": copies.spans})
    record = facts.setdefault("copies", NO_COPIES.copy())
    record["documents"] += copies.n_documents
    record["validation_tokens"] += len(tokens) - len(kept)
    log.log(NOTICE, f"{trainee} trained on {len(tokens) - len(kept):,} validation tokens, so these are not scored")
    return kept


def _spellings(tokenizer: Tokenizer) -> list[bytes]:
    """Returns the bytes that each id stands for. Ids themselves cannot be compared: they depend on case and spacing."""
    is_byte_level = {"\u0120", "\u010a"} <= tokenizer.get_vocab().keys()  # its symbols for a space and a line feed
    # Byte-level BPE writes the bytes that are not printable as the characters from 256 on.
    alphabet = set(map(ord, pre_tokenizers.ByteLevel.alphabet()))
    to_latin_1 = dict(enumerate((byte for byte in range(256) if byte not in alphabet), start=256))
    special = {token.content for token in tokenizer.get_added_tokens_decoder().values() if token.special}
    spellings = [b""] * vocabulary_size(tokenizer)
    for token, number in tokenizer.get_vocab().items():
        if is_byte_level:
            spelling = token.translate(to_latin_1).encode("latin-1", "ignore")
        elif len(token) == 6 and token.startswith("<0x"):  # SentencePiece's token for a byte
            spelling = bytes.fromhex(token[3:5])
        else:
            spelling = token.replace("\u2581", " ").encode()
        spellings[number] = b"" if token in special else spelling.translate(None, IGNORED_ASCII + END)
    if (end := end_of_text_id(tokenizer)) is not None:
        spellings[end] = END
    return spellings


def _text(tokens: Packed, spellings: list[bytes]) -> Iterator[bytes]:
    import pyarrow

    table = pyarrow.array(spellings, pyarrow.binary())
    for ids in _blocks(tokens):
        yield table.take(ids).buffers()[2].to_pybytes()  # Arrow stores an array's strings end to end


def _blocks(tokens: Packed) -> Iterator[np.ndarray]:
    for start in range(0, len(tokens), SPELT_AT_ONCE):
        yield np.asarray(tokens[start : start + SPELT_AT_ONCE])
