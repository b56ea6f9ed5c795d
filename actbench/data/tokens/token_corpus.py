"""Opens a pre-tokenised corpus. Its files are read in place, and only the tokenizer is cached."""

import math
from collections.abc import Sequence

import numpy as np
from tokenizers import Tokenizer, models

from actbench.config.corpus import FilesCorpus
from actbench.data.corpus.listing import expand
from actbench.data.corpus.source import Source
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
MIN_IDS_FOR_CHECK = 2000  # a smaller corpus may have no id in the upper half of the vocabulary by chance


def has_token_files(corpus: FilesCorpus) -> bool:
    """Returns whether a corpus names files of token ids. Raises BadInput for a pattern without a file."""
    with muted():
        return any(map(is_token_file, expand(corpus.files)))


def no_tokenizer(source: Source) -> BadInput:
    first = source.token_files[0]
    hint = "set tokenizer.file: hf:gpt2 for GPT-2's, or a tokenizer.json, SentencePiece .model or nanoGPT's meta.pkl"
    if (meta := first.with_name("meta.pkl")).is_file():
        hint = f"--set tokenizer.file={meta}"
    return BadInput(Problem("holds token ids, so the tokenizer that made them is needed", str(first), hint=hint))


def checked_files(source: Source, tokenizer: Tokenizer, hint: str) -> list[TokenFile]:
    """Opens and validates a source's token files.

    Raises BadInput for a file of the wrong length, and with `hint` if the ids do not match the tokenizer's vocabulary.
    """
    size = vocabulary_size(tokenizer)
    files = [open_token_file(path, size) for path in source.token_files]  # the cheap length checks come first
    for file in files:
        check_ids(file, size, hint)
    largest = max(file.largest_id() for file in files)
    if 2 * largest < size and sum(file.length for file in files) >= MIN_IDS_FOR_CHECK:
        message = (
            f"the largest id is {largest:,}, and the tokenizer has {size:,} tokens: another tokenizer made the ids"
        )
        raise BadInput(Problem(message, source.name, hint=hint))
    return files


def split_tokens(source: Source, files: Sequence[TokenFile], fraction: float) -> tuple[FileTokens, FileTokens]:
    """Returns the training ids and the validation ids.

    Files with names like val.bin are held out. If there are none, the last `fraction` of the ids is held out instead,
    as in nanoGPT.
    """
    if source.held_out:
        held_out = [files[number] for number in source.held_out]
        others = [file for number, file in enumerate(files) if number not in source.held_out]
        return FileTokens.of(others), FileTokens.of(held_out)
    tokens = FileTokens.of(files)
    n_train = len(tokens) - math.ceil(fraction * len(tokens))
    return tokens[:n_train], tokens[n_train:]


def find_separator(tokenizer: Tokenizer, tokens: FileTokens) -> bool:
    """Returns whether a token that separates documents occurs among the first ids.

    Files tokenised for Llama 3 or with SentencePiece have the start token before each document, and no end token. In
    that case, the start token is recorded as the tokenizer's end-of-text token.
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
    """Returns the size of the decoded tokens in bytes of UTF-8, without special tokens."""
    n_bytes = 0
    for start in range(0, len(tokens), DECODED_AT_ONCE):
        ids = np.asarray(tokens[start : start + DECODED_AT_ONCE])
        n_bytes += len(tokenizer.decode(ids.tolist()).encode())
    return max(1, n_bytes)  # a loss is divided by it
