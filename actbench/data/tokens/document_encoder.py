"""Tokenises documents of any length. Long documents are split at word boundaries, and words' tokens are cached."""

import re
from array import array
from collections.abc import Iterable, Iterator

import numpy as np
from tokenizers import Tokenizer, models, normalizers, pre_tokenizers

from actbench.data.tokens.tokenizer import end_of_text_id, token_type

ENCODED_BLOCK = 1 << 18  # characters of a long document that are tokenised at a time
SEARCHED = 1 << 20  # characters searched for a `_CUT` match before falling back to `_RARE_CUT`

# A text can be split before any match without changing its tokens. `_RARE_CUT` is for texts with no `_CUT` match.
_CUT = re.compile(r"(?<=\S)[ \n](?=\S)")
_RARE_CUT = re.compile(
    r"(?<=\S)[ \t\r\n\u3000]|(?<=[\u3001\u3002\uff01\uff0c\uff1f])(?=[\u3041-\u3096\u30a1-\u30fa\u4e00-\u9fff])"
)
# `_LAST_CUT` is the last resort. It may change a token at the cut, which is better than running out of memory by
# encoding millions of characters at once.
_LAST_CUT = re.compile(r"(?<=[\u3001\u3002\uff01\uff0c\uff1f])")


def cut_between_words(blocks: Iterable[str]) -> Iterator[str]:
    """Splits a document into blocks without changing its tokens. Encoding it all at once could exhaust the memory."""
    parts = _in_small_parts(blocks)
    text = ""
    while True:
        cut = _CUT.search(text, ENCODED_BLOCK, ENCODED_BLOCK + SEARCHED)
        if not cut and len(text) > ENCODED_BLOCK + SEARCHED:
            cut = _RARE_CUT.search(text, ENCODED_BLOCK)
        if not cut and len(text) > ENCODED_BLOCK + 2 * SEARCHED:
            cut = _LAST_CUT.search(text, ENCODED_BLOCK)
        if cut:
            yield text[: cut.start()]
            text = text[cut.start() :]
        elif part := next(parts, ""):
            text += part
        else:
            yield text
            return


def _in_small_parts(blocks: Iterable[str]) -> Iterator[str]:
    """Splits up huge blocks, because otherwise the remainder of a block would be copied at every cut."""
    for block in blocks:
        for start in range(0, len(block), SEARCHED):
            yield block[start : start + SEARCHED]


# Words whose tokens do not depend on the text around them. ASCII punctuation is a word of its own, so that "word," and
# "word" share a cache entry. The apostrophe is an exception, because GPT-2 treats contractions like 's as words.
_MARK = r"[!-&(-/:-@\[-`{-~]"
_ASCII_ALPHANUMERIC = r"[A-Za-z0-9]"  # ASCII only, because a combining accent might follow another letter


def _space_and_word(not_spaces: str) -> tuple[str, str]:
    """Patterns of white space and of a word; `not_spaces` are white space to Python, but not to the tokenizer."""
    space = rf"[^\S{not_spaces}]"
    solid = rf"[\S{not_spaces}]"
    return space, rf"(?:{_ASCII_ALPHANUMERIC}++(?={_MARK}|{space}|\Z)|{_MARK}++(?={_ASCII_ALPHANUMERIC})|{solid}++)"


# BERT's normaliser removes these control characters, which joins the words on either side.
_BERT_WORD = re.compile(_space_and_word(r"\x0b\x0c\x1c-\x1f\x85")[1])
# GPT-2's words begin with the white space before them.
_SPACE, _WORD = _space_and_word(r"\x1c-\x1f")
_GPT2_WORD = re.compile(
    rf" {_ASCII_ALPHANUMERIC}++(?={_MARK}|[ \n])"  # the usual case, which is matched fastest
    rf"|{_SPACE}*+{_WORD}"
    rf"|{_SPACE}++\Z"
)
_LETTERS = re.compile(" ?[A-Za-z]+")
_LONGEST_WORD = 32  # characters in the longest cached word; scripts without spaces have long ones
_MAX_WORDS = 1 << 18  # cached at a time: about 60 MB


class Encoder(dict[str, bytes]):
    """Encodes text to token ids, which it returns as the raw bytes of an array of type `dtype`.

    If the tokenizer splits text into words, each word's tokens are cached, which makes encoding three times as fast as
    `datasets.map`. With byte-level BPE, the end-of-text token is appended to each document. With WordPiece, or with
    `ends=False`, no separator is added.
    """

    def __init__(self, tokenizer: Tokenizer, *, ends: bool = True):
        super().__init__()
        tokenizer.encode_special_tokens = True  # documents are already split at end marks; encode the rest as text
        separator = end_of_text_id(tokenizer) if ends else None
        self.dtype = token_type(tokenizer)
        self._end = b"" if separator is None else np.array(separator, self.dtype).tobytes()
        self._tokenizer = tokenizer
        self._word = word_pattern(tokenizer)

    def document(self, blocks: Iterable[str]) -> Iterator[bytes]:
        """Yields a document's tokens in blocks."""
        yield from map(self.encode, cut_between_words(blocks))
        yield self._end

    def encode(self, text: str) -> bytes:
        """Returns a text's tokens, without special tokens."""
        if self._word is None:
            return self._encode(text)
        if len(self) > _MAX_WORDS:
            self.clear()
        return b"".join(map(self.__getitem__, self._word.findall(text)))

    def __missing__(self, word: str) -> bytes:
        if self._word is _GPT2_WORD and _LETTERS.fullmatch(word):  # three times as fast as the whole tokenizer
            ids = [token.id for token in self._tokenizer.model.tokenize(word.replace(" ", "\u0120"))]
            tokens = array(self.dtype.char, ids).tobytes()
        else:
            tokens = self._encode(word)
        if len(word) <= _LONGEST_WORD:
            self[word] = tokens
        return tokens

    def _encode(self, text: str) -> bytes:
        return array(self.dtype.char, self._tokenizer.encode(text, add_special_tokens=False).ids).tobytes()


def word_pattern(tokenizer: Tokenizer) -> re.Pattern[str] | None:
    """Returns a regex for words whose tokens do not depend on their context, or None if the tokenizer has none."""
    has_dropout = isinstance(tokenizer.model, models.BPE) and tokenizer.model.dropout  # a word has many encodings
    if has_dropout or not all(token.special for token in tokenizer.get_added_tokens_decoder().values()):
        return None  # an added token may hold a space
    rules = tokenizer.pre_tokenizer
    normalizer = tokenizer.normalizer
    if isinstance(rules, pre_tokenizers.BertPreTokenizer) and isinstance(normalizer, normalizers.BertNormalizer):
        return _BERT_WORD
    is_gpt2 = isinstance(rules, pre_tokenizers.ByteLevel) and rules.use_regex and not rules.add_prefix_space
    return _GPT2_WORD if is_gpt2 and normalizer is None else None
