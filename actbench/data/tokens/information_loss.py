"""Measures the information that tokenisation loses: unknown characters, case, white space and combining marks.

Combining marks, or "marks" for short, are Unicode characters such as accents that attach to the preceding letter.
"""

import re
import unicodedata
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any, TypedDict

import numpy as np
from tokenizers import Tokenizer

from actbench.data.corpus.documents import BLOCK
from actbench.data.tokens.token_corpus import text_bytes
from actbench.data.tokens.token_files import Packed
from actbench.data.tokens.tokenizer import drops_characters, encoder_specials
from actbench.errors import BadInput, Problem
from actbench.messages import log

MAX_UNKNOWN = 0.2  # with a larger fraction of unknown tokens, a loss or a score mostly measures the tokenizer
TOLERATED_UNKNOWN = 0.01  # a smaller fraction of unknown tokens is usual, and is not reported
NEGLIGIBLE = 0.001  # a smaller lost fraction is ignored. The accents of loan words in English stay below it

_NOT_ASCII = re.compile(r"[^\x00-\x7f]")


class RemovedMarks(TypedDict):
    """The fraction of characters that lose a combining mark, and a description of the most frequent case."""

    share: float
    example: str


def unknown_share(tokenizer: Tokenizer, tokens: Packed, n_bytes: int | None = None) -> float:
    """Returns the fraction of the tokens that are [UNK].

    A tokenizer without [UNK] may drop characters instead. If `n_bytes`, the size of the original text, is given, the
    fraction of dropped bytes is returned for such a tokenizer.
    """
    if n_bytes and drops_characters(tokenizer):
        return max(0.0, 1 - text_bytes(tokenizer, tokens) / n_bytes)
    unknown = tokenizer.token_to_id(getattr(tokenizer.model, "unk_token", None) or encoder_specials(tokenizer).unknown)
    count = 0
    for start in range(0, len(tokens), BLOCK):
        count += int((np.asarray(tokens[start : start + BLOCK]) == unknown).sum())
    return count / max(1, len(tokens))


def may_lose_text(tokenizer: Tokenizer) -> bool:
    """Returns whether the tokenizer is lossy for some inputs."""
    probe = "\N{CJK UNIFIED IDEOGRAPH-2A6A5}"  # a character too rare for any vocabulary
    is_kept = probe in tokenizer.decode(tokenizer.encode(probe, add_special_tokens=False).ids)
    return not is_kept or drops_characters(tokenizer) or bool(ignored_differences(tokenizer))


def lost_parts(tokenizer: Tokenizer, unknown: float) -> list[str]:
    """Lists what the tokenizer loses, given a corpus' `unknown_share`. The model spends no bits on predicting these."""
    lost = ignored_differences(tokenizer)
    return [*lost, "unknown characters"] if unknown > NEGLIGIBLE else lost


def ignored_differences(tokenizer: Tokenizer) -> list[str]:
    """Lists which of case, accents and white space the tokenizer ignores."""

    def are_same(first: str, second: str) -> bool:
        return bool(tokenizer.encode(first).ids == tokenizer.encode(second).ids)

    is_ignored = {
        "case": are_same("The sea", "the sea"),
        "accents": are_same("caf\N{LATIN SMALL LETTER E WITH ACUTE}", "cafe"),
        "white space": are_same("the  sea", "the sea") or are_same("the\nsea", "the sea"),
    }
    return [name for name in is_ignored if is_ignored[name]]


def removed_marks(tokenizer: Tokenizer, texts: Iterable[str]) -> RemovedMarks | None:
    """Measures the combining marks that the tokenizer removes from the texts. Returns None if they are negligible.

    An uncased BERT tokenizer removes every non-spacing mark: accents, but also Japanese voicing marks and Hindi vowels.
    """
    if tokenizer.normalizer is None:
        return None
    normalised = tokenizer.normalizer.normalize_str
    counts: Counter[str] = Counter()
    n_characters = 0
    for text in texts:
        counts.update(_NOT_ASCII.findall(text))
        n_characters += len(text)
    changed: Counter[str] = Counter()
    for character, count in counts.items():
        if _n_marks(normalised(character)) < _n_marks(character):
            changed[character] = count
    if changed.total() <= NEGLIGIBLE * n_characters:
        return None
    ((commonest, _),) = changed.most_common(1)
    if rest := normalised(commonest).strip():
        example = f"{commonest} becomes {rest}"
    else:
        example = f"the {unicodedata.name(commonest).lower()} is dropped"
    return {"share": changed.total() / n_characters, "example": example}


def _n_marks(text: str) -> int:
    """Counts combining marks. Variation selectors are left out: they only choose how an emoji is drawn."""
    marks = [part for part in unicodedata.normalize("NFD", text) if unicodedata.category(part).startswith("M")]
    return sum("VARIATION SELECTOR" not in unicodedata.name(mark) for mark in marks)


def warn_of_marks(marks: RemovedMarks | None, subject: str, hint: str) -> None:
    """Warns of what `removed_marks` found in the text that `subject` names."""
    if marks:
        removal = f"the tokenizer removes accents or other marks from {marks['share']:.1%} of the characters"
        log.warning(f"{subject}: {removal}: {marks['example']}, so different words may look the same ({hint})")


def check_packed_text(facts: Mapping[str, Any], title: str) -> None:
    """Warns if tokenising a corpus lost information. Raises BadInput if either split has too many unknown tokens."""
    warn_of_marks(facts.get("removed_marks"), title, "a cased tokenizer keeps them")
    hint = "use another tokenizer.file; without one, raise tokenizer.vocab_size or set tokenizer.kind=byte_bpe"
    share, subject = max((facts.get("unknown", 0.0), title), (facts.get("unknown_held_out", 0.0), f"held-out {title}"))
    check_unknown(share, subject, hint)


def check_unknown(share: float, subject: str, hint: str = "use a model whose tokenizer knows this language") -> None:
    """Raises BadInput if too much of `subject` is unknown to the tokenizer. Corpora and tasks have the same limit."""
    message = f"{share:.1%} are unknown to the tokenizer"
    if share > MAX_UNKNOWN:
        raise BadInput(Problem(message, subject, hint=hint))
    if share > TOLERATED_UNKNOWN:
        log.warning(f"{subject}: {message}")
