"""Turns packed tokens into batches. The samples, their order and their masks depend only on (seed, step).

A resumed run can therefore jump to its next batch without replaying the earlier ones.

Shapes: B batch, T sequence length, M scored positions per sequence.
"""

import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from itertools import count, islice
from pathlib import Path

import numpy as np
import torch
from torch import Tensor

from actbench.config.schema import Recipe
from actbench.data.corpus.split import TOLERANCE
from actbench.data.corpus.split_names import held_out_files
from actbench.data.keys import keyed_generator, keyed_generators
from actbench.data.tokens.echo import with_echo
from actbench.data.tokens.order import Computed, shuffled_index
from actbench.data.tokens.packing import TokenData
from actbench.data.tokens.token_files import FileTokens, Packed
from actbench.data.tokens.tokenizer import encoder_specials, end_of_text_id, load
from actbench.errors import BadInput, Problem

Batch = dict[str, Tensor]
Key = tuple[object, ...]  # seeds a sequence's random numbers
BLOCK = 2048  # sequences per mixture block, divided among the parts by weight


@dataclass(frozen=True)
class Masking:
    """BERT's masking (Devlin et al. 2019, section 3.1): 80% become [MASK], 10% a random token, 10% are kept."""

    fraction: float
    mask_id: int
    vocab_size: int

    def count(self, n_tokens: int) -> int:
        """Returns how many of the tokens are masked, at least one."""
        return max(1, round(self.fraction * n_tokens))

    def apply(self, tokens: np.ndarray, keys: Sequence[Key]) -> tuple[np.ndarray, np.ndarray]:
        """Returns the masked tokens (B, T), and the sorted masked positions (B, M). Each row is seeded by its key."""
        B, T = tokens.shape
        M = self.count(T)
        orders = np.tile(np.arange(T), (B, 1))
        draws = np.empty((B, M))
        random_tokens = np.zeros((B, M), dtype=np.int64)
        # Only the random numbers are generated row by row. More work in this loop would leave the GPU waiting.
        for row, random in enumerate(keyed_generators(("mask", *key) for key in keys)):
            random.shuffle(orders[row])
            row_draws = random.random(out=draws[row]).tolist()
            if any(0.8 <= draw < 0.9 for draw in row_draws):  # skips the slowest call for most short rows
                random_tokens[row] = random.integers(0, self.vocab_size, M)
        positions = np.sort(orders[:, :M], axis=1)
        rows = np.arange(B)[:, None]
        replaced = np.where(draws < 0.8, self.mask_id, random_tokens)
        masked = tokens.copy()
        masked[rows, positions] = np.where(draws < 0.9, replaced, tokens[rows, positions])
        return masked, positions


@dataclass(frozen=True)
class MaskedSequences:
    """Masked-LM sequences of the form [CLS] tokens [SEP].

    A batch has "tokens" (B, T), the masked positions "masked" (B, M), and their "targets" (B, M).

    offsets: where each sequence starts in the packed tokens. With None, the sequences are consecutive.
    echo: the fraction of sequences that become text pairs (see echo.py). If it is not 0, a batch also has "segments"
        (B, T).
    """

    tokens: Packed
    length: int
    cls_id: int
    sep_id: int
    masking: Masking
    offsets: np.ndarray | None = None
    echo: float = 0.0

    @property
    def starts(self) -> np.ndarray | range:
        """The start offset of each sequence in the packed tokens."""
        size = self.length - 2
        return range(0, len(self.tokens) - size + 1, size) if self.offsets is None else self.offsets

    def __len__(self) -> int:
        return len(self.starts)

    def batch(self, samples: np.ndarray, keys: Sequence[Key]) -> Batch:
        """Returns a batch of the given samples. Each sample's key seeds its mask."""
        original = _windows(self.tokens, self.starts, samples, self.length - 2)
        batch = {}
        if self.echo:
            original, segments = with_echo(original, keys, self.echo, self.sep_id)
            batch["segments"] = np.pad(segments, ((0, 0), (1, 1)), mode="edge")  # for [CLS] and the last [SEP]
        tokens = np.empty((len(samples), self.length), dtype=np.int64)
        masked, positions = self.masking.apply(original, keys)
        tokens[:, 0] = self.cls_id
        tokens[:, 1:-1] = masked
        tokens[:, -1] = self.sep_id
        targets = np.take_along_axis(original, positions, axis=1)
        batch |= {"tokens": tokens, "masked": positions + 1, "targets": targets}  # [CLS] shifts the positions by 1
        return {name: torch.from_numpy(values) for name, values in batch.items()}


@dataclass(frozen=True)
class CausalSequences:
    """Sequences for next-token prediction. A batch has "tokens" (B, T) and "targets" (B, T).

    `offsets` and `echo` are as in MaskedSequences. `separator` is the token between documents. If it is given, a batch
    also has "documents" (B, T): the index of each token's document within its sequence. A separator belongs to the next
    document, whose first token it predicts.
    """

    tokens: Packed
    length: int
    separator: int | None = None
    offsets: np.ndarray | None = None
    echo: float = 0.0

    @property
    def starts(self) -> np.ndarray | range:
        """The start offset of each sequence in the packed tokens."""
        return range(0, len(self.tokens) - self.length, self.length) if self.offsets is None else self.offsets

    def __len__(self) -> int:
        return len(self.starts)

    def batch(self, samples: np.ndarray, keys: Sequence[Key]) -> Batch:
        """Returns a batch of the given samples. Each sample's key seeds its echo augmentation."""
        tokens = _windows(self.tokens, self.starts, samples, self.length + 1)
        if self.echo:
            tokens, _ = with_echo(tokens, keys, self.echo)
        window = torch.from_numpy(tokens)
        batch = {"tokens": window[:, :-1].contiguous(), "targets": window[:, 1:].contiguous()}
        if self.separator is not None:
            batch["documents"] = (batch["tokens"] == self.separator).cumsum(1)
        return batch


@dataclass(frozen=True)
class RecallSequences:
    """The associative recall examples of recall.py.

    A batch has "tokens" (B, T), "at" (B, M) and "targets" (B, M). "at" holds the positions where the keys are queried,
    and "targets" holds the values of those keys.
    """

    tokens: Packed
    length: int
    pairs: int

    def __len__(self) -> int:
        return len(self.tokens) // self.length

    def batch(self, samples: np.ndarray, keys: Sequence[Key]) -> Batch:
        """Returns a batch of the given samples. `keys` is unused, because the batch involves no randomness."""
        tokens = np.asarray(self.tokens).reshape(-1, self.length)[samples].astype(np.int64)
        listed, rest = np.split(tokens, [2 * self.pairs], axis=1)
        # Sorting both the queries and the values by key aligns them. Filler tokens sort first, and are dropped.
        at = 2 * self.pairs + rest.argsort(axis=1)[:, -self.pairs :]
        targets = np.take_along_axis(listed[:, 1::2], listed[:, 0::2].argsort(axis=1), axis=1)
        return {"tokens": torch.from_numpy(tokens), "at": torch.from_numpy(at), "targets": torch.from_numpy(targets)}


TextSequences = MaskedSequences | CausalSequences
Sequences = TextSequences | RecallSequences


def _windows(tokens: Packed, starts: np.ndarray | range, samples: np.ndarray, size: int) -> np.ndarray:
    """Returns the first `size` tokens of each of the samples (B,), as int64 (B, size)."""
    firsts = [starts[sample] for sample in samples.tolist()]
    if isinstance(tokens, FileTokens):
        return np.stack([np.asarray(tokens[first : first + size], dtype=np.int64) for first in firsts])
    return np.asarray(tokens[np.array(firsts)[:, None] + np.arange(size)], dtype=np.int64)


class Shuffled:
    """An endless order of n samples, reshuffled every epoch."""

    def __init__(self, n: int, *key: object):
        self._n = n
        self._key = key
        self._epoch = -1
        self._order = np.empty(0, dtype=np.int64)

    def at(self, position: int) -> tuple[int, int]:
        """Returns the epoch and the sample at a position in the order."""
        epoch, index = divmod(position, self._n)
        if epoch != self._epoch:
            self._epoch = epoch
            self._order = keyed_generator("order", *self._key, epoch).permutation(self._n)
        return epoch, int(self._order[index])


class Mixed:
    """An endless order of a mixture's samples, drawn by weight; `lengths` are the sample counts of the parts.

    Each block of BLOCK samples contains every part in proportion to its weight, so the number of samples drawn from a
    part so far depends only on the position (as in Levanter's mixtures). Raises BadInput for a part with no sequences
    or a negligible weight.
    """

    def __init__(self, lengths: Sequence[int], weights: Sequence[float], seed: int):
        self.lengths = list(lengths)
        self.counts = _block_counts(weights)
        self._seed = seed
        for number, (length, n) in enumerate(zip(lengths, self.counts, strict=True)):
            if not length:
                raise _part_too_small(number, "its training data is shorter than one sequence")
            if not n:
                raise _part_too_small(number, f"its weight is less than one in {2 * BLOCK:,}")
        self._part_offsets = np.cumsum([0, *lengths])
        self._parts = [Shuffled(length, seed, "part", number) for number, length in enumerate(lengths)]
        self._block = lru_cache(maxsize=2)(self._block_order)

    def at(self, position: int) -> tuple[int, int]:
        """Returns the part's epoch and the sample at a position in the order."""
        block, index = divmod(position, BLOCK)
        parts, ranks = self._block(block)
        part = int(parts[index])
        epoch, sample = self._parts[part].at(block * self.counts[part] + int(ranks[index]))
        return epoch, int(self._part_offsets[part]) + sample

    def samples_before(self, position: int) -> list[int]:
        """Returns how many samples of each part precede a position."""
        block, index = divmod(position, BLOCK)
        parts, _ = self._block(block)
        in_block = np.bincount(parts[:index], minlength=len(self.counts))
        return [block * n + int(more) for n, more in zip(self.counts, in_block, strict=True)]

    def _block_order(self, block: int) -> tuple[np.ndarray, np.ndarray]:
        """Returns, for each position of a block, which part it draws from and how many earlier positions do so too."""
        numbers = np.repeat(np.arange(len(self.counts)), self.counts)
        parts = keyed_generator("mixture", self._seed, block).permutation(numbers)
        ranks = np.empty_like(parts)
        for number, n in enumerate(self.counts):
            ranks[parts == number] = np.arange(n)
        return parts, ranks


def _block_counts(weights: Sequence[float]) -> list[int]:
    """Divides BLOCK samples among the parts by the largest remainder method. The weights must sum to 1."""
    exact = [weight * BLOCK for weight in weights]
    counts = [int(n) for n in exact]
    by_remainder = sorted(range(len(exact)), key=lambda number: counts[number] - exact[number])
    for number in by_remainder[: BLOCK - sum(counts)]:
        counts[number] += 1
    return counts


def without_repeats(lengths: Sequence[int], weights: Sequence[float]) -> list[int]:
    """Returns how many samples to take from each part: as many as the weights allow without repeating a sample.

    Raises BadInput for an empty part.
    """
    if 0 in lengths:
        raise _part_too_small(list(lengths).index(0), "its held-out data is shorter than one sequence")
    total = min(length / weight for length, weight in zip(lengths, weights, strict=True))
    return [max(1, int(total * weight + 1e-9)) for weight in weights]


def _part_too_small(part: int, message: str) -> BadInput:
    return BadInput(Problem(message, key=f"corpus.parts.{part}", hint="give it more data, or leave the part out"))


class TrainingStream:
    """An endless stream of batches. Batch p holds the B samples that start at position `first` + p*B of the order."""

    def __init__(self, sequences: Sequences, batch_size: int, seed: int, order: Mixed | None = None, first: int = 0):
        if len(sequences) < batch_size:
            message = f"the training data gives {len(sequences)} sequences, fewer than one batch of {batch_size}"
            raise BadInput(Problem(message, hint="use a larger corpus, shorter sequences or smaller batches"))
        self.sequences = sequences
        self.batch_size = batch_size
        self.seed = seed
        self.first = first
        # Token files may hold billions of sequences, too many for Shuffled to store their permutation.
        shuffled = Computed if isinstance(sequences.tokens, FileTokens) else Shuffled
        self.order = order or shuffled(len(sequences), seed)
        self._rows = range(batch_size)

    def shard(self, part: int, parts: int) -> None:
        """Restricts each batch to one process's rows: rank `part`, world size `parts` (must divide the batch size)."""
        n_rows = self.batch_size // parts
        self._rows = range(part * n_rows, (part + 1) * n_rows)

    def __iter__(self) -> Iterator[Batch]:
        return map(self.batch, count())

    def batch(self, number: int) -> Batch:
        """Returns the batch with this number. Batches can be requested in any order."""
        drawn = [self.order.at(self.first + number * self.batch_size + row) for row in self._rows]
        samples = np.array([sample for _, sample in drawn])
        return self.sequences.batch(samples, [(self.seed, epoch, sample) for epoch, sample in drawn])


def fixed_batches(sequences: Sequences, batch_size: int, limit: int | None = None) -> Iterator[Batch]:
    """Yields up to `limit` sequences from the whole split. Selection, order and masks are the same for every run.

    No sequence is dropped: the last batch may be smaller.
    """
    order = islice(_fixed_order(sequences), limit)
    while samples := list(islice(order, batch_size)):
        yield sequences.batch(np.array(samples), [("fixed", sample) for sample in samples])


def _fixed_order(sequences: Sequences) -> Iterable[int]:
    n = len(sequences)
    if isinstance(sequences.tokens, FileTokens):
        return (shuffled_index(index, n, "fixed order") for index in range(n))
    return map(int, keyed_generator("fixed order").permutation(n))


@dataclass(frozen=True)
class Split:
    """Training and held-out sequences. For a mixture, `order` is the order of the training sequences."""

    train: Sequences
    validation: Sequences
    order: Mixed | None = None


def sequences_for(recipe: Recipe, data: TokenData) -> Split:
    """Cuts both splits into sequences.

    Raises BadInput if the tokenizer does not suit the model, or a split is shorter than one sequence.
    """
    if recipe.corpus.source == "recall":
        length, pairs = recipe.batch.length, recipe.corpus.pairs
        return Split(RecallSequences(data.train, length, pairs), RecallSequences(data.validation, length, pairs))
    train = cut(recipe, data.tokenizer_file, data.train)
    train = replace(train, echo=recipe.batch.echo)  # the validation data is not augmented
    validation = cut(recipe, data.tokenizer_file, data.validation)
    if "parts" not in data.facts:
        if len(validation) == 0:
            sizes = f"{len(data.validation):,} tokens, and batch.length is {recipe.batch.length:,}"
            message = f"the held-out data is shorter than one sequence: it has {sizes}"
            raise BadInput(Problem(message, hint=_how_to_hold_out_more(recipe, data)))
        return Split(train, validation)
    starts = _starts_by_part(train, data.spans("train"))
    validation = weighted_sample(validation, data)
    order = Mixed([len(part) for part in starts], data.weights, recipe.seed)
    return Split(replace(train, offsets=np.concatenate(starts)), validation, order)


def weighted_sample(validation: TextSequences, mixture: TokenData) -> TextSequences:
    """Returns the largest sample of a mixture's held-out sequences that follows its weights and repeats no sequence."""
    held_out = _starts_by_part(validation, mixture.spans("validation"))
    counts = without_repeats([len(part) for part in held_out], mixture.weights)
    return replace(validation, offsets=np.concatenate([part[:n] for part, n in zip(held_out, counts, strict=True)]))


def _how_to_hold_out_more(recipe: Recipe, data: TokenData) -> str:
    """Returns a hint on how to get more held-out data.

    The hint suggests a larger validation fraction only if that would hold out at least one sequence, and leave at least
    one batch for training.
    """
    if held_out_files(data.facts["corpus"]):
        return "give a longer validation file, or lower batch.length"
    n_tokens = len(data.train) + len(data.validation)
    per_sequence = recipe.batch.length + 1
    per_batch = recipe.batch.sequences // recipe.batch.accumulate * per_sequence
    # Whole documents are held out, so the actual fraction may be off by a factor of TOLERANCE in either direction.
    fraction = math.ceil(100 * TOLERANCE * per_sequence / n_tokens) / 100
    if recipe.validation.fraction < fraction < 0.5 and n_tokens * (1 - TOLERANCE * fraction) >= per_batch:
        return f"raise validation.fraction to {fraction:g}, or lower batch.length"
    more = "raise corpus.max_tokens" if getattr(recipe.corpus, "max_tokens", None) else "use a larger corpus"
    return f"the whole corpus has {n_tokens:,} tokens: {more}, or lower batch.length"


def _starts_by_part(sequences: TextSequences, spans: Sequence[slice]) -> list[np.ndarray]:
    """Returns the sequence start offsets of each part of a mixture. No sequence spans two parts."""
    starts = []
    for span in spans:
        part = replace(sequences, tokens=sequences.tokens[span])
        starts.append(span.start + np.array(part.starts, dtype=np.int64))
    return starts


def cut(recipe: Recipe, tokenizer_file: Path, tokens: Packed) -> TextSequences:
    """Returns packed tokens (1-D) as sequences: masked for BERT, causal for GPT."""
    length = recipe.batch.length
    if recipe.model.family == "gpt" and not recipe.batch.separate_documents:
        return CausalSequences(tokens, length)
    tokenizer = load(tokenizer_file)
    if recipe.model.family == "gpt":
        separator = end_of_text_id(tokenizer)
        if separator is None:
            message = "separating documents needs a tokenizer with an end-of-text token"
            raise BadInput(Problem(message, key="batch.separate_documents", hint="tokenizer.kind: byte_bpe"))
        return CausalSequences(tokens, length, separator)
    specials = encoder_specials(tokenizer)
    cls, sep, mask = map(tokenizer.token_to_id, (specials.cls, specials.sep, specials.mask))
    if cls is None or sep is None or mask is None:
        message = "a BERT needs a tokenizer with [CLS], [SEP] and [MASK]"
        raise BadInput(Problem(message, hint="tokenizer.kind: wordpiece"))
    masking = Masking(recipe.model.mask_fraction, mask, tokenizer.get_vocab_size())
    return MaskedSequences(tokens, length, cls, sep, masking)


def split_batches(batches: list[Batch], n_splits: int) -> list[Batch]:
    """Splits each micro-batch into `n_splits` smaller micro-batches, keeping the order of the rows."""
    if n_splits == 1:
        return batches
    smaller = []
    for batch in batches:
        for index in range(n_splits):
            smaller.append({key: value.chunk(n_splits)[index] for key, value in batch.items()})
    return smaller
