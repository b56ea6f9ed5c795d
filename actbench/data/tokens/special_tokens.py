"""Reads a causal LM's start, end and padding tokens from a checkpoint, and records them in its tokenizer.

`transformers` declares these tokens in files beside tokenizer.json. A run stores only tokenizer.json, so they are
recorded inside it, as the named tokens of a post-processing step that adds no tokens. That way they stay with the
tokenizer in the cache, in worker processes, and in every run that continues training.
"""

import json
import re
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from tokenizers import Tokenizer, models, processors

from actbench.errors import BadInput
from actbench.files import read_object

NAMED_IN = ("tokenizer_config.json", "special_tokens_map.json")  # in order of precedence
NUMBERED_IN = ("generation_config.json", "config.json")
_BRACKETED = re.compile(r"<.+>|\[.+\]")


class SpecialTokens(NamedTuple):
    """A causal LM's special tokens. `end` ends a document. Generation also stops at `other_ends` (chat models)."""

    start: str | None = None
    end: str | None = None
    padding: str | None = None
    other_ends: tuple[str, ...] = ()

    @property
    def ends(self) -> tuple[str, ...]:
        """All tokens at which generation stops."""
        return () if self.end is None else (self.end, *self.other_ends)


def declared(folder: Path, tokenizer: Tokenizer) -> SpecialTokens:
    """Returns the tokens that a folder's `transformers` files declare. The tokenizer's files take precedence."""
    named = _settings(folder, NAMED_IN)
    numbered = _settings(folder, NUMBERED_IN)
    tokens = {}
    for key in ("bos_token", "eos_token", "pad_token"):
        candidates = [*_named(named, key, tokenizer), *_numbered(numbered, f"{key}_id", tokenizer)]
        tokens[key] = candidates[0] if candidates else None
    start, end, padding = tokens.values()
    stops = _numbered(numbered, "eos_token_id", tokenizer)
    # If `eos_token_id` does not list the end token, any start or padding token that it lists is a leftover default of
    # the config, so generation should not stop there.
    not_others = {end} if end in stops else {start, padding}
    return SpecialTokens(start, end, padding, tuple(token for token in stops if token not in not_others))


def _settings(folder: Path, names: tuple[str, ...]) -> list[dict[str, Any]]:
    settings = []
    for name in names:
        with suppress(BadInput):  # missing, or another program's file of that name
            settings.append(read_object(folder / name))
    return settings


def _named(settings: list[dict[str, Any]], key: str, tokenizer: Tokenizer) -> list[str]:
    """Returns the tokens that the files give under `key`, skipping any that are not in the vocabulary."""
    tokens = []
    for file in settings:
        token = file.get(key)
        if isinstance(token, dict):
            token = token.get("content")
        if isinstance(token, str) and tokenizer.token_to_id(token) is not None:
            tokens.append(token)
    return tokens


def _numbered(settings: list[dict[str, Any]], key: str, tokenizer: Tokenizer) -> list[str]:
    """Reads token ids from the first file that has `key`, and returns the corresponding tokens.

    An id of an ordinary token is ignored, because it is a default that was left in the config.
    """
    value: Any = next((file[key] for file in settings if file.get(key) is not None), [])
    numbers = value if isinstance(value, list) else [value]
    added = tokenizer.get_added_tokens_decoder()
    tokens = []
    for number in numbers:
        if type(number) is not int or not 0 <= number < 2**32:
            continue
        token = tokenizer.id_to_token(number)
        if token is not None and (number in added or _BRACKETED.fullmatch(token)):
            tokens.append(token)
    return tokens


def recorded(tokenizer: Tokenizer) -> SpecialTokens | None:
    """Returns the tokens that `record` wrote into the tokenizer, if any."""
    step, _ = _post_processing(tokenizer)
    if step is None:
        return None
    tokens = {role: entry["tokens"] for role, entry in step["special_tokens"].items()}

    def single(role: str) -> str | None:
        return tokens[role][0] if tokens[role] else None

    return SpecialTokens(single("start"), single("end"), single("padding"), tuple(tokens["other_ends"]))


def record(tokenizer: Tokenizer, tokens: SpecialTokens | None) -> None:
    """Records the tokens in the tokenizer, replacing earlier ones; None removes them. Encoding is not affected."""
    _, processor = _post_processing(tokenizer)
    if tokens is not None:
        entries = []
        for role, value in tokens._asdict().items():
            names = [value] if isinstance(value, str) else list(value or ())
            entries.append({"id": role, "tokens": names, "ids": [tokenizer.token_to_id(name) for name in names]})
        step = _as_json(processors.TemplateProcessing("$A", "$A $B:1", entries))
        processor = {"type": "Sequence", "processors": [step, processor] if processor else [step]}
    holder = json.loads(Tokenizer(models.BPE()).to_str()) | {"post_processor": processor}
    tokenizer.post_processor = Tokenizer.from_str(json.dumps(holder)).post_processor


def _post_processing(tokenizer: Tokenizer) -> tuple[Any, Any]:
    """Returns the step that `record` added, and the tokenizer's original post-processor. Each is JSON data or None."""
    processor = _as_json(tokenizer.post_processor)
    steps = processor.get("processors") if processor else None
    if not steps or set(steps[0].get("special_tokens", ())) != set(SpecialTokens._fields):
        return None, processor
    original = steps[1] if len(steps) > 1 else None
    return steps[0], original


def _as_json(processor: processors.PostProcessor | None) -> Any:
    holder = Tokenizer(models.BPE())  # empty, because serialising a real vocabulary would take a second
    holder.post_processor = processor
    return json.loads(holder.to_str())["post_processor"]
