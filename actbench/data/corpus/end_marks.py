"""Splits text into documents at literal end-of-text tokens, such as those between the stories of TinyStories.

The strings to split at ("marks") come from `tokenizer.end_marks`. White space around a mark is kept, so that
tokenising the documents, with an end-of-text token after each, gives the same tokens as `transformers` gives for the
unsplit text.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from operator import itemgetter


def has_mark(text: str, marks: Sequence[str]) -> bool:
    """Returns whether the text contains any of the marks."""
    return any(mark in text for mark in marks)


def split_text(text: str, marks: Sequence[str]) -> list[str]:
    """Returns the texts before, between and after the marks."""
    if not has_mark(text, marks):
        return [text]
    return re.split("|".join(map(re.escape, marks)), text)


def split_blocks(blocks: Iterable[str], marks: Sequence[str]) -> Iterator[Iterator[str]]:
    """A streaming `split_text`: takes blocks that end at word boundaries, and yields each document as blocks."""
    for _, pieces in groupby(_numbered_pieces(blocks, marks), key=itemgetter(0)):
        yield map(itemgetter(1), pieces)


def _numbered_pieces(blocks: Iterable[str], marks: Sequence[str]) -> Iterator[tuple[int, str]]:
    """Yields the strings between the marks, each with the index of its document."""
    document = 0
    yield document, ""  # a text without blocks is a document too
    for block in blocks:
        first, *others = split_text(block, marks)
        yield document, first
        for text in others:
            document += 1
            yield document, text
