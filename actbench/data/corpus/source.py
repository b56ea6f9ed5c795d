"""`Source`, the common interface to text files, the built-in corpus and hub datasets, and its `Document`s.

A source's cache key is known before its documents are read, so a corpus that is already packed is not read again.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain, islice
from pathlib import Path
from typing import Any, NamedTuple

from actbench.data import cache
from actbench.data.corpus.eos import contains_eos
from actbench.data.file_formats import Row
from actbench.errors import BadInput, Problem, unknown_name_hint


class Document(NamedTuple):
    """A document, streamed in blocks so that a long one need not fit in memory.

    position: JSON data from which the source can resume after this document, or a function that returns such data. None
        if the source cannot resume here.
    held_out: whether the document is from a validation file. None means that a hash of its text decides.
    """

    blocks: Iterable[str]
    position: Any
    held_out: bool | None = None


Documents = Callable[[Any], Iterator[Document]]


@dataclass(frozen=True)
class Source:
    """A corpus that can be read.

    name: for messages.
    key: JSON data; sources with equal keys have the same documents in the same order.
    facts: JSON metadata for the manifest.
    documents: yields the documents after the given position, or all of them for None. May raise BadInput.
    held_out: for text files, the indices of the validation files.
    eos_strings: the strings at which the texts are split into documents.
    token_files: the files, if they hold token ids. Such a source has no documents.
    """

    name: str
    key: dict[str, Any]
    facts: dict[str, Any]
    documents: Documents
    held_out: tuple[int, ...] = ()
    eos_strings: Sequence[str] = ()
    token_files: Sequence[Path] = ()

    def has_carriage_returns(self) -> bool:
        """Returns whether any line ends in something other than `\\n`. Cached, because it reads the corpus."""
        answers = ("\r" in block for block in self._blocks())
        return _cached_any([self.key, "returns"], answers)

    def contains_eos(self, eos_strings: Sequence[str]) -> bool:
        """Returns whether any document contains one of `eos_strings`. Cached, because it reads the corpus."""
        answers = (contains_eos(block, eos_strings) for block in self._blocks())
        return _cached_any([self.key, "marks", eos_strings], answers)

    def has_blank_documents(self) -> bool:
        """Returns whether any document is empty or all white space. Cached, because it reads the corpus."""
        answers = (unless_blank(document.blocks) is None for document in self.documents(None))
        return _cached_any([self.key, "blank"], answers)

    @property
    def paths(self) -> list[Path]:
        return [Path(file["path"]) for file in self.facts.get("files", ())]

    def _blocks(self) -> Iterator[str]:
        for document in self.documents(None):
            yield from document.blocks


def _cached_any(key: Any, answers: Iterable[bool]) -> bool:
    """Returns `any(answers)`, cached on disk by `key`. On a cache hit, `answers` is not consumed."""
    return cache.memoized(key, lambda: str(any(answers))) == "True"


def unless_blank(blocks: Iterable[str]) -> Iterator[str] | None:
    """Returns a document's blocks, or None if they hold nothing but white space."""
    unread = iter(blocks)
    already_read = []
    for block in unread:
        already_read.append(block)
        if block.strip():
            return chain(already_read, unread)
    return None


def numbered(read: Callable[[], Iterable[str]]) -> Documents:
    """Returns a `Source.documents` function for the strings that `read` yields. A document's position is its number."""

    def documents(position: int | None) -> Iterator[Document]:
        for number, text in islice(enumerate(read(), start=1), position, None):
            yield Document([text], number)

    return documents


def row_text(row: dict[str, Any], text_field: str, where: str) -> str | None:
    """Returns a row's text, or None for a null. Raises BadInput if it is missing, not text, or invalid Unicode."""
    if isinstance(row, Row) and row.fault:
        raise BadInput(Problem(row.fault, where))
    if text_field not in row and text_field.lower() in row:  # a table's columns are named in lower case
        text_field = text_field.lower()
    if text_field not in row:
        raise BadInput(
            Problem(f"no field '{text_field}'", where, "corpus.text_field", unknown_name_hint(text_field, [*row]))
        )
    value = row[text_field]
    if value is None:
        return None
    if type(value) in (int, float):  # pandas writes a text such as 1984 as a number, and a missing one as NaN
        return None if str(value) == "nan" else str(value)
    if not isinstance(value, str):
        message = f"'{text_field}' holds {type(value).__name__}, expected text"
        raise BadInput(Problem(message, where, "corpus.text_field"))
    try:
        value.encode()
    except UnicodeEncodeError as error:
        raise BadInput(Problem(f"'{text_field}' is not valid Unicode: {error.reason}", where)) from None
    return value
