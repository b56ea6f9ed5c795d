"""The `corpus` section of a recipe: text that is built in, in files, on the hub, or several of these."""

from typing import Annotated, Literal

from pydantic import BeforeValidator, Field

from actbench.config.section import Positive, PositiveFloat, Section

TOLERATED_SHARE = 0.02  # of a held-out text. Unrelated documents share some quotations and stock phrases


def _listed(files: object) -> object:
    """One file needs no list. Its name may look like a number."""
    return [files] if isinstance(files, str | int | float) else files


class BuiltinCorpus(Section):
    """English prose read at run time from Python's own documentation and the dependencies' docstrings."""

    source: Literal["builtin"]


class FilesCorpus(Section):
    """Text files, JSON lines or lists, or tables, also compressed: a document per file, object or row."""

    source: Literal["files"]
    """text files, JSON lines or lists, or tables: one document per file, item or row; or [token files](#token-files)"""
    files: Annotated[list[str], Field(min_length=1), BeforeValidator(_listed)]
    """files, folders and globs, relative to the working folder"""
    text_field: str = "text"
    """the key or column that holds a document's text"""
    max_tokens: Positive | None = None
    """training tokens to read, rounded up to a whole document"""
    literal_end_of_text: bool = False
    """`<|endoftext|>` written out in a text is ordinary text, instead of ending a document"""


class HubCorpus(Section):
    """A data set of the Hugging Face hub, read with `datasets.load_dataset`."""

    source: Literal["hub"]
    """a data set of the Hugging Face hub"""
    dataset: str
    """its ID"""
    subset: str | None = None
    """its configuration"""
    split: str = "train"
    """the split to read"""
    revision: str | None = None
    """a branch, tag or commit"""
    text_field: str = "text"
    """the column that holds a document's text"""
    streaming: bool = True
    """read while downloading, instead of downloading everything first"""
    max_documents: Positive | None = None
    """rows to read"""
    max_tokens: Positive | None = None
    """training tokens to read, rounded up to a whole document"""
    literal_end_of_text: bool = False
    """`<|endoftext|>` written out in a text is ordinary text, instead of ending a document"""


PlainCorpus = Annotated[BuiltinCorpus | FilesCorpus | HubCorpus, Field(discriminator="source")]


class _Weighted(Section):
    weight: PositiveFloat
    """share of the training tokens, relative to the other parts"""


class BuiltinPart(_Weighted, BuiltinCorpus):
    """The built-in corpus as a part of a mixture."""


class FilesPart(_Weighted, FilesCorpus):
    """Text files as a part of a mixture."""


class HubPart(_Weighted, HubCorpus):
    """A data set of the hub as a part of a mixture."""


class MixtureCorpus(Section):
    """Several corpora, which contribute training tokens in proportion to their weights."""

    source: Literal["mixture"]
    """several corpora"""
    parts: Annotated[
        list[Annotated[BuiltinPart | FilesPart | HubPart, Field(discriminator="source")]], Field(min_length=2)
    ]
    """corpora as above, each with a `weight`, its share of the training tokens: `[{source: builtin, weight: 1},
    {source: files, files: [texts], weight: 3}]`"""


class CheckpointCorpus(Section):
    """The unknown text of a published checkpoint, which is not trained here."""

    source: Literal["checkpoint"]
    checkpoint: str
    """a folder, ID or ID@COMMIT of the Hugging Face hub"""


class RecallCorpus(Section):
    """Generated examples of multi-query associative recall, in the place of a text."""

    source: Literal["recall"]
    """generated examples of [associative recall](attention.md#associative-recall), for a decoder"""
    pairs: Positive
    """keys with their values in each example; at most a quarter of `batch.length`"""
    examples: Positive = 100_000
    """to train on; `validation.sequences` more are held out"""


Corpus = Annotated[
    BuiltinCorpus | FilesCorpus | HubCorpus | MixtureCorpus | RecallCorpus | CheckpointCorpus,
    Field(discriminator="source"),
]


def reads_end_literally(corpus: Corpus) -> bool:
    """Returns whether the corpus, or every part of it that has the key, sets `literal_end_of_text`."""
    parts = corpus.parts if isinstance(corpus, MixtureCorpus) else [corpus]
    values = [part.literal_end_of_text for part in parts if isinstance(part, FilesCorpus | HubCorpus)]
    return bool(values) and all(values)
