"""The `corpus` section of a recipe: the built-in corpus, local files, a dataset on the hub, or a mixture."""

from typing import Annotated, Literal

from pydantic import BeforeValidator, Field

from actbench.config.section import Positive, PositiveFloat, Section

# Even unrelated documents quote the same passages. Up to this fraction of a scored text is taken for such quotations.
MAX_OVERLAP_FRACTION = 0.02


def _listed(files: object) -> object:
    """Wraps a single file name in a list. YAML may have parsed the name as a number."""
    return [files] if isinstance(files, str | int | float) else files


class BuiltinCorpus(Section):
    """12 MB of State of the Union messages, installed with actbench: the same text on every machine."""

    source: Literal["builtin"]


class FilesCorpus(Section):
    """Local files, optionally compressed. Each text file, JSON object or table row is one document."""

    source: Literal["files"]
    """text files, JSON Lines, JSON arrays or tables, with one document per file, item or row; or
    [token files](#token-files)"""
    files: Annotated[list[str], Field(min_length=1), BeforeValidator(_listed)]
    """files, folders and globs, relative to the working directory"""
    text_field: str = "text"
    """the key or column that holds a document's text"""
    max_tokens: Positive | None = None
    """the maximum number of training tokens to read, rounded up to a whole document"""
    literal_end_of_text: bool = False
    """treats the string `<|endoftext|>` as ordinary text instead of as the end of a document"""
    validate_on_test: bool = False
    """adds test files to the validation data. By default, a `test.txt` beside a `valid.txt` is not used at all"""


class HubCorpus(Section):
    """A dataset on the Hugging Face hub, read with `datasets.load_dataset`."""

    source: Literal["hub"]
    """a dataset on the Hugging Face hub"""
    dataset: str
    """the dataset's ID"""
    subset: str | None = None
    """the dataset's configuration name"""
    split: str = "train"
    """the split to read"""
    revision: str | None = None
    """a branch, tag or commit"""
    text_field: str = "text"
    """the column that holds a document's text"""
    streaming: bool = True
    """streams the dataset instead of downloading all of it first"""
    max_documents: Positive | None = None
    """the maximum number of rows to read"""
    max_tokens: Positive | None = None
    """the maximum number of training tokens to read, rounded up to a whole document"""
    literal_end_of_text: bool = False
    """treats the string `<|endoftext|>` as ordinary text instead of as the end of a document"""


SingleSourceCorpus = Annotated[BuiltinCorpus | FilesCorpus | HubCorpus, Field(discriminator="source")]


class _Weighted(Section):
    weight: PositiveFloat
    """the part's sampling weight: its share of the training tokens, relative to the other parts"""


class BuiltinPart(_Weighted, BuiltinCorpus):
    """The built-in corpus as a part of a mixture."""


class FilesPart(_Weighted, FilesCorpus):
    """Text files as a part of a mixture."""


class HubPart(_Weighted, HubCorpus):
    """A dataset on the hub as a part of a mixture."""


class MixtureCorpus(Section):
    """Several corpora, which contribute training tokens in proportion to their weights."""

    source: Literal["mixture"]
    """a weighted mixture of several corpora"""
    parts: Annotated[
        list[Annotated[BuiltinPart | FilesPart | HubPart, Field(discriminator="source")]], Field(min_length=2)
    ]
    """corpora as above, each with a `weight`, its share of the training tokens: `[{source: builtin, weight: 1},
    {source: files, files: [texts], weight: 3}]`"""


class CheckpointCorpus(Section):
    """A placeholder for the unknown training data of a published checkpoint, which actbench did not train."""

    source: Literal["checkpoint"]
    checkpoint: str
    """a local folder, or an ID or ID@COMMIT on the Hugging Face hub"""


class RecallCorpus(Section):
    """Generated examples of multi-query associative recall (MQAR), instead of a text corpus."""

    source: Literal["recall"]
    """generated examples of [associative recall](attention.md#associative-recall) (MQAR), for a GPT"""
    pairs: Positive
    """key-value pairs per example; at most a quarter of `batch.length`"""
    examples: Positive = 100_000
    """the number of training examples; another `validation.sequences` examples are held out"""


Corpus = Annotated[
    BuiltinCorpus | FilesCorpus | HubCorpus | MixtureCorpus | RecallCorpus | CheckpointCorpus,
    Field(discriminator="source"),
]


def has_literal_end_of_text(corpus: Corpus) -> bool:
    """Returns whether the corpus sets `literal_end_of_text`. In a mixture, every part with that key must set it."""
    parts = corpus.parts if isinstance(corpus, MixtureCorpus) else [corpus]
    values = [part.literal_end_of_text for part in parts if isinstance(part, FilesCorpus | HubCorpus)]
    return bool(values) and all(values)
