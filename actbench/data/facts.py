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
    held_out: list[int]  # the indices of the validation files, since 0.9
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


class CopyFacts(TypedDict):
    """What was left out because held-out documents had copies in the training data."""

    documents: int  # held-out documents with a copy
    training_bytes: int
    validation_tokens: int


NO_COPIES = CopyFacts(documents=0, training_bytes=0, validation_tokens=0)


class TokenFacts(TypedDict):
    """A corpus that has been tokenised and packed for training."""

    hash: str
    corpus: CorpusFacts
    vocabulary_size: int
    splits: dict[str, TextSize]  # "train" and "validation"
    parts: NotRequired[list[PartFacts]]  # of a mixture, in the order of their tokens
    has_separator: NotRequired[bool]  # token files only: whether a token separates their documents
    copies: NotRequired[CopyFacts]
    packed_hash: NotRequired[str]  # `hash` before copies were left out of the validation tokens


class SetFacts(TextSize):
    hash: str
    corpus: CorpusFacts
    copies: NotRequired[CopyFacts]
