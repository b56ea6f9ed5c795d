"""Makes standard output and error safe for any terminal or file."""

from __future__ import annotations

import codecs
import contextlib
import io
import sys
from collections.abc import Iterator

from actbench.errors import plain

# ASCII fallbacks for characters that actbench prints and legacy encodings lack.
LIKENESSES = dict(zip("−–—─━…×→Δ", "-----.x>d", strict=True)) | {"±": "+-"}


class PlainOutput(io.TextIOWrapper):
    """A stream that escapes control characters, so that a name cannot inject terminal sequences."""

    def write(self, text: str) -> int:
        """Writes the text."""
        return super().write(plain(text))


def _ascii_fallback(error: UnicodeError) -> tuple[str, int]:
    assert isinstance(error, UnicodeEncodeError)
    return "".join(LIKENESSES.get(character, "?") for character in error.object[error.start : error.end]), error.end


codecs.register_error("likeness", _ascii_fallback)


@contextlib.contextmanager
def plain_output() -> Iterator[None]:
    """Escapes control characters on stdout, and replaces characters that stdout or stderr cannot encode.

    Live displays need control sequences, so they write to `sys.__stdout__`.
    """
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):  # None where it is closed
            stream.reconfigure(errors="likeness")
    original = sys.stdout
    if not isinstance(original, io.TextIOWrapper):
        yield
        return
    original.flush()
    output = PlainOutput(original.buffer, original.encoding, "likeness", line_buffering=original.line_buffering)
    output.reconfigure(write_through=original.write_through)
    sys.stdout = output
    try:
        yield
    finally:
        sys.stdout = original
        output.detach()  # writes what is left, and leaves the stream open
