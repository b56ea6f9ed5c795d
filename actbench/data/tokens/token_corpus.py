"""A corpus that is tokenised already. Its files stay where they are: the cache keeps only the tokenizer."""

import math
from collections.abc import Sequence
from itertools import pairwise

import numpy as np
from tokenizers import Tokenizer, models

from actbench.config.corpus import TOLERATED_SHARE, FilesCorpus
from actbench.data import cache
from actbench.data.corpus.listing import expand
from actbench.data.corpus.source import Source
from actbench.data.tokens.contamination import share_in_training
from actbench.data.tokens.token_files import (
    READ_AT_ONCE,
    FileTokens,
    Packed,
    TokenFile,
    check_ids,
    is_token_file,
    open_token_file,
)
from actbench.data.tokens.tokenizer import set_special_tokens, special_tokens, vocabulary_size
from actbench.errors import BadInput, Problem
from actbench.messages import muted

DECODED_AT_ONCE = 1 << 16  # ids
ENOUGH_TO_JUDGE = 2000  # ids. A shorter text may well have none of the rarer half of a vocabulary


def has_token_files(corpus: FilesCorpus) -> bool:
    """Returns whether a corpus names files of token ids. Raises BadInput for a pattern without a file."""
    with muted():
        return any(map(is_token_file, expand(corpus.files)))


def no_tokenizer(source: Source) -> BadInput:
    """Returns the error for token files without a `tokenizer.file`."""
    first = source.token_files[0]
    hint = "set tokenizer.file: hf:gpt2 for GPT-2's, or a tokenizer.json, SentencePiece .model or nanoGPT's meta.pkl"
    if (meta := first.with_name("meta.pkl")).is_file():
        hint = f"--set tokenizer.file={meta}"
    return BadInput(Problem("holds token ids, so the tokenizer that made them is needed", str(first), hint=hint))


def checked_files(source: Source, tokenizer: Tokenizer, hint: str) -> list[TokenFile]:
    """Opens a source's token files. Raises BadInput for a wrong length, and with `hint` for an id without a token."""
    size = vocabulary_size(tokenizer)
    files = [open_token_file(path, size) for path in source.token_files]  # all lengths first, which takes no time
    for file in files:
        check_ids(file, size, hint)
    largest = max(file.largest_id() for file in files)
    if 2 * largest < size and sum(file.length for file in files) >= ENOUGH_TO_JUDGE:
        message = f"the largest id is {largest:,}, and the tokenizer has {size:,} tokens: another one made these ids"
        raise BadInput(Problem(message, source.name, hint=hint))
    return files


def split_tokens(source: Source, files: Sequence[TokenFile], fraction: float) -> tuple[FileTokens, FileTokens]:
    """Returns the ids to train on and to validate on.

    Holds out the files named for validation; without any, the last `fraction` of the ids, as nanoGPT does.
    """
    if source.held_out:
        held_out = [files[number] for number in source.held_out]
        others = [file for number, file in enumerate(files) if number not in source.held_out]
        return FileTokens.of(others), FileTokens.of(held_out)
    tokens = FileTokens.of(files)
    n_train = len(tokens) - math.ceil(fraction * len(tokens))
    return tokens[:n_train], tokens[n_train:]


def check_held_out(source: Source, train: FileTokens, validation: FileTokens, tokenizer: Tokenizer, key: str) -> None:
    """Raises BadInput if the training ids have the held-out text: files that are read in place cannot be cleaned.

    `key` stands for both splits in the cache.
    """

    def share_in(tokens: FileTokens) -> float:
        return share_in_training(validation, tokens, tokenizer, ignore_boilerplate=not source.held_out)

    share = float(cache.memoized([key, "held-out share"], lambda: str(share_in(train))))
    if share <= TOLERATED_SHARE:
        return
    shares = {}
    for file, (start, stop) in zip(train.files, pairwise(train.bounds), strict=True):
        shares[file.path] = share_in(train[start:stop])
    worst = max(shares, key=shares.__getitem__)
    message = f"{share:.0%} of the held-out tokens are in the training tokens too, above all in this file"
    raise BadInput(Problem(message, str(worst), "corpus.files", "leave it out, or write it again without them"))


def find_separator(tokenizer: Tokenizer, tokens: FileTokens) -> bool:
    """Returns whether the first ids have a token between documents, and makes it the tokenizer's end of text.

    Files of Llama 3's or SentencePiece's ids put the start token before each document, and never have the end token.
    """
    special = special_tokens(tokenizer)
    first_ids = np.asarray(tokens[:READ_AT_ONCE])
    if special.end is not None and tokenizer.token_to_id(special.end) in first_ids:
        return True
    is_bert = isinstance(tokenizer.model, models.WordPiece)  # whose start token is [CLS]
    if is_bert or special.start is None or tokenizer.token_to_id(special.start) not in first_ids:
        return False
    set_special_tokens(tokenizer, special._replace(end=special.start, other_ends=special.ends))
    return True


def text_bytes(tokenizer: Tokenizer, tokens: Packed) -> int:
    """Returns the size in UTF-8 of the text that the ids stand for, without special tokens."""
    n_bytes = 0
    for start in range(0, len(tokens), DECODED_AT_ONCE):
        ids = np.asarray(tokens[start : start + DECODED_AT_ONCE])
        n_bytes += len(tokenizer.decode(ids.tolist()).encode())
    return max(1, n_bytes)  # a loss is divided by it
