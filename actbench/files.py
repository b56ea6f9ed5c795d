"""Reads users' text files, also compressed ones, in UTF-8 or the encoding that a byte-order mark names.

Every package reads user text through this module, so that a file is decoded the same way everywhere.
"""

import codecs
import contextlib
import gzip
import io
import json
import os
import re
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any, TextIO

from actbench.errors import BadInput, Problem, plain

RUNS = Path("runs")  # the folder of runs, unless $ACTBENCH_RUNS or an argument names another
COMPRESSED = {".gz": b"\x1f\x8b", ".zst": b"\x28\xb5\x2f\xfd"}  # suffixes and their magic bytes

_MARKS = {
    codecs.BOM_UTF8: "utf-8-sig",
    codecs.BOM_UTF32_LE: "utf-32",  # must precede UTF-16's mark, which is a prefix of it
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}
_NO_TEXT = {  # keyed by (offset, magic bytes)
    (0, b"PK\x03\x04"): "a zip archive or an office document",
    (0, b"%PDF"): "a PDF",
    (0, b"BZh"): "compressed with bzip2",
    (0, b"\xfd7zXZ"): "compressed with xz",
    (257, b"ustar\0"): "a tar archive",
    (257, b"ustar  \0"): "a tar archive",  # GNU's
}
_LFS_POINTER = b"version https://git-lfs.github.com/spec/"
_NO_LETTER = re.compile(r"[\x00-\x08\x0e-\x1a\ufffd]")  # what UTF-16 is full of, read as UTF-8
_FORMULA = re.compile(r"\s*[=+\-@＝＋－＠].", re.DOTALL)  # a spreadsheet would evaluate such a cell as a formula
MAX_ROW = 100_000_000  # characters of a table's row or a line of JSON, which is held in memory as a whole
_START = 4096  # bytes inspected to detect a file's type


def reject_lfs_pointer(start: bytes, path: Path) -> None:
    """Raises BadInput if the file, which begins with `start`, is a Git LFS pointer."""
    if start.startswith(_LFS_POINTER):
        hint = "fetch it with: git lfs pull"
        raise BadInput(Problem("is a Git LFS pointer, not the file itself", str(path), hint=hint))


def user_path(name: str | Path) -> Path:
    """Returns the path with its leading ~ expanded. One that names no home, as in ~data, stays."""
    return Path(os.path.expanduser(name))  # noqa: PTH111 (Path.expanduser raises for those)


def runs_folder(given: str | Path | None) -> Path:
    """Returns the folder of runs that a command would use: the given one, or else $ACTBENCH_RUNS, or else `runs`."""
    return user_path(given or os.environ.get("ACTBENCH_RUNS") or RUNS)


def no_folder(name: str | Path, hint: str) -> BadInput:
    """Returns the error for a path that should be a folder."""
    return BadInput(Problem(why_no_folder(name), str(name), hint=hint))


def why_no_folder(name: str | Path) -> str:
    """Says what is at a path that is not a folder."""
    return "is a file, not a folder" if user_path(name).exists() else "no such folder"


def read_text(path: Path) -> str:
    """Returns a file's text, each line ended by `\\n`. Raises BadInput for an unreadable file, naming the line."""
    with open_text(path) as file:
        return file.read()


def read_json(path: Path) -> Any:
    """Returns the data of a JSON file. Raises BadInput as `read_text`, and naming the line at which it is not JSON."""
    return parse_json(read_text(path), path)


def read_object(path: Path) -> dict[str, Any]:
    """Returns the object in a JSON file. Raises BadInput as `read_json`, and for other data."""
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


def too_long(what: str, where: str) -> BadInput:
    """The error for a row that has more than MAX_ROW characters."""
    hint = "give each document a line of its own, as jq -c '.[]' does with a JSON list, or save the text as .txt"
    return BadInput(Problem(f"{what} has more than {MAX_ROW:,} characters, the limit for one row", where, hint=hint))


class _BoundedLines(io.TextIOWrapper):
    """A text file that refuses a line of more than MAX_ROW characters, before it has read the rest of it."""

    def __init__(self, file: io.BufferedReader, encoding: str, newline: str | None, path: Path):
        super().__init__(file, encoding, newline=newline)
        self.path, self.n_lines = path, 0

    def readline(self, size: int = -1, /) -> str:  # type: ignore[override]  # as TextIOWrapper's own
        """Iterating over the file calls this too. A caller that gives a `size` takes long lines in parts."""
        if size >= 0:
            return super().readline(size)
        line = super().readline(MAX_ROW + 1)
        self.n_lines += 1
        if len(line) > MAX_ROW:
            raise too_long("the line", f"{self.path}:{self.n_lines}")
        return line


@contextlib.contextmanager
def open_text(path: Path, newline: str | None = None) -> Iterator[TextIO]:
    """Opens a file as text, decompressing it if needed; `newline` as in `open`.

    Raises BadInput, on opening or while reading, for a missing, damaged or non-text file.
    """
    with open_bytes(path) as file:
        start = file.peek(_START)[:_START]
        encoding = next((encoding for mark, encoding in _MARKS.items() if start.startswith(mark)), "utf-8")
        if start and not any(start):  # typical after a power cut
            raise BadInput(Problem("damaged: it begins with nothing but zero bytes", str(path)))
        n_odd = len(_NO_LETTER.findall(start.decode(errors="replace"))) if 0 in start else 0
        if encoding == "utf-8" and n_odd * 50 > len(start):  # more than a stray NUL
            kind = max("UTF-16LE", "UTF-16BE", key=lambda kind: _ascii_counts(start.decode(kind, "replace")))
            message = "holds NUL characters, as UTF-16 without a byte-order mark does, or a binary file"
            raise BadInput(Problem(message, f"{path}:1", hint=_save_as_utf8(kind)))
        try:
            yield _BoundedLines(file, encoding, newline, path)
        except UnicodeDecodeError as error:
            raise _undecodable(path, error) from None


def _ascii_counts(text: str) -> tuple[int, int]:
    """Counts ASCII white space, and all ASCII characters. UTF-16 read in the wrong byte order has few of either."""
    return text.count(" ") + text.count("\n"), sum(map(str.isascii, text))


@contextlib.contextmanager
def open_bytes(path: Path) -> Iterator[io.BufferedReader]:
    """Opens a file as bytes, decompressing it if needed. Raises BadInput as `open_text` does."""
    try:
        with contextlib.ExitStack() as stack:
            file = stack.enter_context(path.open("rb"))
            start = file.peek(4)
            name = "" if start.startswith(b"PAR1") else path.name.lower()  # a .parquet.gz is compressed inside
            kinds = [kind for kind, magic in COMPRESSED.items() if name.endswith(kind) or start.startswith(magic)]
            if kinds == [".gz"]:
                if start and not start.startswith(COMPRESSED[".gz"]):
                    hint = "if a browser has unpacked it, remove .gz from its name"
                    raise BadInput(Problem("not a gzip file", str(path), hint=hint))
                file = io.BufferedReader(gzip.GzipFile(fileobj=file))
            elif kinds:
                import pyarrow

                stream = stack.enter_context(pyarrow.input_stream(str(path), compression="zstd"))
                file = io.BufferedReader(stream)
            start = file.peek(_START)
            reject_lfs_pointer(start, path)
            for (offset, magic), kind in _NO_TEXT.items():
                if start.startswith(magic, offset):
                    hint = "unpack it, or save its text as .txt in UTF-8"
                    raise BadInput(Problem(f"is {kind}", str(path), hint=hint))
            yield file
    except (EOFError, zlib.error, gzip.BadGzipFile) as error:
        raise BadInput(Problem(f"not a whole gzip file: {error}", str(path))) from None
    except FileNotFoundError:
        raise BadInput(Problem("no such file", str(path))) from None
    except OSError as error:
        if "too much memory" in str(error):
            hint = f"compress it again: zstd -dc --long=31 {path.name} | zstd -o new-{path.name}"
            raise BadInput(Problem("its zstd window is too long to be read", str(path), hint=hint)) from None
        if error.errno is None:  # raised by the decompressor, not the OS
            raise BadInput(Problem(f"not a whole zstd file: {error}", str(path))) from None
        raise unreadable(path, error) from None


def csv_cell(value: Any) -> Any:
    """Prevents CSV injection: text that a spreadsheet would evaluate gets a leading apostrophe."""
    if not isinstance(value, str):
        return value
    text = plain(value)
    try:
        float(text)
    except ValueError:
        return f"'{text}" if _FORMULA.match(value) else text
    return text


def unreadable(path: Path, error: OSError) -> BadInput:
    """Converts an OSError to a BadInput."""
    return BadInput(Problem(f"cannot be read: {error.strerror or error}", str(path)))


def _undecodable(path: Path, error: UnicodeDecodeError) -> BadInput:
    """Returns an error that names the first line that cannot be decoded."""
    if error.encoding.lower() != "utf-8":
        return BadInput(Problem(f"does not match its byte-order mark: {error}", str(path)))
    with open_bytes(path) as file:
        decoder, number = codecs.getincrementaldecoder("utf-8")(), 1
        while line := file.readline(1 << 20):  # a long line in parts
            try:
                decoder.decode(line, final=not file.peek(1))
                number += line.endswith(b"\n")
            except UnicodeDecodeError as fault:
                message = f"byte 0x{fault.object[fault.start]:02x} is not UTF-8"
                is_western = not re.search(rb"[\x80-\xff]{3}", line)  # iconv would garble other scripts silently
                hint = _save_as_utf8("WINDOWS-1252" if is_western else "ITS-ENCODING")
                return BadInput(Problem(message, f"{path}:{number}", hint=hint))
    return BadInput(Problem(str(error), str(path)))


def _save_as_utf8(encoding: str) -> str:
    return f"save it as UTF-8, for example with: iconv -f {encoding} -t UTF-8"
