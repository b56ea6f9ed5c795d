"""Atomic file writes: write a temporary file in the same folder, flush it to disk, then rename it."""

import contextlib
import errno
import hashlib
import json
import os
import re
import secrets
import tempfile
from collections.abc import Iterator
from functools import lru_cache
from pathlib import Path
from typing import Any

from actbench.errors import BadInput, Problem


@contextlib.contextmanager
def replacing(path: Path) -> Iterator[Path]:
    """Yields a temporary path in the same folder; on success it becomes `path`, on any error it is removed.

    A replaced file keeps its permissions, and a new one follows the umask.
    """
    if path.is_dir():
        raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), str(path))
    temporary = path.with_name(f".{path.name}.{secrets.token_hex(4)}.partial")
    temporary.touch(exist_ok=False)
    try:
        with naming(path):
            mode = (path if path.is_file() else temporary).stat().st_mode
            yield temporary
            flush(temporary)
            temporary.chmod(mode)  # last, because safetensors makes its files private
            temporary.replace(path)
            flush(path.parent)
    finally:
        temporary.unlink(missing_ok=True)


def check_new(folder: Path) -> None:
    if folder.exists() and (not folder.is_dir() or any(folder.iterdir())):
        raise BadInput(Problem("exists already and is not empty", str(folder), hint="give a new folder"))


@contextlib.contextmanager
def new_folder(folder: Path) -> Iterator[Path]:
    """Yields a temporary folder; on success it becomes `folder`, on any error it is removed."""
    folder = folder.resolve()  # "." has no name
    folder.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=f".{folder.name}.", dir=folder.parent) as staging, naming(folder):
        temporary = Path(staging) / folder.name
        temporary.mkdir()
        yield temporary
        temporary.rename(folder)


@contextlib.contextmanager
def naming(path: Path) -> Iterator[None]:
    """Re-raises a failed write as an OSError that names `path`. The error from a full disk has no file name.

    Some libraries wrap the OSError: torch raises a RuntimeError with the OSError as its `__context__`, and safetensors
    and tokenizers give only the errno, in the error message.
    """
    try:
        yield
    except Exception as error:
        cause = error.__context__ if isinstance(error, RuntimeError) else error
        number = re.search(r"\(os error (\d+)\)", str(error))
        if number:
            cause = OSError(int(number[1]), os.strerror(int(number[1])))
        if not isinstance(cause, OSError):
            raise
        cause.filename = cause.filename or str(path)
        raise cause from None


def append(path: Path, text: str) -> None:
    """Adds UTF-8 text at a file's end, in one write."""
    with naming(path), path.open("a", encoding="utf-8") as file:
        file.write(text)


def write_bytes(path: Path, data: bytes) -> None:
    with replacing(path) as temporary:
        temporary.write_bytes(data)


def write_text(path: Path, text: str) -> None:
    """Writes UTF-8 text atomically. Undecodable bytes from a file name are written as backslash escapes, as in JSON."""
    write_bytes(path, text.encode(errors="backslashreplace"))


def write_json(path: Path, data: Any) -> None:
    """Writes indented JSON atomically. NaN is refused: it is not JSON."""
    write_text(path, json.dumps(data, indent=1, allow_nan=False, ensure_ascii=False) + "\n")


def sha256(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def sha256_once(path: Path) -> str:
    """The file's SHA-256 in hex. A process reads an unchanged file only once."""
    state = path.stat()
    return _sha256_of_version(path, state.st_mtime_ns, state.st_ctime_ns, state.st_size, state.st_ino)


@lru_cache(maxsize=4096)
def _sha256_of_version(path: Path, *version: int) -> str:
    return sha256(path)


def flush(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
