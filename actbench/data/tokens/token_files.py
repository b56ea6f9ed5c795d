"""Reads files of token ids in the formats of nanoGPT, llm.c and modded-nanogpt, in place and in small blocks.

nanoGPT's files hold raw ids without a header. The files of llm.c and modded-nanogpt begin with 256 little-endian int32:
a magic number, a version, the number of ids, and zeros (karpathy/llm.c, dev/data/data_common.py). NumPy's .npy files
are supported too, as are OLMo's files, which are named .npy but hold raw ids.
"""

import codecs
import os
import struct
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import accumulate
from pathlib import Path
from typing import Any

import numpy as np

from actbench.data import cache
from actbench.data.file_formats import EXTENSIONS
from actbench.errors import BadInput, Problem, RunFailed, first_line
from actbench.files import unreadable

HEADER_BYTES = 1024
# Magic number -> (version, possible sizes of an id in bytes). Some forks write uint32 with the first magic number.
HEADERS = {20240520: (1, (2, 4)), 20240801: (7, (4,))}
NPY = b"\x93NUMPY"
READ_AT_ONCE = 1 << 20  # ids

_START = 4096  # leading bytes that are read to distinguish ids from text, and to infer the dtype of raw ids
_TEXT_SIGNATURES = (
    *(b"\x1f\x8b\x08", b"\x28\xb5\x2f\xfd", b"PK\x03\x04", b"PAR1", b"ARROW1"),
    *(codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE, codecs.BOM_UTF32_BE),
)


def is_token_file(path: Path) -> bool:
    """Returns whether a file has the header of token ids, or is a .bin or .npy that holds no text."""
    if path.name.lower().endswith(EXTENSIONS):
        return False
    try:
        if not path.is_file():
            return False
        start = _start(path)
    except OSError:  # the error is reported later, when the file is read
        return False
    if start.startswith(NPY) or int.from_bytes(start[:4], "little") in HEADERS:
        return True
    if path.suffix.lower() not in (".bin", ".npy") or start.startswith(_TEXT_SIGNATURES):
        return False
    try:
        text = codecs.getincrementaldecoder("utf-8")().decode(start)  # its last character may be cut off
    except UnicodeDecodeError:
        return True
    return not text or "\0" in text


def all_or_no_token_files(paths: Sequence[Path]) -> bool:
    """Returns whether the files hold token ids. Raises BadInput if only some do."""
    hold_ids = [is_token_file(path) for path in paths]
    if any(hold_ids) and not all(hold_ids):
        message = f"holds token ids, and {paths[hold_ids.index(False)]} does not"
        raise BadInput(Problem(message, str(paths[hold_ids.index(True)]), hint="name only token files, or only texts"))
    return any(hold_ids)


def _start(path: Path) -> bytes:
    with path.open("rb") as file:
        return file.read(_START)


@dataclass(frozen=True)
class TokenFile:
    """A file with `length` ids of an unsigned `dtype`, starting at byte `offset`, last modified at `mtime_ns`."""

    path: Path
    dtype: np.dtype
    offset: int
    length: int
    mtime_ns: int

    def read(self, start: int, stop: int) -> np.ndarray:
        """Returns the ids from `start` to `stop`. Raises RunFailed if the file has changed or become unreadable.

        No memory map is used, because it would count every page read towards the process's memory, and keep every shard
        open.
        """
        try:
            with self.path.open("rb", buffering=0) as file:
                file.seek(self.offset + start * self.dtype.itemsize)
                data = file.read((stop - start) * self.dtype.itemsize)
                is_unchanged = os.fstat(file.fileno()).st_mtime_ns == self.mtime_ns
        except OSError as error:
            raise RunFailed(f"{self.path}: cannot be read any more: {error.strerror}") from None
        if not is_unchanged or len(data) != (stop - start) * self.dtype.itemsize:
            raise RunFailed(f"{self.path}: was modified while it was in use")
        return np.frombuffer(data, self.dtype)

    def blocks(self) -> Iterator[np.ndarray]:
        for start in range(0, self.length, READ_AT_ONCE):
            yield self.read(start, min(start + READ_AT_ONCE, self.length))

    def largest_id(self) -> int:
        """Returns the largest id. Cached on disk, because it reads the whole file."""
        key = [cache.file_sha256(self.path), self.dtype.str, "largest id"]
        return int(cache.memoized(key, lambda: str(max(block.max() for block in self.blocks()))))


def open_token_file(path: Path, vocabulary_size: int) -> TokenFile:
    """Reads a token file's layout. Raises BadInput if the file is unreadable or empty, or has the wrong length."""
    try:
        start = _start(path)
        stat = path.stat()
    except OSError as error:
        raise unreadable(path, error) from None
    if start.startswith(NPY):
        dtype, offset = _npy_layout(path)
    elif int.from_bytes(start[:4], "little") in HEADERS:
        dtype = _type_by_header(start, stat.st_size, path)
        offset = HEADER_BYTES
    else:
        dtype = _bare_type(start, vocabulary_size)
        offset = 0
    length, rest = divmod(stat.st_size - offset, dtype.itemsize)
    if rest:
        raise _wrong_length(path, f"its {stat.st_size:,} bytes are not a whole number of {dtype.name} token ids")
    if not length:
        raise _wrong_length(path, "holds no token ids")
    return TokenFile(path, dtype, offset, length, stat.st_mtime_ns)


def _npy_layout(path: Path) -> tuple[np.dtype, int]:
    """Returns the dtype and byte offset. Signed ids are read as unsigned, so a negative id is out of range."""
    try:
        array = np.load(path, mmap_mode="r", allow_pickle=False)
    except (ValueError, EOFError) as error:
        raise _wrong_length(path, f"is not a complete array of token ids: {first_line(error)}") from None
    if array.dtype.kind not in "iu" or array.ndim != 1:
        message = f"holds {array.dtype.name} of shape {array.shape}, expected one row of integer token ids"
        raise BadInput(Problem(message, str(path)))
    if array.offset + array.nbytes != path.stat().st_size:
        raise _wrong_length(path, f"has extra data after the {len(array):,} token ids that its header declares")
    return np.dtype(array.dtype.str.replace("i", "u")), array.offset


def _type_by_header(start: bytes, size: int, path: Path) -> np.dtype:
    if size < HEADER_BYTES:
        raise _wrong_length(path, f"its {size:,} bytes end inside the header of its token ids")
    magic, version, length = struct.unpack_from("<3i", start)
    known_version, widths = HEADERS[magic]
    if version != known_version:
        raise BadInput(Problem(f"its header of token ids has version {version}, expected {known_version}", str(path)))
    for width in widths:
        if size == HEADER_BYTES + width * length:
            return np.dtype(f"<u{width}")
    expected = HEADER_BYTES + widths[0] * length
    raise _wrong_length(path, f"has {size:,} bytes, but the {length:,} token ids in its header need {expected:,}")


def _bare_type(start: bytes, vocabulary_size: int) -> np.dtype:
    """Infers the dtype of a file without a header from its first bytes.

    Two narrow ids that are misread as one wide id give a large number. So the result is the widest dtype in which
    nearly all ids are small, or else uint16.
    """
    for dtype in (np.dtype("<u8"), np.dtype("<u4")):
        ids: np.ndarray = np.frombuffer(start, dtype, len(start) // dtype.itemsize)
        ids = ids[ids > 0]  # zeros look the same in every dtype
        if len(ids) and np.mean(ids < max(vocabulary_size, 1 << 16)) > 0.9:
            return dtype
    return np.dtype("<u2")


def _wrong_length(path: Path, message: str) -> BadInput:
    return BadInput(Problem(message, str(path), hint="download or write it again"))


def check_ids(file: TokenFile, vocabulary_size: int, hint: str) -> None:
    """Raises BadInput if an id is outside the vocabulary, and names the first such id."""
    if file.largest_id() < vocabulary_size:
        return
    for number, block in enumerate(file.blocks()):
        beyond = np.flatnonzero(block >= vocabulary_size)
        if len(beyond):
            place = f"token {number * READ_AT_ONCE + beyond[0] + 1:,} of {file.length:,} ({file.dtype.name})"
            message = f"{place} has id {block[beyond[0]]}, beyond the tokenizer's vocabulary of {vocabulary_size:,}"
            raise BadInput(Problem(message, str(file.path), hint=hint))


@dataclass(frozen=True)
class Excerpt:
    """`length` consecutive ids of `tokens`, from index `first` on, which are read like a file."""

    tokens: Packed
    first: int
    length: int

    def read(self, start: int, stop: int) -> np.ndarray:
        return np.asarray(self.tokens[self.first + start : self.first + stop])


@dataclass(frozen=True)
class FileTokens:
    """The ids of several files as one lazy sequence. Slicing reads nothing; `np.asarray` reads the ids as uint32.

    bounds: the start index of each file, followed by the total number of ids.
    span: the range of indices that this slice covers.
    """

    files: tuple[TokenFile | Excerpt, ...]
    bounds: tuple[int, ...]
    span: range

    @classmethod
    def of(cls, files: Sequence[TokenFile | Excerpt]) -> FileTokens:
        """Returns the concatenation of all ids of the files."""
        bounds = tuple(accumulate((file.length for file in files), initial=0))
        return cls(tuple(files), bounds, range(bounds[-1]))

    def __len__(self) -> int:
        return len(self.span)

    def __getitem__(self, part: slice) -> FileTokens:
        assert part.step is None
        return FileTokens(self.files, self.bounds, self.span[part])

    def __array__(self, dtype: Any = None, copy: bool | None = None) -> np.ndarray:
        ids = np.empty(len(self), dtype or np.uint32)
        position = self.span.start
        while position < self.span.stop:
            number = bisect_right(self.bounds, position) - 1
            first = self.bounds[number]
            stop = min(self.span.stop, self.bounds[number + 1])
            place = slice(position - self.span.start, stop - self.span.start)
            ids[place] = self.files[number].read(position - first, stop - first)
            position = stop
        return ids


Packed = np.ndarray | FileTokens  # 1-D token ids
