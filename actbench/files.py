"""Reads users' files. Text is UTF-8, and the extension says whether a file is compressed.

Every package reads user text through this module, so that a file is decoded the same way everywhere.
"""

import contextlib
import gzip
import io
import json
import os
import re
import zlib
from collections.abc import Iterator
from compression import zstd
from pathlib import Path
from typing import Any, TextIO

from actbench.errors import BadInput, Problem, strip_control_chars

RUNS = Path("runs")  # the folder of runs, unless $ACTBENCH_RUNS or an argument names another
COMPRESSED = (".gz", ".zst")

_LFS_POINTER = b"version https://git-lfs.github.com/spec/"
_FORMULA = re.compile(r"\s*[=+\-@＝＋－＠].", re.DOTALL)  # a spreadsheet would evaluate such a cell as a formula
_MAX_NULS = 4  # in the first kilobyte of a text file


def reject_lfs_pointer(start: bytes, path: Path) -> None:
    if start.startswith(_LFS_POINTER):
        hint = "fetch it with: git lfs pull"
        raise BadInput(Problem("is a Git LFS pointer, not the file itself", str(path), hint=hint))


def user_path(name: str | Path) -> Path:
    """Returns the path with a leading ~ expanded. If ~name is not a user's home, as in ~data, it is left unchanged."""
    return Path(os.path.expanduser(name))  # noqa: PTH111 (Path.expanduser raises for an unknown user)


def runs_folder(given: str | Path | None) -> Path:
    return user_path(given or os.environ.get("ACTBENCH_RUNS") or RUNS)


def no_folder(name: str | Path, hint: str) -> BadInput:
    return BadInput(Problem(why_no_folder(name), str(name), hint=hint))


def why_no_folder(name: str | Path) -> str:
    return "is a file, not a folder" if user_path(name).exists() else "no such folder"


def read_text(path: Path) -> str:
    """Returns a file's text, each line ended by `\\n`. Raises BadInput for an unreadable file."""
    with open_text(path) as file:
        return file.read()


def read_json(path: Path) -> Any:
    return parse_json(read_text(path), path)


def read_object(path: Path) -> dict[str, Any]:
    data = read_json(path)
    if not isinstance(data, dict):
        raise BadInput(Problem("not a JSON object", str(path)))
    return data


def parse_json(text: str, path: object, first_line: int = 1) -> Any:
    """Parses JSON text that starts at `first_line` of a file. Raises BadInput, naming the line at fault."""
    try:
        return json.loads(text)
    except json.JSONDecodeError as error:
        where = f"{path}:{first_line + error.lineno - 1}"
        message = f"not JSON: {error.msg.removesuffix(' at')} at character {error.colno}"
        raise BadInput(Problem(message, where)) from None
    except (ValueError, RecursionError) as error:  # a number with thousands of digits, or too deep nesting
        raise BadInput(Problem(f"JSON that cannot be read: {error}", f"{path}:{first_line}")) from None


@contextlib.contextmanager
def open_text(path: Path, newline: str | None = None) -> Iterator[TextIO]:
    """Opens a file as UTF-8 text, decompressing it if needed; `newline` as in `open`.

    Raises BadInput, on opening or while reading, for a missing, damaged or non-text file.
    """
    hint = "save it as UTF-8 text; unpack an archive, unless it is .gz or .zst"
    with open_bytes(path) as file:
        # NUL is valid UTF-8, so a tar archive or UTF-16 without a byte-order mark would pass for text.
        if file.peek()[:1024].count(0) > _MAX_NULS:
            raise BadInput(Problem("is not UTF-8 text, but UTF-16, binary or damaged", str(path), hint=hint))
        try:
            yield io.TextIOWrapper(file, "utf-8-sig", newline=newline)
        except UnicodeDecodeError as error:
            context = error.object[max(0, error.start - 20) : error.end + 20].decode(errors="replace")
            message = f"byte 0x{error.object[error.start]:02x} is not UTF-8, in {context!r}"
            raise BadInput(Problem(message, str(path), hint=hint)) from None


@contextlib.contextmanager
def open_bytes(path: Path) -> Iterator[io.BufferedReader]:
    """Opens a file as bytes, decompressing it if needed. Raises BadInput for a missing or damaged file."""
    try:
        with _decompressed(path) as stream:
            file = io.BufferedReader(stream)
            reject_lfs_pointer(file.peek(), path)
            yield file
    except FileNotFoundError:
        raise BadInput(Problem("no such file", str(path))) from None
    except (OSError, EOFError, zlib.error, zstd.ZstdError) as error:
        raise unreadable(path, error) from None


def _decompressed(path: Path) -> Any:
    suffix = path.suffix.lower()
    if suffix in (".gz", ".gzip"):
        return gzip.open(path)
    if suffix in (".zst", ".zstd"):
        return zstd.open(path)
    return path.open("rb", buffering=0)


def csv_cell(value: Any) -> Any:
    """Prevents CSV injection: text that a spreadsheet would evaluate gets a leading apostrophe."""
    if not isinstance(value, str):
        return value
    text = strip_control_chars(value)
    try:
        float(text)
    except ValueError:
        return f"'{text}" if _FORMULA.match(value) else text
    return text


def unreadable(path: Path, error: Exception) -> BadInput:
    reason = getattr(error, "strerror", None) or error
    return BadInput(Problem(f"cannot be read: {reason}", str(path)))
