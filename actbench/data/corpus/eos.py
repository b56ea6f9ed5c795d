"""Splits text into documents at literal end-of-text tokens, such as those between the stories of TinyStories.

The EOS strings, such as "<|endoftext|>", come from `tokenizer.eos_strings`. White space around them is kept, so that
tokenising the documents, with an end-of-text token after each, gives the same tokens as `transformers` gives for the
unsplit text.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from operator import itemgetter


def contains_eos(text: str, eos_strings: Sequence[str]) -> bool:
    return any(eos in text for eos in eos_strings)


def split_text(text: str, eos_strings: Sequence[str]) -> list[str]:
    if not contains_eos(text, eos_strings):
        return [text]
    return re.split("|".join(map(re.escape, eos_strings)), text)


def split_blocks(blocks: Iterable[str], eos_strings: Sequence[str]) -> Iterator[Iterator[str]]:
    """A streaming `split_text`: takes blocks that end at word boundaries, and yields each document as blocks."""
    for _, pieces in groupby(_numbered_pieces(blocks, eos_strings), key=itemgetter(0)):
        yield map(itemgetter(1), pieces)


def _numbered_pieces(blocks: Iterable[str], eos_strings: Sequence[str]) -> Iterator[tuple[int, str]]:
    document = 0
    yield document, ""  # a text without blocks is a document too
    for block in blocks:
        first, *others = split_text(block, eos_strings)
        yield document, first
        for text in others:
            document += 1
            yield document, text
