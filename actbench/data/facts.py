"""Metadata ("facts") of a corpus and its tokens. The cache stores it, and a run copies it into run.json."""

from typing import NotRequired, TypedDict


class FileFacts(TypedDict):
    path: str
    sha256: str


class CorpusFacts(TypedDict, total=False):
    """Where a corpus comes from. Each kind of source adds its own keys."""

    source: str
    files: list[FileFacts]
    text_field: str
    parts: list[CorpusFacts]  # of a mixture


class TextSize(TypedDict):
    """The size of a corpus or split. For token files, only the number of tokens is known."""

    tokens: int
    documents: NotRequired[int]
    characters: NotRequired[int]
    bytes: NotRequired[int]  # in UTF-8


class PartFacts(TypedDict):
    """One part of a mixture. The weights of all parts add up to 1."""

    weight: float
    splits: dict[str, TextSize]


class TokenFacts(TypedDict):
    """A corpus that has been tokenised and packed for training."""

    hash: str
    corpus: CorpusFacts
    vocabulary_size: int
    splits: dict[str, TextSize]  # "train" and "validation"
    parts: NotRequired[list[PartFacts]]  # of a mixture, in the order of their tokens
    has_separator: NotRequired[bool]  # token files only: whether a token separates their documents


class SetFacts(TextSize):
    """A named validation set."""

    hash: str
    corpus: CorpusFacts
