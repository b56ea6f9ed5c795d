"""Which tokens start, end and pad a decoder's texts: as a checkpoint declares them, and as a run keeps them.

`transformers` declares them in files beside tokenizer.json. A run keeps that one file, so they are recorded inside it:
as the named tokens of a post-processing step that adds nothing. They then follow the tokenizer into the cache, into
worker processes and into every run that is trained further.
"""

import json
import re
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from tokenizers import Tokenizer, models, processors

from actbench.errors import BadInput
from actbench.files import read_object

NAMED_IN = ("tokenizer_config.json", "special_tokens_map.json")  # the first that names a token counts
NUMBERED_IN = ("generation_config.json", "config.json")
_BRACKETED = re.compile(r"<.+>|\[.+\]")


class SpecialTokens(NamedTuple):
    """A decoder's special tokens. `end` ends a document; generation also stops at `other_ends`, as in chat models."""

    start: str | None = None
    end: str | None = None
    padding: str | None = None
    other_ends: tuple[str, ...] = ()

    @property
    def ends(self) -> tuple[str, ...]:
        """All tokens at which generation stops."""
        return () if self.end is None else (self.end, *self.other_ends)


def declared(folder: Path, tokenizer: Tokenizer) -> SpecialTokens:
    """Returns the tokens that the `transformers` files in a folder declare, the tokenizer's files first."""
    named = _settings(folder, NAMED_IN)
    numbered = _settings(folder, NUMBERED_IN)
    tokens = {}
    for key in ("bos_token", "eos_token", "pad_token"):
        candidates = [*_named(named, key, tokenizer), *_numbered(numbered, f"{key}_id", tokenizer)]
        tokens[key] = candidates[0] if candidates else None
    start, end, padding = tokens.values()
    stops = _numbered(numbered, "eos_token_id", tokenizer)
    # Ids that leave the end token out and name another role's token are a configuration's defaults.
    not_others = {end} if end in stops else {start, padding}
    return SpecialTokens(start, end, padding, tuple(token for token in stops if token not in not_others))


def _settings(folder: Path, names: tuple[str, ...]) -> list[dict[str, Any]]:
    settings = []
    for name in names:
        with suppress(BadInput):  # missing, or another program's file of that name
            settings.append(read_object(folder / name))
    return settings


def _named(settings: list[dict[str, Any]], key: str, tokenizer: Tokenizer) -> list[str]:
    """Returns the tokens that the files give under a key, as far as the tokenizer has them."""
    tokens = []
    for file in settings:
        token = file.get(key)
        if isinstance(token, dict):
            token = token.get("content")
        if isinstance(token, str) and tokenizer.token_to_id(token) is not None:
            tokens.append(token)
    return tokens


def _numbered(settings: list[dict[str, Any]], key: str, tokenizer: Tokenizer) -> list[str]:
    """Returns the tokens whose ids the first file with this key gives.

    A configuration that nobody filled in has default ids, so one that names an ordinary token does not count.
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
    """Writes the tokens into the tokenizer, in the place of earlier ones; None removes them. No encoding changes."""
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
    """Returns the step that `record` added and the tokenizer's own post-processor: JSON data, or None."""
    processor = _as_json(tokenizer.post_processor)
    steps = processor.get("processors") if processor else None
    if not steps or set(steps[0].get("special_tokens", ())) != set(SpecialTokens._fields):
        return None, processor
    original = steps[1] if len(steps) > 1 else None
    return steps[0], original


def _as_json(processor: processors.PostProcessor | None) -> Any:
    holder = Tokenizer(models.BPE())  # writing a real tokenizer's vocabulary too would take a second
    holder.post_processor = processor
    return json.loads(holder.to_str())["post_processor"]
