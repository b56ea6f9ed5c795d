"""What a tokenizer loses of a text: tokens that it does not know, and accents and other marks that it removes."""

import unicodedata
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any, TypedDict

import numpy as np
from tokenizers import Tokenizer

from actbench.data.corpus.documents import BLOCK
from actbench.data.tokens.tokenizer import encoder_specials
from actbench.messages import log

TOLERATED_UNKNOWN = 0.01  # share of [UNK] among the tokens, above which the user is warned
TOLERATED_MARKS = 0.001  # the same for characters that lose a mark. An English text's loan words stay below it


class RemovedMarks(TypedDict):
    """The share of a text's characters that lose a mark, and in words what happens to the commonest of them."""

    share: float
    example: str


def unknown_share(tokenizer: Tokenizer, tokens: np.ndarray) -> float:
    """Returns the share of [UNK] among the tokens."""
    unknown = tokenizer.token_to_id(encoder_specials(tokenizer).unknown)
    count = 0
    for start in range(0, len(tokens), BLOCK):
        count += int((tokens[start : start + BLOCK] == unknown).sum())
    return count / max(1, len(tokens))


def ignored_differences(tokenizer: Tokenizer) -> list[str]:
    """Names what two texts may differ in and still get the same tokens: case, white space, both or neither."""

    def are_same(first: str, second: str) -> bool:
        return bool(tokenizer.encode(first).ids == tokenizer.encode(second).ids)

    is_ignored = {
        "case": are_same("The sea", "the sea"),
        "white space": are_same("the  sea", "the sea") or are_same("the\nsea", "the sea"),
    }
    return [name for name in is_ignored if is_ignored[name]]


def removed_marks(tokenizer: Tokenizer, texts: Iterable[str]) -> RemovedMarks | None:
    """Measures the marks that the tokenizer removes from the texts; None if they are too few to matter.

    An uncased BERT's removes every non-spacing mark: accents, but also the voicing of Japanese and vowels of Hindi.
    """
    if tokenizer.normalizer is None:
        return None
    normalised = tokenizer.normalizer.normalize_str
    counts: Counter[str] = Counter()
    for text in texts:
        counts.update(text)
    changed: Counter[str] = Counter()
    for character, count in counts.items():
        if _n_marks(normalised(character)) < _n_marks(character):
            changed[character] = count
    if changed.total() <= TOLERATED_MARKS * counts.total():
        return None
    ((commonest, _),) = changed.most_common(1)
    if rest := normalised(commonest).strip():
        example = f"{commonest} becomes {rest}"
    else:
        example = f"the {unicodedata.name(commonest).lower()} is dropped"
    return {"share": changed.total() / counts.total(), "example": example}


def _n_marks(text: str) -> int:
    """Counts combining marks. Variation selectors are left out: they only choose how an emoji is drawn."""
    marks = [part for part in unicodedata.normalize("NFD", text) if unicodedata.category(part).startswith("M")]
    return sum("VARIATION SELECTOR" not in unicodedata.name(mark) for mark in marks)


def warn_of_marks(marks: RemovedMarks | None, subject: str, hint: str) -> None:
    """Warns of what `removed_marks` found in the text that `subject` names."""
    if marks:
        removal = f"the tokenizer removes accents or other marks from {marks['share']:.1%} of the characters"
        log.warning(f"{subject}: {removal}: {marks['example']}, so different words may look the same ({hint})")


def warn_of_packed_text(facts: Mapping[str, Any], title: str) -> None:
    """Warns of a packed text's removed marks, and once of unknown tokens: in training, or else in the held-out text."""
    hint = "a cased one keeps them; to train one, set tokenizer.lowercase=false"
    warn_of_marks(facts.get("removed_marks"), title, hint)
    for key, subject in (("unknown", title), ("unknown_held_out", f"held-out {title}")):
        share = facts.get(key, 0.0)
        if share > TOLERATED_UNKNOWN:
            hint = "without a tokenizer.file, raise tokenizer.vocab_size or set tokenizer.kind=byte_bpe"
            log.warning(f"{subject}: {share:.1%} are unknown to the tokenizer ({hint})")
            return
