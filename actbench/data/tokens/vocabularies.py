"""Tokenizers that come with token files in other formats: nanoGPT's meta.pkl, and SentencePiece's .model."""

import io
import pickle
import struct
from collections import defaultdict
from typing import Any, NoReturn

from tokenizers import AddedToken, Regex, Tokenizer, decoders, models, normalizers

from actbench.data.tokens.special_tokens import SpecialTokens


class _DataUnpickler(pickle.Unpickler):
    """Reads numbers, strings and containers. A pickle can run code only through a class or function that it names."""

    def find_class(self, module: str, name: str) -> NoReturn:
        raise pickle.UnpicklingError(f"it holds {module}.{name}, and only plain data is read from a pickle")


def from_meta(content: bytes) -> Tokenizer:
    """Returns the tokenizer of nanoGPT's meta.pkl: a token for each character. Raises ValueError or pickle's errors."""
    meta = _DataUnpickler(io.BytesIO(content)).load()
    ids = meta.get("stoi") if isinstance(meta, dict) else None
    if not isinstance(ids, dict) or not ids:
        raise ValueError("it has no 'stoi', the id of each character")
    for character, number in ids.items():
        if not isinstance(character, str) or len(character) != 1 or type(number) is not int:
            raise ValueError(f"'stoi' must give ids to single characters, and has {character!r}: {number!r}")
    tokenizer = Tokenizer(models.BPE(ids, []))
    tokenizer.decoder = decoders.Fuse()
    return tokenizer


# The numbers of fields and values in sentencepiece_model.proto (google/sentencepiece).
PIECES, TRAINER, NORMALIZER = 1, 2, 3  # of the model
TEXT, SCORE, TYPE = 1, 2, 3  # of a piece
ALGORITHM, START_ID, END_ID, PADDING_ID = 3, 41, 42, 43  # of the trainer
CHARACTER_MAP, ADDS_SPACE, JOINS_SPACES = 2, 3, 4  # of the normaliser
NORMAL, UNKNOWN, CONTROL, USER_DEFINED, BYTE = 1, 2, 3, 4, 6  # types of pieces
UNIGRAM, BPE = 1, 2  # algorithms
SPACE = "\N{LOWER ONE EIGHTH BLOCK}"

# The wire types of protocol buffers, which say how a field's value is stored.
VARINT = 0
WITH_LENGTH = 2
FIXED_SIZES = {1: 8, 5: 4}  # in bytes

Fields = defaultdict[int, list[Any]]


def from_sentencepiece(content: bytes) -> tuple[Tokenizer, SpecialTokens]:
    """Returns the tokenizer of a SentencePiece model, BPE or unigram, and its special tokens. Raises ValueError."""
    model = _fields(content)
    pieces = [_fields(piece) for piece in model[PIECES]]
    if not pieces:
        raise ValueError("it is no SentencePiece model")
    trainer, rules = _fields(_value(model, TRAINER, b"")), _fields(_value(model, NORMALIZER, b""))
    tokens = [_value(piece, TEXT, b"").decode() for piece in pieces]
    scores = [struct.unpack("<f", _value(piece, SCORE, bytes(4)))[0] for piece in pieces]
    types = [_value(piece, TYPE, NORMAL) for piece in pieces]

    tokenizer = Tokenizer(_model(_value(trainer, ALGORITHM, UNIGRAM), tokens, scores, types))
    _set_spacing(tokenizer, rules)
    for token, kind in zip(tokens, types, strict=True):
        if kind in (UNKNOWN, CONTROL, USER_DEFINED):
            tokenizer.add_tokens([AddedToken(token, special=kind != USER_DEFINED, normalized=False)])
    by_id = dict(enumerate(tokens))
    start = by_id.get(_value(trainer, START_ID, 1))
    end = by_id.get(_value(trainer, END_ID, 2))
    padding = by_id.get(_value(trainer, PADDING_ID, -1))
    return tokenizer, SpecialTokens(start, end, padding)


def _model(algorithm: int, tokens: list[str], scores: list[float], types: list[int]) -> models.Model:
    unknown, has_bytes = types.index(UNKNOWN), BYTE in types
    if algorithm == UNIGRAM:
        return models.Unigram(list(zip(tokens, scores, strict=True)), unknown, has_bytes)
    if algorithm != BPE:
        raise ValueError("of SentencePiece's models, only BPE and unigram are read")
    # SentencePiece stores no merges: it joins the two neighbours that make the piece with the highest score.
    normal = {token: score for token, score, kind in zip(tokens, scores, types, strict=True) if kind == NORMAL}
    merges = []
    for token in sorted(normal, key=normal.__getitem__, reverse=True):
        for cut in range(1, len(token)):
            left, right = token[:cut], token[cut:]
            if left in normal and right in normal:
                merges.append((left, right))
    ids = {token: number for number, token in enumerate(tokens)}
    return models.BPE(ids, merges, unk_token=tokens[unknown], fuse_unk=True, byte_fallback=has_bytes)


def _set_spacing(tokenizer: Tokenizer, rules: Fields) -> None:
    """Sets how the tokenizer normalises a text and marks its spaces, and how it undoes that."""
    steps: list[normalizers.Normalizer] = []
    if character_map := _value(rules, CHARACTER_MAP, b""):
        steps.append(normalizers.Precompiled(character_map))
    if _value(rules, JOINS_SPACES, True):
        steps += [normalizers.Replace(Regex(r"\A +| +\z"), ""), normalizers.Replace(Regex(" {2,}"), " ")]
    undo = [decoders.Replace(SPACE, " "), decoders.ByteFallback(), decoders.Fuse()]
    if _value(rules, ADDS_SPACE, True):
        steps.append(normalizers.Prepend(" "))
        undo.append(decoders.Strip(" ", left=1))
    tokenizer.normalizer = normalizers.Sequence([*steps, normalizers.Replace(" ", SPACE)])
    tokenizer.decoder = decoders.Sequence(undo)


def _value(fields: Fields, number: int, default: Any) -> Any:
    return fields[number][-1] if fields[number] else default


def _fields(message: bytes) -> Fields:
    """Parses one level of a protocol buffer: the values of each field, as integers or bytes. Raises ValueError."""
    fields: Fields = defaultdict(list)
    stream = io.BytesIO(message)
    while stream.tell() < len(message):
        number, wire_type = divmod(_varint(stream), 8)
        if wire_type == VARINT:
            fields[number].append(_varint(stream))
            continue
        size = _varint(stream) if wire_type == WITH_LENGTH else FIXED_SIZES.get(wire_type)
        if size is None or stream.tell() + size > len(message):
            raise ValueError("it is no whole SentencePiece model")
        fields[number].append(stream.read(size))
    return fields


def _varint(stream: io.BytesIO) -> int:
    """Reads an integer: seven bits a byte, the lowest first, and the eighth set in all but the last."""
    value = shift = 0
    while byte := stream.read(1):
        value |= (byte[0] & 0x7F) << shift
        shift += 7
        if byte[0] < 0x80:
            return value
    raise ValueError("it is no whole SentencePiece model")
