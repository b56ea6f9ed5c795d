"""Reduces UTF-8 text to its letters, so that texts can be compared regardless of case, white space and punctuation.

Digits and symbols such as + count as letters. Each letter becomes a code of one byte, whatever its script.
"""

import unicodedata
import zlib

import numpy as np

END = b"\xff"  # follows each document. UTF-8 has no such byte
IGNORED, SENTENCE_END, DOCUMENT_END, FIRST_LETTER, _NOT_YET_KNOWN = 0, 1, 2, 3, 255  # the codes of characters
_ACCENTS = dict.fromkeys(range(0x300, 0x370))


def _code(character: str) -> int:
    folded = unicodedata.normalize("NFKD", character).casefold().translate(_ACCENTS)
    if folded.startswith(tuple("\n.!?\u3002\u0964\u061f")):  # the last three are Chinese, Hindi and Arabic
        return SENTENCE_END
    if not folded or unicodedata.category(character).startswith(("P", "Z", "C", "Sk")):  # Sk: ` as a quotation mark
        return IGNORED
    number = ord(folded) if len(folded) == 1 else zlib.crc32(folded.encode())
    return FIRST_LETTER + number % (_NOT_YET_KNOWN - FIRST_LETTER)


_BYTE_CODES = bytes([*(_code(chr(byte)) for byte in range(128)), *[IGNORED] * 127, DOCUMENT_END])
IGNORED_ASCII = bytes(byte for byte in range(128) if _BYTE_CODES[byte] == IGNORED)
_character_codes = np.full(0x110000, _NOT_YET_KNOWN, np.uint8)  # by code point; filling all of it would take seconds


def codes(text: bytes) -> np.ndarray:
    """Returns a code for each byte. A character of several bytes has its code at the first, and the rest is IGNORED."""
    result = np.frombuffer(bytearray(text.translate(_BYTE_CODES)), np.uint8)
    # UTF-8 is decoded here because `bytes.decode` does not tell where each character was.
    data = np.frombuffer(text + bytes(3), np.uint8)
    starts = np.flatnonzero((data >= 0xC0) & (data < 0xF5))
    first, second, third, fourth = (data[starts + offset].astype(np.int32) & 0x3F for offset in range(4))
    n_bytes = 2 + (first >= 0x20) + (first >= 0x30)
    bits = (first & (0x7F >> n_bytes)) << 18 | second << 12 | third << 6 | fourth
    points = np.minimum(bits >> 6 * (4 - n_bytes), 0x10FFFF)  # token files may hold invalid UTF-8
    for point in set(points[_character_codes[points] == _NOT_YET_KNOWN].tolist()):
        _character_codes[point] = _code(chr(point))
    result[starts] = _character_codes[points]
    return result


def letters_of(text: bytes) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Returns a text's letters, and the offsets among them that bound its sentences (or lines) and its documents."""
    kept = codes(text).tobytes().replace(bytes([IGNORED]), b"")  # several times faster than a boolean mask
    with_ends = np.frombuffer(kept, np.uint8)
    letters = np.frombuffer(kept.replace(bytes([SENTENCE_END]), b"").replace(bytes([DOCUMENT_END]), b""), np.uint8)
    ends = np.flatnonzero(with_ends < FIRST_LETTER)
    bounds = ends - np.arange(len(ends))
    return letters, np.r_[0, bounds, len(letters)], np.r_[0, bounds[with_ends[ends] == DOCUMENT_END], len(letters)]
