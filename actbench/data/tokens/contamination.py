"""Measures how much of a tokenised dataset occurs in the training tokens, when it is too late to remove the overlap."""

from collections.abc import Iterator

import numpy as np
from tokenizers import Tokenizer, models

from actbench.data.corpus.eos import split_blocks
from actbench.data.held_out import Documents, HeldOutText
from actbench.data.tokens import token_files
from actbench.data.tokens.token_files import Packed
from actbench.data.tokens.tokenizer import end_of_text_id, vocabulary_size
from actbench.messages import NOTICE, log

SLOW_TOKENS = 200_000_000  # searching more tokens than this is slow enough to log a message
_END = "\0"  # stands for the end-of-text token in decoded text
# Byte-level BPE writes white space as printable symbols. This table maps the symbol for a line feed back to "\n", and
# deletes the symbols for space, tab and carriage return. It also deletes SentencePiece's symbol for a space.
_WITHOUT_SPACES = str.maketrans("\u010a", "\n", "\u0120\u0109\u010d\u2581")


def share_in_training(text: Packed, train: Packed, tokenizer: Tokenizer, *, ignore_boilerplate: bool = False) -> float:
    """Returns the fraction of `text` that occurs in `train` (see `HeldOutText.search`). Both are 1-D token ids."""
    if len(train) > SLOW_TOKENS:
        log.log(NOTICE, f"searching {len(train):,} training tokens for held-out data")
    spellings = _spellings(tokenizer)
    held_out = HeldOutText(_documents(text, spellings))
    return held_out.search(_documents(train, spellings), ignore_boilerplate=ignore_boilerplate)


def _spellings(tokenizer: Tokenizer) -> np.ndarray:
    """Returns each token's characters, shape (vocabulary,). Unlike ids, characters do not depend on the spacing."""
    is_wordpiece = isinstance(tokenizer.model, models.WordPiece)
    spellings = np.full(vocabulary_size(tokenizer), "", object)
    for token, number in tokenizer.get_vocab().items():
        spellings[number] = token.removeprefix("##") if is_wordpiece else token.translate(_WITHOUT_SPACES)
    if (end := end_of_text_id(tokenizer)) is not None:
        spellings[end] = _END
    return spellings


def _documents(tokens: Packed, spellings: np.ndarray) -> Documents:
    def blocks() -> Iterator[str]:
        for start in range(0, len(tokens), token_files.READ_AT_ONCE):
            ids = np.asarray(tokens[start : start + token_files.READ_AT_ONCE])
            yield "".join(spellings[ids].tolist())

    return split_blocks(blocks(), [_END])
