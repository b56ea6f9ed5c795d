"""The documents of a corpus on the disk, some megabytes of text a shard, and the tokens of each shard.

The last file of a shard to be written is its .json, the last one with its tokens its .counts. So reading and tokenising
resume after the last whole shard, and several processes can tokenise.
"""

from __future__ import annotations

import hashlib
import json
import multiprocessing
import os
import signal
import threading
from array import array
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ProcessPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain, count, repeat
from pathlib import Path
from typing import Any, BinaryIO

import numpy as np
from tokenizers import Tokenizer

from actbench.data.documents import BLOCK, Document, numbered, unix_lines
from actbench.data.words import Encoder
from actbench.errors import RunFailed
from actbench.store.atomic import flush, write_bytes, write_json

SHARD_BYTES = 16 << 20  # of text, after which a shard ends with its document
AHEAD = 2  # shards that wait for each process

# Sizes of a document, and its rank: documents of low rank are held out for validation.
INDEX = np.dtype([("bytes", "<u8"), ("characters", "<u8"), ("rank", "<f8")])
# A file for validation comes before documents that are ranked by their hash alone, a file for training after them.
_RANK_OFFSETS = {True: -1, None: 0, False: 1}

_new_hash = partial(hashlib.blake2b, digest_size=6, key=b"actbench split")
Documents = Callable[[Any], Iterator[Document]]


def _uniform(digest: hashlib.blake2b) -> float:
    return int.from_bytes(digest.digest(), "big") / 2**48


def split_hash(text: str) -> float:
    """Returns a document's hash, uniform in [0, 1), which keeps it in its split whatever documents surround it."""
    return _uniform(_new_hash(text.encode()))


@dataclass(frozen=True)
class Shard:
    """Consecutive documents; `path` is that of the shard's files without an ending.

    Of the documents in the files, the first `documents` are used; `empty` ones were skipped.
    """

    path: Path
    documents: int
    empty: int
    tokenizer: str = ""  # a hash, which keeps the files of two tokenizers apart

    def _file(self, kind: str) -> Path:
        return self.path.with_suffix(f".{self.tokenizer}.{kind}")

    def index(self) -> np.ndarray:
        """Sizes and ranks (documents,) of dtype INDEX."""
        return np.fromfile(self.path.with_suffix(".index"), INDEX, self.documents)

    def token_counts(self) -> np.ndarray:
        """Tokens of each document (documents,)."""
        return np.fromfile(self._file("counts"), np.int64, self.documents)

    def texts(self, chosen: Iterable[bool] = repeat(True)) -> Iterator[Iterator[str]]:
        """Yields the chosen documents, each as blocks, which must be read before the next document."""
        with self.path.with_suffix(".text").open(encoding="utf-8", newline="") as file:
            for length, is_chosen in zip(self.index()["characters"].tolist(), chosen, strict=False):
                blocks = (file.read(min(BLOCK, length - start)) for start in range(0, length, BLOCK))
                if is_chosen:
                    yield blocks
                deque(blocks, maxlen=0)  # skips the rest

    def tokenise(self, encoder: Encoder) -> Shard:
        """Writes the tokens, unless they are on the disk."""
        if not self._file("counts").exists():
            counts = array("q")
            with self._file("tokens").open("wb") as file:
                for blocks in self.texts():
                    counts.append(sum(map(file.write, encoder.document(blocks))) // encoder.dtype.itemsize)
            flush(self._file("tokens"))
            write_bytes(self._file("counts"), counts.tobytes())
        return self

    def copy_tokens(self, file: BinaryIO, chosen: np.ndarray, dtype: np.dtype) -> None:
        """Appends the tokens of the chosen documents to a file."""
        ends = np.concatenate([[0], np.cumsum(self.token_counts())])
        if ends[-1]:
            tokens = np.memmap(self._file("tokens"), dtype, "r")
            changes = np.flatnonzero(np.diff(chosen.astype(np.int8), prepend=0, append=0))
            for first, last in changes.reshape(-1, 2):  # runs of chosen documents
                tokens[ends[first] : ends[last]].tofile(file)


def read_shards(documents: Documents, folder: Path) -> Iterator[Shard]:
    """Yields all documents in shards; reads those that are not in the folder yet."""
    folder.mkdir(parents=True, exist_ok=True)
    position, unread = None, None
    for number in count():
        path = folder / f"{number:06d}.json"
        if not path.exists():
            unread = unread or documents(position)
            write_json(path, _write_shard(unread, path))
        state = json.loads(path.read_text(encoding="utf-8"))
        yield Shard(path.with_suffix(""), state["documents"], state["empty"])
        position = state["position"]
        if position is None:
            return


def _write_shard(documents: Iterator[Document], path: Path) -> dict[str, Any]:
    """Writes the next documents; returns their number and the position after them, None after the last document."""
    index, empty, position = [], 0, None
    with path.with_suffix(".text").open("wb") as file:
        for document in documents:
            start, characters, is_blank, digest = file.tell(), 0, True, _new_hash()
            for block in unix_lines(document.blocks):
                data = block.encode()
                file.write(data)
                digest.update(data)
                characters, is_blank = characters + len(block), is_blank and (not block or block.isspace())
            if is_blank:
                file.seek(start)
                file.truncate()
                empty += 1
            else:
                rank = _uniform(digest) + _RANK_OFFSETS[document.held_out]
                index.append((file.tell() - start, characters, rank))
            if file.tell() >= SHARD_BYTES:
                position = document.position() if callable(document.position) else document.position
                break
    flush(path.with_suffix(".text"))
    write_bytes(path.with_suffix(".index"), np.array(index, INDEX).tobytes())
    return {"documents": len(index), "empty": empty, "position": position}


def cut_documents(read: Callable[[], Iterator[Shard]], size: int) -> Documents:
    """The same text with documents of more than about twice `size` characters cut into several."""
    return numbered(lambda: (text for shard in read() for blocks in shard.texts() for text in _cut(blocks, size)))


def _cut(blocks: Iterable[str], size: int) -> Iterator[str]:
    """Cuts a document after `size` characters, at the end of a paragraph, else of a line, else of a word."""
    text = ""
    for block in blocks:
        text, start = text + block, 0
        while len(text) - start > 2 * size:
            first, last = start + size, start + 2 * size
            ends = (text.find(mark, first, last) + len(mark) for mark in ("\n\n", "\n", " "))
            end = next((end for end in ends if end > first), last)
            yield text[start:end]
            start = end
        text = text[start:]
    yield text


def tokenise(shards: Iterable[Shard], tokenizer: Tokenizer, jobs: int) -> Iterator[Shard]:
    """Yields the shards in order, each once its tokens are written by one of `jobs` processes.

    Raises RunFailed when a process dies.
    """
    digest = _new_hash(tokenizer.to_str().encode()).hexdigest()
    shards = (replace(shard, tokenizer=digest) for shard in shards)
    if jobs == 1:
        yield from map(partial(Shard.tokenise, encoder=Encoder(tokenizer)), shards)
        return
    context = multiprocessing.get_context("spawn")  # the tokenizer's threads do not survive a fork
    pending: deque[Future[Shard]] = deque()
    with ProcessPoolExecutor(jobs, context, _start_worker, (tokenizer.to_str(),)) as pool:
        try:
            for shard in chain(shards, repeat(None, AHEAD * jobs)):
                if shard:
                    pending.append(pool.submit(_tokenise, shard))
                if pending and (shard is None or len(pending) > AHEAD * jobs):
                    yield pending.popleft().result()
        except BrokenProcessPool:
            hint = "perhaps the memory did not suffice: fewer --jobs; the same command goes on from finished shards"
            raise RunFailed(f"a process that tokenises was killed ({hint})") from None
        finally:
            pool.shutdown(cancel_futures=True)


_encoder: Encoder


def _start_worker(tokenizer: str) -> None:
    global _encoder
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the parent gets the signal too, and tells the user
    os.environ["TOKENIZERS_PARALLELISM"] = "false"  # `jobs` says how many cores to use
    _encoder = Encoder(Tokenizer.from_str(tokenizer))
    threading.Thread(target=_exit_with_parent, daemon=True).start()


def _exit_with_parent() -> None:
    """Ends this process when its parent ends, even if that was killed."""
    parent = multiprocessing.parent_process()
    assert parent is not None
    parent.join()
    os._exit(1)


def _tokenise(shard: Shard) -> Shard:
    return shard.tokenise(_encoder)
