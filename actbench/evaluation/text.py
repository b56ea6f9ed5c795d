"""The corpus that a pre-trained model is evaluated on: its own held-out data, or any text files or token files."""

import tempfile
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property, lru_cache
from typing import NamedTuple, TypedDict

import numpy as np

from actbench.config.corpus import has_literal_end_of_text
from actbench.data import cache
from actbench.data.corpus.documents import files_source, has_line_rows, unix_lines
from actbench.data.corpus.source import Source, unless_blank
from actbench.data.tokens.batches import TextSequences, cut, weighted_sample
from actbench.data.tokens.document_encoder import Encoder
from actbench.data.tokens.information_loss import may_lose_text
from actbench.data.tokens.packing import TokenData
from actbench.data.tokens.token_corpus import checked_files, text_bytes
from actbench.data.tokens.token_files import FileTokens, Packed
from actbench.data.tokens.tokenizer import eos_strings, load
from actbench.errors import BadInput, Problem
from actbench.evaluation.load import TOKENIZER, check_reads_text, recipe_of
from actbench.evaluation.training_data import share_in_files, tokens_of, trained_copies, trainings
from actbench.messages import muted
from actbench.store import Run, identity_hash
from actbench.store.run import HELD_OUT
from actbench.store.schema import DataRecord

load_tokenizer_once = lru_cache(maxsize=1)(load)  # each of a model's fine-tuning runs checks for unknown tokens


class Tokens(NamedTuple):
    """A corpus's tokens (1-D, on disk), its byte count and, for text files, its word count.

    `mixture` is set for the held-out data of a mixture. `n_bytes` then counts each part by its weight, like the loss.
    """

    ids: Packed
    n_bytes: int
    n_words: int | None
    mixture: TokenData | None = None


class TextIdentity(TypedDict):
    text: str  # a hash
    held_out: bool


@dataclass(frozen=True)
class Text:
    """The corpus that `parent` is evaluated on: the given files or, without files, its own held-out documents.

    `literal_end` says whether an end-of-text token spelt out in the files is read as ordinary text. `length` is the
    number of tokens per sequence. If either is None, the value used in training applies.
    """

    parent: Run
    files: tuple[str, ...]
    literal_end: bool | None = None
    length: int | None = None

    @property
    def name(self) -> str:
        return ", ".join(self.files) or HELD_OUT

    @cached_property
    def identity(self) -> TextIdentity:
        """A hash of the corpus. Raises BadInput if the files cannot be read, or if there is no corpus."""
        check_reads_text(self.parent)
        if self.files:
            return {"text": self._hash_of_files(), "held_out": False}
        if self.literal_end is not None:
            message = "held-out documents are read as in training"
            raise BadInput(
                Problem(message, "--literal-end-of-text", hint="leave it out, or give a corpus with --corpus")
            )
        if self.parent.imported:
            message = f"{self.parent.id} is a pretrained checkpoint: its training data is not known"
            raise BadInput(Problem(message, hint="give a corpus with --corpus"))
        text = self.parent.info["data"]["hash"]
        if "parts" in self.parent.info["data"]:  # earlier versions weighted the parts by size
            text = identity_hash({"text": text, "parts": "weighted"})
        return {"text": text, "held_out": True}

    @property
    def record(self) -> DataRecord:
        """The `data` section of run.json. Its hash also covers the parent's training data."""
        measured = {"parent": self.parent.info["data"]["hash"], "text": self.identity["text"], **self.other_length}
        return {"hash": identity_hash(measured), "text": self.name}

    @property
    def other_length(self) -> dict[str, int]:
        """The entry for the sequence length in an evaluation's identity. Empty if it equals the training length."""
        if self.length is None or self.length == self.parent.recipe.batch.length:
            return {}
        return {"length": self.length}

    @property
    def file_bytes(self) -> int:
        with muted():
            return sum(path.stat().st_size for path in self._source().paths)

    @property
    def n_tokens(self) -> int:
        """The number of tokens in the corpus. The first call tokenises it."""
        return len(self._tokens.ids)

    def sequences(self) -> tuple[TextSequences, Tokens]:
        """Returns the corpus split into sequences for the model's objective, and its tokens.

        Raises BadInput if the held-out documents changed since training.
        """
        recipe = recipe_of(self.parent)
        if self.length is not None:
            recipe = recipe.model_copy(update={"batch": recipe.batch.model_copy(update={"length": self.length})})
        tokens = self._tokens
        sequences = cut(recipe, self.parent.file(TOKENIZER), tokens.ids)
        return weighted_sample(sequences, tokens.mixture) if tokens.mixture else sequences, tokens

    def trained_share(self) -> float | None:
        """Returns the fraction of the corpus that occurs in the model's training data, or None if that is unavailable.

        After continued pre-training, this is the largest fraction over all of the model's training runs.
        """
        if not self.files and "copies" in self.parent.info["data"]:  # they were left out before training
            return 0.0
        shares = []
        for run in trainings(self.parent):
            if copies := trained_copies(run, lambda: self._tokens.ids, self.identity["text"]):
                shares.append(copies.share)
            elif self.files:
                with muted():
                    share = share_in_files(run, self._source().facts)
                if share is not None:
                    shares.append(share)
        return max(shares, default=None)

    def _hash_of_files(self) -> str:
        with muted():
            source = self._source()
        identity: dict[str, object] = {"text": source.key}
        if source.token_files:
            return identity_hash(identity)
        # Earlier versions scored carriage returns and blank documents, so their results must not be reused.
        if source.has_carriage_returns():
            identity["line_ends"] = "read as \\n"
        if source.has_blank_documents():
            identity["blank_documents"] = "skipped"
        if any(has_line_rows(path, self._field) for path in source.paths):
            identity["rows"] = "lines of one text"
        if self._eos_strings and source.contains_eos(self._eos_strings):
            identity["documents_end_at"] = self._eos_strings
        return identity_hash(identity)

    def _source(self, eos_strings: Sequence[str] = ()) -> Source:
        return files_source(list(self.files), self._field, eos_strings)

    @cached_property
    def _eos_strings(self) -> tuple[str, ...]:
        return eos_strings_of(self.parent, self.literal_end)

    @cached_property
    def _field(self) -> str:
        """The field `text` or, for files without it, the field that the run was trained on."""
        try:
            with muted():
                next(files_source(list(self.files)).documents(None), None)
        except BadInput:
            return getattr(self.parent.recipe.corpus, "text_field", "text")
        return "text"

    @cached_property
    def _tokens(self) -> Tokens:
        if not self.files:
            return self._held_out()
        source = self._source(self._eos_strings)
        if not source.token_files:
            return self._from_texts(source)
        tokenizer = load_tokenizer_once(self.parent.file(TOKENIZER))
        hint = f"the tokenizer of {self.parent.id} must have made it"
        return self._decoded(FileTokens.of(checked_files(source, tokenizer, hint)))

    def _decoded(self, ids: FileTokens) -> Tokens:
        """Wraps the ids from token files, counting the bytes of the text that they decode to."""
        return Tokens(ids, text_bytes(load_tokenizer_once(self.parent.file(TOKENIZER)), ids), None)

    def _from_texts(self, source: Source) -> Tokens:
        """Writes the tokens to an anonymous temporary file, so that the text need not fit in memory."""
        n_bytes = n_words = 0

        def counted(blocks: Iterable[str]) -> Iterator[str]:
            nonlocal n_bytes, n_words
            for block in unix_lines(blocks):  # no word spans two blocks
                n_bytes += len(block.encode())
                n_words += len(block.split())
                yield block

        # A pretrained RoBERTa's vocabulary has GPT-2's end-of-text token, but the model was never trained on it.
        ends = not (self.parent.imported and self.parent.recipe.model.family == "bert")
        encoder = Encoder(load(self.parent.file(TOKENIZER)), ends=ends)
        cache.root().mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryFile(dir=cache.root()) as file:
            for document in source.documents(None):
                blocks = unless_blank(document.blocks)
                if blocks:
                    file.writelines(encoder.document(counted(blocks)))
            file.flush()
            ids = np.memmap(file, encoder.dtype, "r") if file.tell() else np.empty(0, encoder.dtype)
        return Tokens(ids, n_bytes, n_words)

    def _held_out(self) -> Tokens:
        data = tokens_of(self.parent)
        if "parts" in data.facts:
            sizes = [part["splits"]["validation"] for part in data.facts["parts"]]
            bytes_per_token = np.average([size["bytes"] / size["tokens"] for size in sizes], weights=data.weights)
            return Tokens(data.validation, round(bytes_per_token * len(data.validation)), None, mixture=data)
        if isinstance(data.validation, FileTokens):
            return self._decoded(data.validation)
        return Tokens(data.validation, data.facts["splits"]["validation"]["bytes"], None)


def eos_strings_of(run: Run, literal_end: bool | None) -> tuple[str, ...]:
    """Returns the strings that stand for the run's end-of-text token in a text; for `literal_end` see Text."""
    if literal_end is None:
        literal_end = has_literal_end_of_text(run.recipe.corpus)
    return () if literal_end else eos_strings(load_tokenizer_once(run.file(TOKENIZER)))


def lossy_identity(run: Run) -> dict[str, str]:
    """Returns an extra entry for an evaluation's identity if the run is a GPT with a lossy tokenizer.

    Bits per byte are not valid for such a tokenizer. The entry prevents reusing stored results that report them.
    """
    is_lossy = run.recipe.model.family == "gpt" and may_lose_text(load_tokenizer_once(run.file(TOKENIZER)))
    return {"bits_per_byte": "only of a whole text"} if is_lossy else {}
