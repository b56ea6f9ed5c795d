"""Tokenizers that come with token files in other formats: nanoGPT's meta.pkl, and SentencePiece's .model."""

import io
import pickle
from typing import Any, NoReturn

from tokenizers import AddedToken, Regex, Tokenizer, decoders, models, normalizers

from actbench.data.tokens.special_tokens import SpecialTokens

# Values of the enums in sentencepiece_model.proto (google/sentencepiece).
NORMAL, UNKNOWN, CONTROL, USER_DEFINED, BYTE = 1, 2, 3, 4, 6  # token types
UNIGRAM, BPE = 1, 2  # algorithms
SPACE = "\N{LOWER ONE EIGHTH BLOCK}"


class _DataUnpickler(pickle.Unpickler):
    """Reads numbers, strings and containers. A pickle can run code only through a class or function that it names."""

    def find_class(self, module: str, name: str) -> NoReturn:
        raise pickle.UnpicklingError(f"it holds {module}.{name}, and only plain data is read from a pickle")


def from_meta(content: bytes) -> Tokenizer:
    """Returns the tokenizer of nanoGPT's meta.pkl: one token per character. Raises ValueError or pickle's errors."""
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


def from_sentencepiece(content: bytes) -> tuple[Tokenizer, SpecialTokens]:
    """Returns the tokenizer of a SentencePiece model, BPE or unigram, and its special tokens.

    Raises ValueError, or protobuf's DecodeError.
    """
    from transformers.convert_slow_tokenizer import import_protobuf

    model = import_protobuf().ModelProto.FromString(content)
    if not model.pieces:
        raise ValueError("it is not a SentencePiece model")
    tokens = [piece.piece for piece in model.pieces]
    scores = [piece.score for piece in model.pieces]
    types = [piece.type for piece in model.pieces]
    trainer = model.trainer_spec

    tokenizer = Tokenizer(_model(trainer.model_type, tokens, scores, types))
    _set_spacing(tokenizer, model.normalizer_spec)
    for token, kind in zip(tokens, types, strict=True):
        if kind in (UNKNOWN, CONTROL, USER_DEFINED):
            tokenizer.add_tokens([AddedToken(token, special=kind != USER_DEFINED, normalized=False)])
    by_id = dict(enumerate(tokens))
    return tokenizer, SpecialTokens(by_id.get(trainer.bos_id), by_id.get(trainer.eos_id), by_id.get(trainer.pad_id))


def _model(algorithm: int, tokens: list[str], scores: list[float], types: list[int]) -> models.Model:
    unknown, has_bytes = types.index(UNKNOWN), BYTE in types
    if algorithm == UNIGRAM:
        return models.Unigram(list(zip(tokens, scores, strict=True)), unknown, has_bytes)
    if algorithm != BPE:
        raise ValueError("of SentencePiece's models, only BPE and unigram are supported")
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


def _set_spacing(tokenizer: Tokenizer, rules: Any) -> None:
    """Sets how the tokenizer normalises a text and marks its spaces, and how it undoes that."""
    steps: list[normalizers.Normalizer] = []
    if rules.precompiled_charsmap:
        steps.append(normalizers.Precompiled(rules.precompiled_charsmap))
    if rules.remove_extra_whitespaces:
        steps += [normalizers.Replace(Regex(r"\A +| +\z"), ""), normalizers.Replace(Regex(" {2,}"), " ")]
    undo = [decoders.Replace(SPACE, " "), decoders.ByteFallback(), decoders.Fuse()]
    if rules.add_dummy_prefix:
        steps.append(normalizers.Prepend(" "))
        undo.append(decoders.Strip(" ", left=1))
    tokenizer.normalizer = normalizers.Sequence([*steps, normalizers.Replace(" ", SPACE)])
    tokenizer.decoder = decoders.Sequence(undo)
