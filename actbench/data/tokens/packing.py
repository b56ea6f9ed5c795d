"""Tokenises a corpus, and packs it into two files in the cache: train.bin and validation.bin.

1. The documents are read into shards (corpus/shards.py), and some are held out (corpus/split.py).
2. A tokenizer is loaded, or trained on the training documents (tokenizer_training.py).
3. Copies of held-out data are removed from the training documents (corpus/decontamination.py).
4. Each split's tokens are streamed into its file.

The parts of a mixture are concatenated in both files, regardless of their weights. The weights are applied when batches
are sampled (see batches.Mixed). Files of token ids need no packing (token_corpus.py).
"""

import hashlib
import json
import math
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import AbstractContextManager
from copy import deepcopy
from dataclasses import dataclass, replace
from itertools import accumulate, chain, islice, pairwise
from pathlib import Path
from typing import Any, NamedTuple, cast

import numpy as np
import tokenizers
from tokenizers import Tokenizer

from actbench.config.corpus import (
    CheckpointCorpus,
    Corpus,
    FilesCorpus,
    HubCorpus,
    MixtureCorpus,
    RecallCorpus,
    SingleSourceCorpus,
)
from actbench.config.schema import Recipe, TokenizerSection
from actbench.data import cache
from actbench.data.corpus import shards
from actbench.data.corpus.decontamination import decontaminated
from actbench.data.corpus.documents import open_source, under_key
from actbench.data.corpus.shards import ShardedCorpus
from actbench.data.corpus.split_names import check_none_is_missed
from actbench.data.facts import NO_COPIES, SetFacts, TokenFacts
from actbench.data.hub import tokenizer_path, was_opened
from actbench.data.tokens import token_corpus
from actbench.data.tokens import tokenizer as tokenizing
from actbench.data.tokens.contamination import CopiedTokens, copied_tokens, without_copies
from actbench.data.tokens.document_encoder import Encoder
from actbench.data.tokens.information_loss import check_packed_text, removed_marks, unknown_share
from actbench.data.tokens.recall import pack_examples
from actbench.data.tokens.token_files import FileTokens, Packed
from actbench.data.tokens.tokenizer_training import train_and_tokenise
from actbench.errors import BadInput, Problem, rewriting_problems
from actbench.legacy import corpora
from actbench.messages import log, muted

FORMAT = 1  # part of a run's identity: increment with every change that alters the tokens of all corpora
CACHE_FORMAT = 9  # increment with every change that alters the tokens of some corpora
TOKENIZER_FILE = "tokenizer.json"
SAMPLE_BYTES = 16 << 20  # about this much of a corpus is searched for diacritics that the tokenizer removes
SPLITS = ("train", "validation")


@dataclass(frozen=True)
class TokenData:
    """A packed corpus.

    train, validation: 1-D memory-mapped uint16 or uint32 token ids of the split's documents, in order.
        Byte-level BPE puts the end-of-text token after each document; WordPiece puts nothing between them.
        For a corpus of token files, these are FileTokens.
    tokenizer_file: the tokenizer.json in the cache.
    hash: sha256 over everything that determines the tokens.
    facts: the metadata that a run records about the tokens.
    built: True if the corpus was packed just now, False if it was found in the cache.
    """

    train: Packed
    validation: Packed
    tokenizer_file: Path
    hash: str
    facts: TokenFacts
    built: bool

    @property
    def weights(self) -> list[float]:
        """The weight of each part. A corpus that is not a mixture has one part."""
        if "parts" not in self.facts:
            return [1.0]
        return [part["weight"] for part in self.facts["parts"]]

    def spans(self, split: str) -> list[slice]:
        """Returns where the tokens of each part are in a split."""
        if "parts" not in self.facts:
            return [slice(0, self.facts["splits"][split]["tokens"])]
        bounds = accumulate((part["splits"][split]["tokens"] for part in self.facts["parts"]), initial=0)
        return [slice(start, end) for start, end in pairwise(bounds)]

    def copies_in(self, text: Packed, text_hash: str) -> CopiedTokens:
        """Returns the copies of the training tokens among other tokens."""
        train_hash = self.facts.get("packed_hash", self.hash)
        return copied_tokens(lambda: text, text_hash, lambda: self.train, train_hash, self.tokenizer_file)

    def without(self, copies: CopiedTokens, trainee: str = "the model would be") -> TokenData:
        """Leaves copies out of the validation tokens. Raises BadInput if too little is left; see `without_copies`."""
        if not copies.spans or corpora.reads_as_before_0_9():
            return self
        facts = deepcopy(self.facts)
        sizes = [part["splits"]["validation"] for part in facts.get("parts", ())]
        validation = without_copies(self.validation, copies, facts, [facts["splits"]["validation"], *sizes], trainee)
        facts.setdefault("packed_hash", self.hash)
        return replace(self, validation=validation, hash=facts["hash"], facts=facts)

    def without_own_copies(self) -> TokenData:
        """Leaves copies of the training tokens out of the validation tokens, unless packing has removed them."""
        is_packed = not isinstance(self.train, FileTokens)
        return self if is_packed else self.without(self.copies_in(self.validation, self.hash))


class ValidationSet(NamedTuple):
    """A validation set's tokens (1-D, on disk), and the metadata that a run records about them."""

    tokens: Packed
    facts: SetFacts

    def without(self, copies: CopiedTokens, trainee: str = "the model would be") -> ValidationSet:
        """Like `TokenData.without`."""
        if not copies.spans or corpora.reads_as_before_0_9():
            return self
        facts = deepcopy(self.facts)
        return ValidationSet(without_copies(self.tokens, copies, facts, [facts], trainee), facts)


def prepare_recipe(recipe: Recipe, jobs: int = 1) -> tuple[TokenData, dict[str, ValidationSet]]:
    """Packs a recipe's corpus and its named validation sets. Raises the same errors as `prepare`."""
    if isinstance(recipe.corpus, RecallCorpus):
        tokenizing.check_size(recipe.tokenizer)
        return _token_data(pack_examples(recipe, recipe.corpus)), {}
    parts = recipe.corpus.parts if isinstance(recipe.corpus, MixtureCorpus) else [recipe.corpus]
    for part in parts:
        if isinstance(part, HubCorpus) and part.streaming and not (part.max_documents or part.max_tokens):
            max_tokens = f"{recipe.total_steps * recipe.tokens_per_step:_}" if recipe.total_steps else "N"
            hint = f"max_tokens: {max_tokens} in its corpus section packs what the budget needs"
            log.info(f"{part.dataset}: all of it is packed; {hint}")

    def under_set(name: str) -> AbstractContextManager[None]:
        return rewriting_problems(lambda problem: replace(problem, key=f"validation.sets.{name}"))

    for name, text in recipe.validation.sets.items():
        if isinstance(text, FilesCorpus):  # reports a missing file before the slow packing of the corpus
            with under_set(name):
                open_source(text)
    corpus = prepare(recipe.corpus, recipe.tokenizer, recipe.validation.fraction, jobs).without_own_copies()
    if recipe.batch.separate_documents and not corpus.facts.get("has_separator", True):
        message = "no token ends a document among the first million token ids"
        raise BadInput(Problem(message, key="batch.separate_documents", hint="set it to false"))
    sets = {}
    for name, text in recipe.validation.sets.items():
        with under_set(name):
            # The copies stay in the training data, because adding a validation set must not change the training.
            whole = _prepare_set(text, tokenizing.load(corpus.tokenizer_file))
            sets[name] = whole.without(corpus.copies_in(whole.tokens, whole.facts["hash"]))
    return corpus, sets


def prepare(
    corpus: Corpus,
    settings: TokenizerSection,
    validation_fraction: float,
    jobs: int = 1,
    document_characters: int | None = None,
) -> TokenData:
    """Returns the corpus' tokens, from the cache or packed now by `jobs` processes.

    `document_characters` overrides the length at which a document is truncated if `max_tokens` is set.
    Raises BadInput when the corpus or tokenizer cannot be used, RunFailed when the cache cannot be written, a process
    dies or a connection is lost.
    """
    if isinstance(corpus, FilesCorpus) and token_corpus.has_token_files(corpus):
        return _open_token_files(corpus, settings, validation_fraction)
    loaded = _given_tokenizer(settings)
    parts = _open(corpus, tokenizing.eos_strings(loaded), validation_fraction, jobs)
    for part in parts:
        with under_key(part.key):
            check_none_is_missed(part.source.paths, part.source.held_out)
    key = _key_of_tokens(loaded, settings, validation_fraction)
    if document_characters and any(part.max_tokens for part in parts):
        parts = [replace(part, document_characters=document_characters) for part in parts]
        key["document_characters"] = document_characters

    def build(folder: Path, work: Path) -> dict[str, Any]:
        for part in parts:
            part.hold_out(loaded)
        tokenizer, learnt_from = loaded, None
        if tokenizer is None:
            tokenizer, learnt_from = train_and_tokenise(settings, parts, work / TOKENIZER_FILE)
        for part in parts:
            part.check_split()
        facts: dict[str, Any] = {"tokenizer_learnt_from": learnt_from}
        if corpora.reads_as_before_0_9():
            return _write_splits(parts, tokenizer, folder) | facts
        facts["copies"] = NO_COPIES
        if not (removal := decontaminated(parts)):
            return _write_splits(parts, tokenizer, folder) | facts
        cleaned, facts["copies"] = removal
        if loaded:
            for part in cleaned:
                part.read(loaded)
        else:  # the first tokenizer was trained on held-out data
            file = work / f"decontaminated-{TOKENIZER_FILE}"
            tokenizer, facts["tokenizer_learnt_from"] = train_and_tokenise(settings, cleaned, file)
        return _write_splits(cleaned, tokenizer, folder) | facts

    return _token_data(_fetch("tokens", parts, key, build, weighted=loaded is None and len(parts) > 1))


def source_facts(corpus: Corpus) -> list[dict[str, Any]]:
    """Returns the origin of each part of a corpus, without reading its documents. Raises BadInput like `prepare`."""
    with muted():
        return [part.source.facts for part in _open(corpus, ())]


def cached_tokens(tokens_hash: str) -> TokenData | None:
    """Returns the packed corpus with this `hash`, if it is cached. Its metadata does not include the corpus' origin."""
    for name, folder in cache.folders().items():
        entry = cache.open_entry(folder) if name.startswith("tokens/") else None
        if entry and entry.facts.get("hash") == tokens_hash and cache.open_entry(folder, verify=True):
            return _token_data(entry)
    return None


def needs_download(recipe: Recipe) -> bool:
    """Whether the recipe's corpus is on the hub, and its tokens are not cached. Raises BadInput like `prepare`."""
    if not isinstance(recipe.corpus, HubCorpus):
        return False
    if not was_opened(recipe.corpus):
        return True
    loaded, fraction = _given_tokenizer(recipe.tokenizer), recipe.validation.fraction
    parts = _open(recipe.corpus, tokenizing.eos_strings(loaded), fraction)
    return cache.open_entry(_folder("tokens", parts, _key_of_tokens(loaded, recipe.tokenizer, fraction))) is None


def _given_tokenizer(settings: TokenizerSection) -> Tokenizer | None:
    """Loads the tokenizer that the recipe names. Returns None if a tokenizer is to be trained instead."""
    if settings.file is None:
        tokenizing.check_size(settings)
        return None
    return tokenizing.load_checked(tokenizer_path(settings.file), settings)


def _key_of_tokens(given: Tokenizer | None, settings: TokenizerSection, validation_fraction: float) -> dict[str, Any]:
    tokenizer = _sha256(given.to_str()) if given else [settings.model_dump(mode="json"), shards.TOKENIZER_BYTES]
    return {"tokenizer": tokenizer, "validation_fraction": validation_fraction}


def _token_data(entry: cache.Entry) -> TokenData:
    train = np.memmap(entry.folder / "train.bin", entry.facts["dtype"], "r")
    validation = np.memmap(entry.folder / "validation.bin", entry.facts["dtype"], "r")
    facts = cast(TokenFacts, entry.facts)
    return TokenData(train, validation, entry.folder / TOKENIZER_FILE, facts["hash"], facts, entry.built)


def _open_token_files(corpus: FilesCorpus, settings: TokenizerSection, fraction: float) -> TokenData:
    """Checks and splits files of token ids, which are used in place. Only their tokenizer goes into the cache."""
    source = open_source(corpus)
    if settings.file is None:
        raise token_corpus.no_tokenizer(source)
    check_none_is_missed(source.paths, source.held_out)
    path = tokenizer_path(settings.file)
    tokenizer = tokenizing.load(path, settings.lowercase)
    tokenizing.take_declared_tokens(tokenizer, path)
    files = token_corpus.checked_files(source, tokenizer, "tokenizer.file must be the tokenizer that made it")
    train, validation = token_corpus.split_tokens(source, files, fraction)
    has_separator = token_corpus.find_separator(tokenizer, train)
    train = train[: corpus.max_tokens]
    log.info(
        f"tokens of {source.name}: {len(train):,} train tokens and {len(validation):,} held-out tokens, read in place"
    )
    identity = {
        "format": FORMAT,
        "text_sha256": _sha256(source.key["files"]),
        "tokenizer_sha256": _sha256(tokenizing.identity(tokenizer)),
        "validation_fraction": fraction,
        "split_sha256": _sha256([source.held_out, len(train), len(validation)]),
    }
    facts = {
        **identity,
        "hash": _sha256(identity),
        "corpus": source.facts,
        "unknown": None,
        "has_separator": has_separator,
        **({} if corpora.reads_as_before_0_9() else {"copies": NO_COPIES}),
        "vocabulary_size": tokenizing.vocabulary_size(tokenizer),
        "splits": {"train": {"tokens": len(train)}, "validation": {"tokens": len(validation)}},
    }
    tokenizer_file = cached_tokenizer(tokenizer, source.name)
    return TokenData(train, validation, tokenizer_file, str(facts["hash"]), cast(TokenFacts, facts), built=False)


def cached_tokenizer(tokenizer: Tokenizer, owner: str) -> Path:
    content = tokenizer.to_str()

    def build(folder: Path, _: Path) -> dict[str, Any]:
        (folder / TOKENIZER_FILE).write_text(content, encoding="utf-8")
        return {}

    with muted():
        entry = cache.fetch(cache.root() / "tokens" / _sha256(content)[:32], build, f"tokenizer of {owner}")
    return entry.folder / TOKENIZER_FILE


def _prepare_set(corpus: Corpus, tokenizer: Tokenizer) -> ValidationSet:
    """Packs all documents of a validation set into one file, text.bin. Token files are used in place."""
    parts = _open(corpus, tokenizing.eos_strings(tokenizer))
    key = {"tokenizer_sha256": _sha256(tokenizing.identity(tokenizer))}
    source = parts[0].source
    if source.token_files:
        files = token_corpus.checked_files(source, tokenizer, "it must have been encoded with the corpus' tokenizer")
        tokens = FileTokens.of(files)
        identity = {"text_sha256": _sha256(source.key["files"]), **key}
        facts = {"hash": _sha256(identity), **identity, "tokens": len(tokens), "corpus": source.facts}
        return ValidationSet(tokens, cast(SetFacts, facts))

    def build(folder: Path, _: Path) -> dict[str, Any]:
        for part in parts:
            part.read(tokenizer)
        sizes = _write_tokens(parts, tokenizer, folder / "text.bin")
        identity = {"text_sha256": _sha256([part.text_sha256() for part in parts]), **key}
        lost = _token_facts(tokenizer, folder / "text.bin", _total(sizes)) | _marks_facts(parts, tokenizer)
        return {"hash": _sha256(identity), **identity, **_total(sizes), **lost}

    entry = _fetch("texts", parts, key, build)
    return ValidationSet(np.memmap(entry.folder / "text.bin", entry.facts["dtype"], "r"), cast(SetFacts, entry.facts))


def pack_texts(tokenizer_file: Path, texts: Iterable[str], *, ends: bool = True) -> np.ndarray:
    """Returns the documents' tokens, 1-D in memory, with the same separators and types as `prepare` writes.

    `ends=False` leaves out the end-of-text tokens, which a published RoBERTa never saw.
    """
    encoder = Encoder(tokenizing.load(tokenizer_file), ends=ends)
    blocks: list[bytes] = []
    for text in texts:
        blocks += encoder.document([text])
    return np.frombuffer(b"".join(blocks), encoder.dtype)


def _open(
    corpus: Corpus, eos_strings: Sequence[str], fraction: float = -math.inf, jobs: int = 1
) -> list[ShardedCorpus]:
    """Opens a corpus, or each part of a mixture. Raises BadInput when it cannot be found."""

    def open_part(section: SingleSourceCorpus, key: str, weight: float) -> ShardedCorpus:
        with under_key(key):
            source = open_source(section, eos_strings)
        return ShardedCorpus(source, key, weight, getattr(section, "max_tokens", None), fraction, jobs)

    if isinstance(corpus, CheckpointCorpus):
        message = f"the corpus that {corpus.checkpoint} was trained on is not known"
        raise BadInput(Problem(message, key="corpus.source", hint="actbench runs import-hf imports such a model"))
    if isinstance(corpus, RecallCorpus):
        raise BadInput(Problem("the examples of associative recall are not a text corpus", key="corpus.source"))
    if isinstance(corpus, MixtureCorpus):
        total = sum(part.weight for part in corpus.parts)
        return [open_part(part, f"corpus.parts.{i}", part.weight / total) for i, part in enumerate(corpus.parts)]
    return [open_part(corpus, "corpus", 1.0)]


def _folder(kind: str, parts: list[ShardedCorpus], key: dict[str, Any], *, weighted: bool = False) -> Path:
    """Returns the cache folder of the parts' tokens. Weights matter only if a tokenizer is trained on a mixture."""
    listed = []
    for part in parts:
        weight = part.weight if weighted else None
        listed.append([part.source.key, part.source.eos_strings, part.source.held_out, part.max_tokens, weight])
    key = {"format": CACHE_FORMAT, "parts": listed, "library": tokenizers.__version__, **key}
    if corpora.reads_as_before_0_9():  # the tokens that 0.8 packed, or else the whole corpus, with its copies
        earlier = cache.root() / kind / _sha256(key | {"format": corpora.CACHE_FORMAT})[:32]
        return earlier if earlier.exists() else cache.root() / kind / _sha256([key, "with copies"])[:32]
    return cache.root() / kind / _sha256(key)[:32]


def _fetch(
    kind: str, parts: list[ShardedCorpus], key: dict[str, Any], build: cache.Build, *, weighted: bool = False
) -> cache.Entry:
    """Returns the cache entry with the parts' tokens."""
    folder = _folder(kind, parts, key, weighted=weighted)
    title = f"tokens of {_name(parts)}"
    for number, part in enumerate(parts):
        part.folder = cache.work_folder(folder) / f"part-{number}"
    entry = cache.fetch(folder, build, title)
    check_packed_text(entry.facts, title)
    # The entry may have been packed from the same data in other files, or with other weights.
    sources = [part.source.facts | {"weight": part.weight} for part in parts]
    corpus = {"source": "mixture", "parts": sources} if len(parts) > 1 else parts[0].source.facts
    for part, facts in zip(parts, entry.facts.get("parts", ()), strict=False):
        facts["weight"] = part.weight
    return replace(entry, facts=entry.facts | {"corpus": corpus})


def _write_splits(parts: list[ShardedCorpus], tokenizer: Tokenizer, folder: Path) -> dict[str, Any]:
    """Writes the tokenizer and both splits' tokens, and returns their metadata."""
    (folder / TOKENIZER_FILE).write_text(tokenizer.to_str(), encoding="utf-8")
    sizes = {split: _write_tokens(parts, tokenizer, folder / f"{split}.bin") for split in SPLITS}
    totals = {split: _total(sizes[split]) for split in SPLITS}
    for split, total in totals.items():
        log.info(f"tokens of {_name(parts)}: {total['tokens']:,} {split} tokens of {total['documents']:,} documents")

    identity = _identity(parts, tokenizer)
    facts = {
        **identity,
        "hash": _sha256(identity),
        **_token_facts(tokenizer, folder / "train.bin", totals["train"]),
        "unknown_held_out": _token_facts(tokenizer, folder / "validation.bin", totals["validation"])["unknown"],
        **_marks_facts(parts, tokenizer),
        "vocabulary_size": tokenizing.vocabulary_size(tokenizer),
        "tokenizers_version": tokenizers.__version__,
        "empty_documents": sum(part.n_blank_documents for part in parts),
        "splits": totals,
    }
    if any(part.cut_size for part in parts):
        facts["documents_cut"] = True
    if len(parts) > 1:
        facts["parts"] = []
        for number, part in enumerate(parts):
            part_sizes = {split: sizes[split][number] for split in SPLITS}
            facts["parts"].append({"weight": part.weight, "splits": part_sizes})
    return facts


def _identity(parts: list[ShardedCorpus], tokenizer: Tokenizer) -> dict[str, Any]:
    """Returns everything that determines the tokens. Its hash is part of a run's name."""
    text_hashes = [part.text_sha256() for part in parts]
    identity = {
        "format": FORMAT,
        "text_sha256": text_hashes[0] if len(parts) == 1 else _sha256(text_hashes),
        "tokenizer_sha256": _sha256(tokenizing.identity(tokenizer)),
        "validation_fraction": parts[0].fraction,
    }
    split_hashes = [part.split_sha256() for part in parts]
    if any(split_hashes):
        identity["split_sha256"] = split_hashes
    return identity


def _write_tokens(parts: list[ShardedCorpus], tokenizer: Tokenizer, path: Path) -> list[dict[str, int]]:
    """Writes one split, chosen by the file name, and returns each part's sizes. Raises BadInput for an empty split."""
    dtype = tokenizing.token_type(tokenizer)
    with path.open("wb") as file:
        sizes = [part.write_tokens(file, dtype, held_out=path.stem == "validation") for part in parts]
        if not file.tell():
            raise BadInput(Problem(f"the {path.stem} documents hold no tokens", _name(parts), "corpus"))
    return sizes


def _token_facts(tokenizer: Tokenizer, file: Path, size: dict[str, int]) -> dict[str, Any]:
    dtype = tokenizing.token_type(tokenizer)
    return {"dtype": dtype.name, "unknown": unknown_share(tokenizer, np.memmap(file, dtype, "r"), size["bytes"])}


def _marks_facts(parts: list[ShardedCorpus], tokenizer: Tokenizer) -> dict[str, Any]:
    """Searches a sample of each part for diacritics that the tokenizer removes. Reports the first part with any."""
    for part in parts:
        stride = max(1, math.ceil(part.index["bytes"].sum() / SAMPLE_BYTES))
        blocks = chain.from_iterable(islice(part.texts(), len(part.index)))
        if marks := removed_marks(tokenizer, islice(blocks, 0, None, stride)):
            return {"removed_marks": marks}
    return {}


def _total(sizes: list[dict[str, int]]) -> dict[str, int]:
    totals: Counter[str] = Counter()
    for of_part in sizes:
        totals.update(of_part)
    return dict(totals)


def _name(parts: list[ShardedCorpus]) -> str:
    return " + ".join(part.source.name for part in parts)


def _sha256(data: Any) -> str:
    """Hashes a string directly, and any other data as JSON."""
    text = data if isinstance(data, str) else json.dumps(data, sort_keys=True)
    return hashlib.sha256(text.encode()).hexdigest()
