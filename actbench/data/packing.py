"""Packs a corpus into two files of tokens, once: training documents and held-out documents.

Documents are read into shards on the disk, a hash of their text chooses those that are held out, a tokenizer is loaded
or learnt from the others, and the tokens of both splits are written one after the other. Neither the corpus nor a long
document is ever in memory as a whole, and a stopped command resumes from its finished shards. Parts of a mixture follow
one another, whatever their weights: batches choose among them (see batches.Mixed).
"""

from __future__ import annotations

import hashlib
import json
import math
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import tokenizers
from tokenizers import Tokenizer

from actbench.config.corpus import Corpus, FilesCorpus, HubCorpus, MixtureCorpus
from actbench.config.schema import Recipe, TokenizerSection
from actbench.data import cache
from actbench.data import tokenizer as tokenizing
from actbench.data.documents import BLOCK
from actbench.data.parts import LEARNT_BYTES, Part, open_parts
from actbench.data.words import Encoder, token_type
from actbench.errors import BadInput, Problem, Say, retold
from actbench.store.atomic import write_text

FORMAT = 1  # part of a run's identity: raise with every change that alters the tokens of all unchanged corpora
CACHED = 4  # raise with every change that alters the tokens of some
TOKENIZER_FILE = "tokenizer.json"
TOLERATED_UNKNOWN = 0.01  # share of [UNK] among the tokens, above which the user is warned

Build = Callable[[Path, Path], dict[str, Any]]


@dataclass(frozen=True)
class TokenData:
    """A packed corpus.

    train, validation: 1-D memory-mapped uint16 or uint32 token ids of the split's documents, in order.
        Byte-level BPE puts the end-of-text token after each document; WordPiece puts nothing between them.
    tokenizer_file: the tokenizer.json in the cache.
    hash: sha256 over everything that decides the tokens.
    facts: JSON data for the manifest; `splits` holds each split's documents, characters, UTF-8 bytes, tokens. Of a
        mixture, `parts` holds the weight of each part (all together 1) and its splits, which follow one another.
    built: it was packed just now, not read from the cache.
    """

    train: np.ndarray
    validation: np.ndarray
    tokenizer_file: Path
    hash: str
    facts: dict[str, Any]
    built: bool


class ValidationSet(NamedTuple):
    """A text's tokens, 1-D and memory-mapped, and JSON data for the manifest with their `hash`."""

    tokens: np.ndarray
    facts: dict[str, Any]


def prepare_recipe(recipe: Recipe, say: Say, jobs: int = 1) -> tuple[TokenData, dict[str, ValidationSet]]:
    """Packs a recipe's corpus, and its validation sets by name. Raises as `prepare`."""
    for part in recipe.corpus.parts if isinstance(recipe.corpus, MixtureCorpus) else [recipe.corpus]:
        if isinstance(part, HubCorpus) and part.streaming and not (part.max_documents or part.max_tokens):
            max_tokens = f"{recipe.total_steps * recipe.tokens_per_step:_}" if recipe.total_steps else "N"
            hint = f"max_tokens: {max_tokens} in its corpus section packs what the budget needs"
            say(f"{part.dataset}: all of it is packed; {hint}")

    def problems(name: str) -> AbstractContextManager[None]:
        return retold(lambda problem: replace(problem, key=f"validation.sets.{name}"))

    for name, text in recipe.validation.sets.items():
        if isinstance(text, FilesCorpus):  # reports a missing file before the corpus takes its time
            with problems(name):
                open_parts(text, say)
    corpus = prepare(recipe.corpus, recipe.tokenizer, recipe.validation.fraction, say, jobs)
    sets = {}
    for name, text in recipe.validation.sets.items():
        with problems(name):
            sets[name] = _prepare_set(text, corpus.tokenizer_file, say)
    return corpus, sets


def prepare(
    corpus: Corpus, settings: TokenizerSection, validation_fraction: float, say: Say, jobs: int = 1
) -> TokenData:
    """Returns the corpus' tokens, from the cache or packed now by `jobs` processes; `say` reports progress.

    Raises BadInput when the corpus or tokenizer cannot be used, RunFailed when the cache cannot be written, a process
    dies or a connection is lost.
    """
    parts, tokenizer = open_parts(corpus, say, validation_fraction, jobs), None
    if settings.file is not None:
        tokenizer = tokenizing.load(path := Path(settings.file), settings.lowercase)
        tokenizing.check_kind(tokenizer, settings, path)
        if tokenizing.loses_capitals(tokenizer):
            hint = "with a vocab.txt, tokenizer.lowercase=false keeps them"
            say(f"warning: {path} has tokens with capitals, but the text is lower-cased ({hint})")
    key = {
        "tokenizer": _sha256(tokenizer.to_str()) if tokenizer else [settings.model_dump(mode="json"), LEARNT_BYTES],
        "validation_fraction": validation_fraction,
    }

    def build(folder: Path, work: Path) -> dict[str, Any]:
        for part in parts:
            with part.problems():
                part.hold_out(tokenizer)
        if tokenizer:
            return _write_splits(parts, tokenizer, folder, say) | {"tokenizer_learnt_from": None}
        learnt, amounts = _learn_and_tokenise(settings, parts, work)
        return _write_splits(parts, learnt, folder, say) | {"tokenizer_learnt_from": amounts}

    entry = _fetch("tokens", parts, key, build, say, weighted=tokenizer is None and len(parts) > 1)
    dtype = np.dtype(entry.facts["dtype"])
    train, validation = (np.memmap(entry.folder / f"{split}.bin", dtype, "r") for split in ("train", "validation"))
    file = entry.folder / TOKENIZER_FILE
    return TokenData(train, validation, file, entry.facts["hash"], entry.facts, entry.built)


def _prepare_set(corpus: Corpus, tokenizer_file: Path, say: Say) -> ValidationSet:
    """Packs all documents of a text. Raises as `prepare`."""
    parts, tokenizer = open_parts(corpus, say), tokenizing.load(tokenizer_file)
    key = {"tokenizer_sha256": _sha256(tokenizer.to_str())}

    def build(folder: Path, _: Path) -> dict[str, Any]:
        for part in parts:
            part.read(tokenizer)
        sizes = _write_tokens(parts, tokenizer, folder / "text.bin", held_out=False)
        identity = {"text_sha256": _sha256([part.text_sha256() for part in parts]), **key}
        return {"hash": _sha256(identity), **identity, **_total(sizes), **_token_facts(tokenizer, folder / "text.bin")}

    entry = _fetch("texts", parts, key, build, say)
    return ValidationSet(np.memmap(entry.folder / "text.bin", np.dtype(entry.facts["dtype"]), "r"), entry.facts)


def pack_texts(tokenizer_file: Path, texts: Iterable[str], *, ends: bool = True) -> np.ndarray:
    """Returns the documents' tokens, 1-D in memory, with the same separators and types as `prepare` writes.

    `ends=False` leaves out the end-of-text tokens, which a published RoBERTa never saw.
    """
    encoder = Encoder(tokenizing.load(tokenizer_file), ends=ends)
    blocks = ((text[start : start + BLOCK] for start in range(0, len(text), BLOCK)) for text in texts)
    return np.frombuffer(b"".join(data for text in blocks for data in encoder.document(text)), encoder.dtype)


def _fetch(
    kind: str, parts: list[Part], key: dict[str, Any], build: Build, say: Say, *, weighted: bool = False
) -> cache.Entry:
    """Returns the parts' tokens from the cache. Their weights count where a tokenizer learns from a mixture."""
    listed = [
        [part.source.key, part.source.held_out, part.max_tokens, part.weight if weighted else None] for part in parts
    ]
    key = {"format": CACHED, "parts": listed, "library": tokenizers.__version__, **key}
    name = f"tokens of {_name(parts)}"

    def build_in(folder: Path, work: Path) -> dict[str, Any]:
        for number, part in enumerate(parts):
            part.folder = work / f"part-{number}"
        return build(folder, work)

    entry = cache.fetch(kind, _sha256(key)[:32], build_in, say, name)
    if (share := entry.facts.get("unknown", 0.0)) > TOLERATED_UNKNOWN:
        hint = (
            "without a tokenizer.file, a larger tokenizer.vocab_size knows more characters, tokenizer.kind=byte_bpe all"
        )
        say(f"warning: {name}: {share:.1%} are unknown to the tokenizer ({hint})")
    # The entry may be of the same text in other files, or with other weights.
    sources = [part.source.facts | {"weight": part.weight} for part in parts]
    corpus = {"source": "mixture", "parts": sources} if len(parts) > 1 else parts[0].source.facts
    for part, facts in zip(parts, entry.facts.get("parts", ()), strict=False):
        facts["weight"] = part.weight
    return replace(entry, facts=entry.facts | {"corpus": corpus})


@dataclass(frozen=True)
class _TrainingText:
    """Every n-th piece of each part's training documents; a tokenizer iterates over them several times."""

    parts: list[Part]
    steps: list[int]

    def __iter__(self) -> Iterator[str]:
        for part, step in zip(self.parts, self.steps, strict=True):
            yield from part.training_pieces(step)


def _learn_and_tokenise(settings: TokenizerSection, parts: list[Part], work: Path) -> tuple[Tokenizer, str]:
    """Learns a tokenizer, tokenises the parts with it, and returns what `_learn` does.

    Only a tokenizer can say where `max_tokens` ends a part. If the text up to there is badly split, it is split anew,
    and a second tokenizer is learnt: the first has seen text that is now held out.
    """
    tokenizer, amounts = _learn(settings, parts, work / TOKENIZER_FILE)
    is_split_anew = False
    for part in parts:
        with part.problems():
            part.tokenise(tokenizer)
            if part.max_tokens and not part.is_split_well():
                part.hold_out(tokenizer)
                is_split_anew = True
    if is_split_anew:
        for part in parts:
            part.read()
        tokenizer, amounts = _learn(settings, parts, work / f"second-{TOKENIZER_FILE}")
        for part in parts:
            part.read(tokenizer)
    return tokenizer, amounts


def _learn(settings: TokenizerSection, parts: list[Part], file: Path) -> tuple[Tokenizer, str]:
    """Returns a tokenizer learnt from each part's training documents by its weight, and how much of them it read."""
    steps, amounts = [], []
    for part in parts:
        index = part.index()
        n_bytes = int(index["bytes"][index["rank"] >= part.threshold].sum())
        steps.append(1 if part.max_tokens else max(1, math.ceil(n_bytes / (part.weight * LEARNT_BYTES))))
        all_text = f"the first {n_bytes:,} bytes of training text" if part.max_tokens else "all training text"
        amounts.append(all_text if steps[-1] == 1 else f"one piece in {steps[-1]}")
    if not file.exists():
        write_text(file, tokenizing.train(settings, _TrainingText(parts, steps)).to_str())
    return Tokenizer.from_str(file.read_text(encoding="utf-8")), "; ".join(amounts)


def _write_splits(parts: list[Part], tokenizer: Tokenizer, folder: Path, say: Say) -> dict[str, Any]:
    """Writes the tokenizer and both splits' tokens, and returns their facts."""
    for part in parts:
        part.check_split()
    (folder / TOKENIZER_FILE).write_text(tokenizer.to_str(), encoding="utf-8")
    sizes = {
        split: _write_tokens(parts, tokenizer, folder / f"{split}.bin", held_out=split == "validation")
        for split in ("train", "validation")
    }
    splits = {split: _total(by_part) for split, by_part in sizes.items()}
    for split, total in splits.items():
        say(f"tokens of {_name(parts)}: {total['tokens']:,} {split} tokens of {total['documents']:,} documents")
    texts, split_hashes = [part.text_sha256() for part in parts], [part.split_sha256() for part in parts]
    identity = {
        "format": FORMAT,
        "text_sha256": texts[0] if len(parts) == 1 else _sha256(texts),
        "tokenizer_sha256": _sha256(tokenizer.to_str()),
        "validation_fraction": parts[0].fraction,
        **({"split_sha256": split_hashes} if any(split_hashes) else {}),
    }
    by_part = [
        {"weight": part.weight, "splits": {split: sizes[split][number] for split in sizes}}
        for number, part in enumerate(parts)
    ]
    return {
        **identity,
        "hash": _sha256(identity),
        **_token_facts(tokenizer, folder / "train.bin"),
        "vocabulary_size": tokenizing.vocabulary_size(tokenizer),
        "tokenizers_version": tokenizers.__version__,
        "empty_documents": sum(shard.empty for part in parts for shard in part.shards),
        "splits": splits,
        **({"parts": by_part} if len(parts) > 1 else {}),
    }


def _write_tokens(parts: list[Part], tokenizer: Tokenizer, path: Path, *, held_out: bool) -> list[dict[str, int]]:
    """Writes a split's tokens and returns each part's sizes. Raises BadInput where there are none."""
    with path.open("wb") as file:
        sizes = [part.write_tokens(file, token_type(tokenizer), held_out=held_out) for part in parts]
        if not file.tell():
            raise BadInput(Problem(f"the {path.stem} documents hold no tokens", _name(parts), "corpus"))
    return sizes


def _token_facts(tokenizer: Tokenizer, file: Path) -> dict[str, Any]:
    """The tokens' type, and the share of unknown ones in a file."""
    dtype = token_type(tokenizer)
    return {"dtype": dtype.name, "unknown": unknown_share(tokenizer, np.memmap(file, dtype, "r"))}


def unknown_share(tokenizer: Tokenizer, tokens: np.ndarray) -> float:
    """Returns the share of [UNK] among the tokens."""
    unknown = tokenizer.token_to_id(tokenizing.encoder_specials(tokenizer)[1])
    count = sum(int((tokens[start : start + BLOCK] == unknown).sum()) for start in range(0, len(tokens), BLOCK))
    return count / max(1, len(tokens))


def _total(sizes: list[dict[str, int]]) -> dict[str, int]:
    return {name: sum(part[name] for part in sizes) for name in sizes[0]}


def _name(parts: list[Part]) -> str:
    return " + ".join(part.source.name for part in parts)


def _sha256(data: Any) -> str:
    """Hashes a text, or other data as JSON."""
    text = data if isinstance(data, str) else json.dumps(data, sort_keys=True)
    return hashlib.sha256(text.encode()).hexdigest()
