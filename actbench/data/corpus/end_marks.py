"""Splits texts at the end-of-text token where it is written out, as between the stories of TinyStories.

The marks are those of `tokenizer.end_marks`. White space around a mark stays, so that the documents, each followed by
the token, have the tokens that `transformers` gives the whole text.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from operator import itemgetter


def has_mark(text: str, marks: Sequence[str]) -> bool:
    """Returns whether the text has one of the marks."""
    return any(mark in text for mark in marks)


def split_text(text: str, marks: Sequence[str]) -> list[str]:
    """Returns the texts before, between and after the marks."""
    if not has_mark(text, marks):
        return [text]
    return re.split("|".join(map(re.escape, marks)), text)


def split_blocks(blocks: Iterable[str], marks: Sequence[str]) -> Iterator[Iterator[str]]:
    """Like `split_text` for a text in blocks of whole words: yields each document as blocks, without holding it."""
    for _, pieces in groupby(_numbered_pieces(blocks, marks), key=itemgetter(0)):
        yield map(itemgetter(1), pieces)


def _numbered_pieces(blocks: Iterable[str], marks: Sequence[str]) -> Iterator[tuple[int, str]]:
    """Yields the text between the marks, each piece with the number of its document."""
    document = 0
    yield document, ""  # a text without blocks is a document too
    for block in blocks:
        first, *others = split_text(block, marks)
        yield document, first
        for text in others:
            document += 1
            yield document, text
