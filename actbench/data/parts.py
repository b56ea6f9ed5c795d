"""The parts of a corpus, one unless it is a mixture: their documents are read, divided and tokenised."""

from __future__ import annotations

import hashlib
import math
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass, field, replace
from itertools import islice
from pathlib import Path
from typing import BinaryIO

import numpy as np
from tokenizers import Tokenizer

from actbench.config.corpus import CheckpointCorpus, Corpus, MixtureCorpus, PlainCorpus
from actbench.data.documents import Source, open_source
from actbench.data.shards import Shard, cut_documents, read_shards, tokenise
from actbench.data.words import pieces
from actbench.errors import BadInput, Problem, Say, retold

LEARNT_BYTES = 64 << 20  # about as much text as a tokenizer is learnt from
TOLERANCE = 2  # the held-out share of the text is half to twice the fraction
STRETCHES = 8  # the held-out text has at least this many stretches, where long documents are cut
STRETCH_BYTES = (1 << 8, 1 << 20)  # the shortest and the longest stretch
PROGRESS_S = 10.0  # seconds between two messages


@dataclass
class Part:
    """A corpus, or a part of a mixture.

    `weight` is its share of a mixture's tokens. `max_tokens` bounds the training tokens that it is read for. `fraction`
    of its text is held out: the documents with a rank below `threshold`. `key` is its section in the recipe.
    """

    source: Source
    weight: float
    max_tokens: int | None
    key: str
    fraction: float
    jobs: int
    say: Say
    folder: Path = Path()
    stretch: int = 0  # bytes after which long documents are cut; 0: they stay whole
    shards: list[Shard] = field(default_factory=list)
    threshold: float = -math.inf

    def problems(self) -> AbstractContextManager[None]:
        """Reports problems of the `corpus` section under the part's own key."""
        return _renamed(self.key)

    def index(self) -> np.ndarray:
        """Sizes and ranks of all documents, of dtype shards.INDEX."""
        return np.concatenate([shard.index() for shard in self.shards])

    def read(self, tokenizer: Tokenizer | None = None) -> None:
        """Reads the documents, and tokenises them where there is a tokenizer.

        With `max_tokens`, stops after the document that completes the training tokens; without a tokenizer, after the
        shard that completes the text which a tokenizer learns from.
        """
        shards = self._read_shards()
        limit = (self.max_tokens or math.inf) if tokenizer else self.weight * LEARNT_BYTES
        self.shards, training, n_bytes, n_tokens, reported = [], 0, 0, 0, time.monotonic()
        for shard in tokenise(shards, tokenizer, self.jobs) if tokenizer else shards:
            self.shards.append(shard)
            index = shard.index()
            sizes = shard.token_counts() if tokenizer else index["bytes"].astype(np.int64)
            n_bytes, n_tokens = n_bytes + int(index["bytes"].sum()), n_tokens + int(sizes.sum())
            if time.monotonic() > reported + PROGRESS_S:
                reported = time.monotonic()
                step, tokens = ("tokenising", f", {n_tokens:,} tokens") if tokenizer else ("reading", "")
                self.say(f"  {step} {self.source.name}: {n_bytes / 1e6:,.0f} MB{tokens}")
            totals = training + np.where(index["rank"] < self.fraction, 0, sizes).cumsum()
            training = int(totals[-1]) if len(totals) else training
            if self.max_tokens and training >= limit:
                if tokenizer:
                    self.shards[-1] = replace(shard, documents=1 + int(np.searchsorted(totals, limit)))
                return

    def _read_shards(self) -> Iterator[Shard]:
        def whole_documents() -> Iterator[Shard]:
            return read_shards(self.source.documents, self.folder / "documents")

        if not self.stretch:
            return whole_documents()
        return read_shards(cut_documents(whole_documents, self.stretch), self.folder / f"stretches-{self.stretch}")

    def hold_out(self, tokenizer: Tokenizer | None = None) -> None:
        """Reads the documents and holds out the fraction of their text; cuts long ones where that is impossible.

        Raises BadInput when either split would be empty.
        """
        self.read(tokenizer)
        index, name = self.index(), self.source.name
        if not len(index):
            raise BadInput(Problem("holds no text", name, "corpus"))
        # `max_tokens` were counted with the fraction as threshold, which whole documents must keep then.
        adjust = self.max_tokens is None or self.stretch > 0
        self.threshold, share = _threshold(index["bytes"], index["rank"], self.fraction, adjust=adjust)
        stretch = int(np.clip(index["bytes"].sum() * self.fraction / STRETCHES, *STRETCH_BYTES))
        can_cut = 2 * stretch < min(index["bytes"].max(), self.stretch or math.inf)
        if self.source.held_out:
            if self.threshold > 1 or share == 1:
                message = "the files named for training, or those named for validation, hold no text"
                raise BadInput(Problem(message, name, "corpus"))
            files = [self.source.facts["files"][number]["path"] for number in self.source.held_out]
            more = ", ..." * (len(files) > 3)
            self.say(f"{name}: held out are the files named for validation ({', '.join(files[:3])}{more})")
        elif can_cut and not _is_near(share, self.fraction):
            self.stretch = stretch
            self.hold_out(tokenizer)
        elif share == 1:
            message = "holds one short text; training and validation need different ones"
            raise BadInput(Problem(message, name, "corpus", "give more text"))

    def tokenise(self, tokenizer: Tokenizer) -> None:
        """Tokenises the documents with a tokenizer that learnt from them. `max_tokens` may need fewer or more."""
        self.read(tokenizer)
        if self.max_tokens and (self.index()["rank"] < self.fraction).any():
            self.threshold = min(self.threshold, self.fraction)  # with which the tokens were counted

    def held_out_share(self) -> float:
        """The share of the bytes that are held out."""
        index = self.index()
        return float(index["bytes"][index["rank"] < self.threshold].sum() / index["bytes"].sum())

    def is_split_well(self) -> bool:
        """Whether the held-out text is about the fraction, or else is the files that are named for validation."""
        return bool(self.source.held_out) or _is_near(self.held_out_share(), self.fraction)

    def check_split(self) -> None:
        """Warns of a held-out share that is far from the fraction. Raises BadInput when nothing is held out."""
        share, name = self.held_out_share(), self.source.name
        if not share:
            message = f"of the documents of the first {self.max_tokens:,} training tokens, none is held out"
            hint = "give more tokens, a larger validation.fraction, or a tokenizer.file"
            raise BadInput(Problem(message, name, f"{self.key}.max_tokens", hint))
        if not self.is_split_well():
            reason = "it has too few documents to choose among"
            self.say(f"warning: {share:.0%} of {name} is held out, not {self.fraction:.0%}: {reason}")

    def training_pieces(self, step: int) -> Iterator[str]:
        """Yields every `step`-th piece of the training documents."""
        documents = (text for shard in self.shards for text in shard.texts(shard.index()["rank"] >= self.threshold))
        return islice((piece for text in documents for piece in pieces(text)), 0, None, step)

    def write_tokens(self, file: BinaryIO, dtype: np.dtype, *, held_out: bool) -> dict[str, int]:
        """Appends a split's tokens to a file; returns its documents, characters, UTF-8 bytes and tokens."""
        start, sizes = file.tell(), self.index()
        chosen = (sizes["rank"] < self.threshold) == held_out
        for shard in self.shards:
            shard.copy_tokens(file, (shard.index()["rank"] < self.threshold) == held_out, dtype)
        return {
            "documents": int(chosen.sum()),
            "characters": int(sizes["characters"][chosen].sum()),
            "bytes": int(sizes["bytes"][chosen].sum()),
            "tokens": (file.tell() - start) // dtype.itemsize,
        }

    def text_sha256(self) -> str:
        """Hashes all documents, each after its length."""
        digest = hashlib.sha256()
        for shard in self.shards:
            for length, blocks in zip(shard.index()["bytes"], shard.texts(), strict=True):
                digest.update(length.tobytes())
                for block in blocks:
                    digest.update(block.encode())
        return digest.hexdigest()

    def split_sha256(self) -> str | None:
        """Hashes which documents are held out; None where the hashes of their text and the fraction alone say so."""
        ranks = self.index()["rank"]
        held_out, hashes = ranks < self.threshold, ranks % 1
        is_usual = (held_out == (hashes < _usual_threshold(hashes, self.fraction))).all()
        return None if is_usual else hashlib.sha256(held_out.tobytes()).hexdigest()


def _usual_threshold(ranks: np.ndarray, fraction: float) -> float:
    """The fraction, which holds out about that fraction of all documents, or more where it would hold out none."""
    return fraction if (ranks < fraction).any() else math.nextafter(ranks.min(), math.inf)


def _is_near(share: float, fraction: float) -> bool:
    return fraction / TOLERANCE <= share <= fraction * TOLERANCE


def _threshold(sizes: np.ndarray, ranks: np.ndarray, fraction: float, *, adjust: bool) -> tuple[float, float]:
    """Returns the rank below which documents are held out, and their share of the text.

    Where the usual threshold holds out a share far from the fraction, `adjust` takes the one that comes nearest.
    """
    threshold = _usual_threshold(ranks, fraction)
    share = float(sizes[ranks < threshold].sum() / sizes.sum())
    if not adjust or _is_near(share, fraction) or (ranks >= 1).any():
        return threshold, share
    unique, positions = np.unique(ranks, return_inverse=True)
    shares = np.cumsum(np.bincount(positions, sizes))[:-1] / sizes.sum()
    if not len(shares):  # one text, once or several times
        return threshold, share
    nearest = int(np.abs(np.log(shares / fraction)).argmin())
    return float(np.nextafter(unique[nearest], math.inf)), float(shares[nearest])


def _renamed(key: str) -> AbstractContextManager[None]:
    return retold(lambda problem: replace(problem, key=problem.key.replace("corpus", key, 1)))


def open_parts(corpus: Corpus, say: Say, fraction: float = -math.inf, jobs: int = 1) -> list[Part]:
    """Opens what a recipe's corpus section names. Raises BadInput when it cannot be found."""
    if isinstance(corpus, CheckpointCorpus):
        message = f"the text that {corpus.checkpoint} was trained on is not known"
        raise BadInput(Problem(message, key="corpus.source", hint="actbench runs import-hf takes such a model in"))
    sections: dict[str, tuple[float, PlainCorpus]]
    if isinstance(corpus, MixtureCorpus):
        total = sum(part.weight for part in corpus.parts)
        sections = {f"corpus.parts.{i}": (part.weight / total, part) for i, part in enumerate(corpus.parts)}
    else:
        sections = {"corpus": (1.0, corpus)}
    parts = []
    for key, (weight, section) in sections.items():
        with _renamed(key):
            source = open_source(section, say)
        parts.append(Part(source, weight, getattr(section, "max_tokens", None), key, fraction, jobs, say))
    return parts
