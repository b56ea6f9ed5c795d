"""Trains a tokenizer on a corpus' training documents. The held-out documents are never used."""

import math
from collections.abc import Iterator
from itertools import chain, islice
from pathlib import Path

from tokenizers import Tokenizer

from actbench.config.schema import TokenizerSection
from actbench.data import cache
from actbench.data.corpus import shards
from actbench.data.corpus.shards import ShardedCorpus
from actbench.data.tokens import tokenizer as tokenizing
from actbench.data.tokens.document_encoder import cut_between_words
from actbench.data.tokens.information_loss import removed_marks
from actbench.store.atomic import write_text


def train_and_tokenise(settings: TokenizerSection, parts: list[ShardedCorpus], file: Path) -> tuple[Tokenizer, str]:
    """Trains a tokenizer, and tokenises the parts. Returns the tokenizer and a description of its training data.

    `parts` holds the corpora of a mixture, or a single corpus. A part can be truncated to `max_tokens` only after the
    tokenizer is trained. If truncation moves its held-out fraction too far from the requested one, the part is split
    again. A second tokenizer is then trained, because the first has seen data that the new split holds out.
    """
    tokenizer, learnt_from = _train(settings, parts, file)
    is_split_again = False
    for part in parts:
        part.read(tokenizer)
        if part.max_tokens and (part.index["rank"] < part.fraction).any():
            part.threshold = min(part.threshold, part.fraction)  # the threshold used to count the tokens
        if part.max_tokens and not part.is_split_well:
            part.hold_out(tokenizer)
            is_split_again = True
    if is_split_again:
        for part in parts:
            part.read()
        tokenizer, learnt_from = _train(settings, parts, file.with_name(f"second-{file.name}"))
        for part in parts:
            part.read(tokenizer)
    return tokenizer, learnt_from


def _train(settings: TokenizerSection, parts: list[ShardedCorpus], file: Path) -> tuple[Tokenizer, str]:
    """Trains a tokenizer and saves it to `file`. Reuses the file if an interrupted command has already written it."""

    def texts() -> Iterator[str]:
        for part in parts:
            documents = part.texts_of_split(held_out=False)
            blocks = chain.from_iterable(map(cut_between_words, documents))
            yield from islice(blocks, 0, None, _stride(part))

    if not cache.checksum_matches(file):
        trained = tokenizing.train(settings, texts)
        if removed_marks(trained, texts()):  # diacritics are frequent in this language, so they distinguish words
            trained = tokenizing.train(settings, texts, keep_marks=True)
        write_text(file, trained.to_str())
        cache.write_checksum(file)
    tokenizer = Tokenizer.from_str(file.read_text(encoding="utf-8"))
    return tokenizer, "; ".join(_amount_in_words(part) for part in parts)


def _stride(part: ShardedCorpus) -> int:
    """Returns the stride over training blocks that reduces the part to its weighted share of TOKENIZER_BYTES."""
    if part.max_tokens:  # no more than its share has been read
        return 1
    share = part.weight * shards.TOKENIZER_BYTES
    return max(1, math.ceil(part.training_bytes / share))


def _amount_in_words(part: ShardedCorpus) -> str:
    if part.max_tokens:
        return f"the first {part.training_bytes:,} bytes of training text"
    stride = _stride(part)
    return "all training text" if stride == 1 else f"one piece in {stride}"
