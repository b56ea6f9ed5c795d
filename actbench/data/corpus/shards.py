"""Stores a corpus on disk while it is being packed, as a stream of documents in shards of several megabytes.

A shard is a set of files with the same number: .json, .text and .index, plus .tokens and .counts once it is tokenised.
The files have checksums, so an interrupted command resumes after the last complete, undamaged shard. Documents are
streamed in blocks, so a long document is never fully in memory. A document's rank is a number, derived from a hash of
its text, that decides whether it is held out (see split.py).
"""

import hashlib
import json
import math
import multiprocessing
import os
import signal
import threading
import time
from array import array
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ProcessPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from dataclasses import dataclass, field, replace
from itertools import chain, compress, count
from pathlib import Path
from typing import Any, AnyStr, BinaryIO

import numpy as np
from tokenizers import Tokenizer

from actbench.data import cache
from actbench.data.corpus import split
from actbench.data.corpus.documents import BLOCK, under_key, unix_lines
from actbench.data.corpus.source import Document, Documents, Source, numbered, unless_blank
from actbench.data.tokens.document_encoder import Encoder
from actbench.errors import BadInput, Problem, RunFailed
from actbench.messages import NOTICE, log
from actbench.store.atomic import write_bytes, write_json

SHARD_BYTES = 16 << 20  # a shard is closed after the document that brings its text to this size
TOKENIZER_BYTES = 64 << 20  # a tokenizer is trained on about this much text
# With `max_tokens`, a document is truncated to max(DOCUMENT_CHARACTERS, CHARACTERS_PER_TOKEN * max_tokens) characters.
# Nearly every book is shorter than DOCUMENT_CHARACTERS.
DOCUMENT_CHARACTERS, CHARACTERS_PER_TOKEN = 4_000_000, 32
PROGRESS_S = 10.0  # seconds between two messages

INDEX = np.dtype([("bytes", "<u8"), ("characters", "<u8"), ("rank", "<f8")])  # one record per document


@dataclass
class ShardedCorpus:
    """A corpus, or one part of a mixture, with its split into training and held-out documents.

    key: its section in the recipe, for messages.
    weight: its fraction of a mixture's tokens.
    fraction: the fraction of its data to hold out. Documents with a rank below `threshold` are held out.
    index: the sizes and ranks of the documents in use, shape (documents,). The shards may hold further documents after
        these.
    """

    source: Source
    key: str
    weight: float
    max_tokens: int | None
    fraction: float
    jobs: int
    document_characters: int | None = None  # None: DOCUMENT_CHARACTERS
    folder: Path = Path()
    cut_size: int = 0  # long documents are cut into chunks of about this many characters; 0 leaves them whole
    threshold: float = -math.inf
    shards: list[Shard] = field(default_factory=list)
    index: np.ndarray = field(init=False)

    @property
    def held_out(self) -> np.ndarray:
        """A boolean mask of the held-out documents, shape (documents,)."""
        return self.index["rank"] < self.threshold

    @property
    def held_out_share(self) -> float:
        return float(self.index["bytes"][self.held_out].sum() / self.index["bytes"].sum())

    @property
    def training_bytes(self) -> int:
        """The size of the training documents, in bytes of UTF-8."""
        return int(self.index["bytes"][~self.held_out].sum())

    @property
    def n_blank_documents(self) -> int:
        """The number of documents that were skipped, since they hold nothing but white space."""
        return sum(shard.empty for shard in self.shards)

    @property
    def is_split_well(self) -> bool:
        """Whether the held-out data is close to the requested fraction, or comes from the user's validation files."""
        return bool(self.source.held_out) or split.is_near(self.held_out_share, self.fraction)

    def read(self, tokenizer: Tokenizer | None = None) -> None:
        """Reads the documents into shards, and tokenises them if a tokenizer is given.

        With `max_tokens`, reading stops once the training documents contain that many tokens. Tokens cannot be counted
        without a tokenizer, so in that case reading stops once the shards contain enough text to train one.
        """
        missing = math.inf  # tokens, or bytes without a tokenizer
        if self.max_tokens:
            missing = self.max_tokens if tokenizer else self.weight * TOKENIZER_BYTES
        self.shards = []
        indices = []
        with under_key(self.key):
            for shard in self._shards_with_progress(tokenizer):
                self.shards.append(shard)
                index = shard.index()
                if self.max_tokens:
                    sizes = shard.token_counts() if tokenizer else index["bytes"]
                    training_sizes = sizes * (index["rank"] >= self.fraction)
                    if tokenizer:
                        last_needed = np.searchsorted(training_sizes.cumsum(), missing)
                        index = index[: last_needed + 1]
                    missing -= int(training_sizes.sum())
                indices.append(index)
                if missing <= 0:
                    break
        self.index = np.concatenate(indices)

    def _shards_with_progress(self, tokenizer: Tokenizer | None) -> Iterator[Shard]:
        shards = self._shards()
        if tokenizer:
            shards = _tokenise(shards, tokenizer, self.jobs)
        verb = "tokenising" if tokenizer else "reading"
        n_bytes = 0
        last_message = time.monotonic()
        for shard in shards:
            n_bytes += int(shard.index()["bytes"].sum())
            if time.monotonic() > last_message + PROGRESS_S:
                last_message = time.monotonic()
                log.log(NOTICE, f"  {verb} {self.source.name}: {n_bytes / 1e6:,.0f} MB")
            yield shard

    def _shards(self) -> Iterator[Shard]:
        whole = _read_shards(self._documents, self.folder / "documents")
        if not self.cut_size:
            return whole

        def cut_texts() -> Iterator[str]:
            for shard in whole:
                for blocks in shard.texts():
                    yield from split.cut_document(blocks, self.cut_size)

        return _read_shards(numbered(cut_texts), self.folder / f"cut-{self.cut_size}")

    def _documents(self, position: Any) -> Iterator[Document]:
        """Yields the source's documents. With `max_tokens`, truncates a document that is far longer than needed."""
        for document in self.source.documents(position):
            if self.max_tokens and not document.held_out:
                limit = max(self.document_characters or DOCUMENT_CHARACTERS, CHARACTERS_PER_TOKEN * self.max_tokens)
                document = document._replace(blocks=self._truncated(document.blocks, limit))
            yield document

    def _truncated(self, blocks: Iterable[str], limit: int) -> Iterator[str]:
        n_read = 0
        for block in blocks:
            if n_read >= limit:
                message = f"max_tokens: only the first {n_read:,} characters of a document are read"
                log.log(NOTICE, f"{self.source.name}: {message}")
                return
            n_read += len(block)
            yield block

    def hold_out(self, tokenizer: Tokenizer | None = None) -> None:
        """Reads the documents, and holds out `fraction` of the data. Cuts long documents into chunks if necessary.

        Raises BadInput if either split would be empty.
        """
        self.read(tokenizer)
        ranks = self.index["rank"]
        sizes = self.index["bytes"]
        name = self.source.name
        if not len(ranks):
            raise BadInput(Problem("holds no text", name, self.key))
        self.threshold = split.default_threshold(ranks, self.fraction)
        # `read` counted the training tokens with `fraction` as the threshold. With `max_tokens`, the threshold may
        # therefore be moved only if the documents have been cut into chunks.
        may_move = (self.max_tokens is None or self.cut_size > 0) and ranks.min() < ranks.max() < 1
        if may_move and not split.is_near(self.held_out_share, self.fraction):
            self.threshold = split.nearest_threshold(ranks, sizes, self.fraction)
        cut_size = split.cut_size(sizes.sum(), self.fraction)
        cutting_helps = 2 * cut_size < min(sizes.max(), self.cut_size or math.inf)
        if self.source.held_out:
            self._check_validation_files()
        elif not self.is_split_well and cutting_helps:
            self.cut_size = cut_size
            self.hold_out(tokenizer)
        elif self.held_out.all():
            message = "holds one short document; training and validation need different ones"
            raise BadInput(Problem(message, name, self.key, "use a larger corpus"))

    def _check_validation_files(self) -> None:
        """Logs which files are held out because of their names. Raises BadInput if either split is empty."""
        if self.threshold > 1 or self.held_out.all():
            message = "the files named for training, or those named for validation, hold no text"
            raise BadInput(Problem(message, self.source.name, self.key))
        files = [self.source.facts["files"][number]["path"] for number in self.source.held_out]
        if len(files) > 3:
            files = [*files[:3], "..."]
        log.log(NOTICE, f"{self.source.name}: the files named for validation are held out ({', '.join(files)})")

    def check_split(self) -> None:
        """Warns if the held-out fraction is far from the requested one. Raises BadInput if nothing is held out."""
        share = self.held_out_share
        name = self.source.name
        if not share:
            message = f"of the documents read for the first {self.max_tokens:,} training tokens, none is held out"
            hint = "give more tokens, a larger validation.fraction, or a tokenizer.file"
            raise BadInput(Problem(message, name, f"{self.key}.max_tokens", hint))
        if not self.is_split_well:
            reason = "it has too few documents for a closer split"
            log.warning(f"{share:.0%} of {name} is held out, not {self.fraction:.0%}: {reason}")

    def texts(self) -> Iterator[Iterator[str]]:
        return chain.from_iterable(shard.texts() for shard in self.shards)

    def texts_of_split(self, *, held_out: bool) -> Iterator[Iterator[str]]:
        return compress(self.texts(), self.held_out == held_out)

    def write_tokens(self, file: BinaryIO, dtype: np.dtype, *, held_out: bool) -> dict[str, int]:
        """Appends a split's tokens to a file. Returns its numbers of documents, characters, UTF-8 bytes and tokens."""
        start = file.tell()
        chosen = self.held_out == held_out
        documents = chain.from_iterable(shard.tokens(dtype) for shard in self.shards)
        for blocks in compress(documents, chosen):
            file.writelines(blocks)
        return {
            "documents": int(chosen.sum()),
            "characters": int(self.index["characters"][chosen].sum()),
            "bytes": int(self.index["bytes"][chosen].sum()),
            "tokens": (file.tell() - start) // dtype.itemsize,
        }

    def text_sha256(self) -> str:
        """Hashes all documents, each prefixed with its length."""
        digest = hashlib.sha256()
        for length, blocks in zip(self.index["bytes"], self.texts(), strict=False):
            digest.update(length.tobytes())
            for block in blocks:
                digest.update(block.encode())
        return digest.hexdigest()

    def split_sha256(self) -> str | None:
        """Returns a hash of the `held_out` mask, or None if the mask follows from the texts and `fraction` alone."""
        hashes = self.index["rank"] % 1
        is_default = np.array_equal(self.held_out, hashes < split.default_threshold(hashes, self.fraction))
        return None if is_default else hashlib.sha256(self.held_out.tobytes()).hexdigest()


@dataclass(frozen=True)
class Shard:
    """A shard of consecutive documents. `path` is its .json file, and `empty` counts the blank documents skipped."""

    path: Path
    empty: int
    tokenizer: str = ""  # the tokenizer's hash, so that different tokenizers write different files

    def _token_file(self, extension: str) -> Path:
        return self.path.with_suffix(f".{self.tokenizer}.{extension}")

    def index(self) -> np.ndarray:
        """Returns the sizes and ranks (documents,), of dtype INDEX."""
        return np.fromfile(self.path.with_suffix(".index"), INDEX)

    def token_counts(self) -> np.ndarray:
        """Returns the number of tokens of each document (documents,)."""
        return np.fromfile(self._token_file("counts"), np.int64)

    def texts(self) -> Iterator[Iterator[str]]:
        with self.path.with_suffix(".text").open(encoding="utf-8", newline="") as file:
            yield from _documents(file.read, self.index()["characters"])

    def tokens(self, dtype: np.dtype) -> Iterator[Iterator[bytes]]:
        with self._token_file("tokens").open("rb") as file:
            yield from _documents(file.read, self.token_counts() * dtype.itemsize)

    def tokenise(self, encoder: Encoder) -> Shard:
        tokens_file = self._token_file("tokens")
        counts_file = self._token_file("counts")
        if not cache.checksum_matches(tokens_file, counts_file):
            counts = array("q")
            with tokens_file.open("wb") as file:
                for blocks in self.texts():
                    n_bytes = sum(file.write(tokens) for tokens in encoder.document(blocks))
                    counts.append(n_bytes // encoder.dtype.itemsize)
            write_bytes(counts_file, counts.tobytes())
            cache.write_checksum(tokens_file, counts_file)
        return self


def _documents[AnyStr: (bytes, str)](read: Callable[[int], AnyStr], lengths: np.ndarray) -> Iterator[Iterator[AnyStr]]:
    """Yields a file's documents as blocks. Blocks that are not read before the next document are skipped."""
    for length in lengths.tolist():
        blocks = (read(min(BLOCK, length - start)) for start in range(0, length, BLOCK))
        yield blocks
        for _ in blocks:
            pass


def _read_shards(documents: Documents, folder: Path) -> Iterator[Shard]:
    """Yields the shards of all documents. Reuses the shards on disk up to the first that is missing or damaged."""
    folder.mkdir(parents=True, exist_ok=True)
    position = None
    unread = None  # the source's documents, once a shard had to be written; all later shards are written too
    for number in count():
        path = folder / f"{number:06d}.json"
        files = (path, path.with_suffix(".text"), path.with_suffix(".index"))
        if unread or not cache.checksum_matches(*files):
            unread = unread or documents(position)
            write_json(path, _write_shard(unread, path))
            cache.write_checksum(*files)
        state = json.loads(path.read_text(encoding="utf-8"))
        yield Shard(path, state["empty"])
        position = state["position"]
        if position is None:
            return


def _write_shard(documents: Iterator[Document], path: Path) -> dict[str, Any]:
    """Writes the next shard. Returns the number of blank documents, and the position to resume at (None at the end)."""
    index = []
    empty = 0
    position = None
    with path.with_suffix(".text").open("wb") as file:
        for document in documents:
            if blocks := unless_blank(document.blocks):
                start = file.tell()
                characters = 0
                digest = split.text_hash()
                for block in unix_lines(blocks):
                    data = block.encode()
                    file.write(data)
                    digest.update(data)
                    characters += len(block)
                index.append((file.tell() - start, characters, split.rank(digest, document.held_out)))
            else:
                empty += 1
            if file.tell() >= SHARD_BYTES and document.position is not None:
                position = document.position() if callable(document.position) else document.position
                break
    write_bytes(path.with_suffix(".index"), np.array(index, INDEX).tobytes())
    return {"empty": empty, "position": position}


def _tokenise(shards: Iterable[Shard], tokenizer: Tokenizer, jobs: int) -> Iterator[Shard]:
    """Tokenises the shards in `jobs` processes, and yields them in order. Raises RunFailed if a process dies."""
    digest = split.text_hash(tokenizer.to_str().encode()).hexdigest()
    shards = (replace(shard, tokenizer=digest) for shard in shards)
    if jobs == 1:
        encoder = Encoder(tokenizer)
        yield from (shard.tokenise(encoder) for shard in shards)
        return
    context = multiprocessing.get_context("spawn")  # the tokenizer's threads do not survive a fork
    pool = ProcessPoolExecutor(jobs, context, _start_worker, (tokenizer.to_str(),))
    pending: deque[Future[Shard]] = deque()
    try:
        for shard in shards:  # `pool.map` would read the whole corpus first
            pending.append(pool.submit(_tokenise_in_worker, shard))
            if len(pending) > 2 * jobs:
                yield pending.popleft().result()
        yield from (future.result() for future in pending)
    except BrokenProcessPool:
        hint = "it may have run out of memory: try fewer --jobs; the same command resumes from the finished shards"
        raise RunFailed(f"a tokenizer process was killed ({hint})") from None
    finally:
        pool.shutdown(cancel_futures=True)


_encoder: Encoder  # set in each worker process


def _start_worker(tokenizer: str) -> None:
    global _encoder
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the parent gets the signal too, and tells the user
    os.environ["TOKENIZERS_PARALLELISM"] = "false"  # `jobs` says how many cores to use
    _encoder = Encoder(Tokenizer.from_str(tokenizer))
    threading.Thread(target=_exit_with_parent, daemon=True).start()


def _exit_with_parent() -> None:
    """Exits this process when its parent exits, even if the parent was killed."""
    parent = multiprocessing.parent_process()
    assert parent is not None
    parent.join()
    os._exit(1)


def _tokenise_in_worker(shard: Shard) -> Shard:
    return shard.tokenise(_encoder)
