"""Turns a task's examples into a model's inputs. A BERT's are [CLS] a [SEP], or [CLS] a [SEP] b [SEP].

A question about a long context uses sliding windows: [CLS] question [SEP] part of the context [SEP]. RoBERTa's inputs
are <s> a </s>, or <s> a </s></s> b </s>, with a single token type. The tokenizer determines the format (see Layout).
A GPT's inputs are a, or a <|endoftext|> b, after its tokenizer's start token if it adds one, as Llama's does.

Shapes: N examples, B batch, T time (the longest of a batch, rounded up to a multiple of 8); Q questions, W windows,
C tokens of a question's context.
"""

import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import torch
from tokenizers import Tokenizer, processors

from actbench.data.keys import keyed_generator
from actbench.data.tasks.base import Answer, Example, Question, T
from actbench.data.tokens.batches import Batch
from actbench.data.tokens.tokenizer import (
    ROBERTA_SPECIALS,
    check_specials,
    encoder_specials,
    end_of_text,
    end_of_text_id,
    load,
)

_ENCODED = 4096  # examples tokenised at a time: the tokenizer's own objects are large
_MULTIPLE = 8  # widths that suit a GPU's matrix units, and few different shapes to compile for


@dataclass(frozen=True)
class Layout:
    """The tokens around texts: `cls` a `sep`, or `cls` a `between` b `sep`. Tokens from b on are of type `second`."""

    cls: int
    sep: int
    pad: int
    between: tuple[int, ...]
    second: int


@dataclass(frozen=True)
class Cut:
    """What was lost by cutting to `length` tokens: the ends of `examples` examples, with `tokens` tokens in all."""

    length: int
    examples: int
    of_examples: int
    tokens: int
    of_tokens: int
    longest: int  # before it was cut

    @property
    def share(self) -> float:
        """The share of the examples that are cut."""
        return self.examples / max(1, self.of_examples)


def _cut(full_lengths: np.ndarray, length: int) -> Cut:
    lost = np.maximum(full_lengths - length, 0)  # (N,)
    return Cut(
        length=length,
        examples=int(np.count_nonzero(lost)),
        of_examples=len(lost),
        tokens=int(lost.sum()),
        of_tokens=int(full_lengths.sum()),
        longest=int(full_lengths.max(initial=0)),
    )


@dataclass(frozen=True)
class EncodedExamples:
    """N tokenised examples, one after the other without padding: example i is at offsets[i]:offsets[i + 1].

    `tokens` (int32) and `segments` (uint8, their types: 1 for a BERT's second text) are flat; `offsets` is (N + 1,)
    int64 and `labels` (N,) float32, or (N, 2) where a label is a span. No example is longer than `length`; `pad` is the
    id of padding. `cut` says what was lost of those that were longer.
    """

    tokens: np.ndarray
    segments: np.ndarray
    offsets: np.ndarray
    labels: np.ndarray
    length: int
    pad: int
    cut: Cut

    def __len__(self) -> int:
        return len(self.labels)

    @property
    def lengths(self) -> np.ndarray:
        """Tokens of each example (N,), special ones included."""
        return np.diff(self.offsets)


def encode(tokenizer_file: Path, examples: Sequence[Example], length: int, family: str = "bert") -> EncodedExamples:
    """Tokenises `examples` for a model of that family with its tokenizer.json, each to at most `length` tokens.

    A pair that is too long loses tokens from the end of its longer text first (Devlin et al. 2019).
    Raises BadInput as `encoder_tokenizer` does.
    """
    if family == "bert":
        tokenizer, layout = encoder_tokenizer(tokenizer_file)
        pad = layout.pad
    else:
        tokenizer = decoder_tokenizer(tokenizer_file)
        pad = end_of_text_id(tokenizer) or 0
    tokenizer.enable_truncation(length, strategy="longest_first")
    tokens = [np.empty(0, np.int32)]
    segments = [np.empty(0, np.uint8)]
    texts = [_text_or_pair(example) for example in examples]
    for encoding in _encodings(tokenizer, texts, special=True):
        # A GPT needs a last token even of an empty text.
        tokens.append(np.array(encoding.ids or [pad], dtype=np.int32))
        segments.append(np.array(encoding.type_ids or [0], dtype=np.uint8))

    # Only an example that fills the length may have been cut, so only those are tokenised a second time.
    full_lengths = np.array([len(ids) for ids in tokens[1:]], dtype=np.int64)
    filled = np.flatnonzero(full_lengths >= length)
    tokenizer.no_truncation()
    whole = _encodings(tokenizer, [texts[number] for number in filled], special=True)
    full_lengths[filled] = [len(encoding) for encoding in whole]
    return EncodedExamples(
        tokens=np.concatenate(tokens),
        segments=np.concatenate(segments),
        offsets=np.cumsum([*map(len, tokens)], dtype=np.int64),
        labels=np.array([example.label for example in examples], dtype=np.float32),
        length=length,
        pad=pad,
        cut=_cut(full_lengths, length),
    )


def _text_or_pair(example: Example) -> str | tuple[str, str]:
    return example.text_a if example.text_b is None else (example.text_a, example.text_b)


@dataclass(frozen=True)
class Windows(EncodedExamples):
    """The sliding windows of Q questions as W examples. The windows of one question are consecutive.

    `labels` (W, 2) are the first and last token of the question's first answer; both are 0, [CLS], if the window does
    not contain all of it. `owners` (W,) are the windows' question indices. The context starts at position `texts` (W,)
    of a window, with context token `begins` (W,); the window's last token is [SEP]. `characters` has one (C, 2) array
    per question: the start and end character offsets of each context token. `cut` is that of the questions: the
    windows leave out nothing of a context.
    """

    questions: tuple[Question, ...]
    owners: np.ndarray
    texts: np.ndarray
    begins: np.ndarray
    characters: tuple[np.ndarray, ...]


def windows_of(
    tokenizer_file: Path, questions: Sequence[Question], length: int, max_query_length: int, doc_stride: int
) -> Windows:
    """Cuts the questions' texts into windows of at most `length` tokens. Raises BadInput as `encoder_tokenizer` does.

    The stride is `doc_stride` tokens, as in BERT (Devlin et al. 2019), capped at half a window's context tokens so that
    an answer cut off by one window is complete in the next. Questions are truncated to `max_query_length` tokens, and
    to half the window.
    """
    tokenizer, layout = encoder_tokenizer(tokenizer_file)
    queries = _tokenised(tokenizer, [question.text for question in questions])
    texts = _tokenised(tokenizer, [question.context for question in questions])
    max_query_length = min(max_query_length, (length - 2 - len(layout.between)) // 2)
    tokens = []
    segments = []
    labels = []
    positions = []
    for owner, question in enumerate(questions):
        query, _ = queries[question.text]
        head = np.concatenate([[layout.cls], query[:max_query_length], layout.between])
        text, characters = texts[question.context]
        first, last = _span(question.answers[0], characters) if question.answers else (0, -1)
        room = length - len(head) - 1
        step = min(doc_stride, max(1, room // 2))
        for begin in range(0, max(1, len(text) - room + step), step):
            window = np.concatenate([head, text[begin : begin + room], [layout.sep]])
            tokens.append(window)
            segments.append(layout.second * (np.arange(len(window)) >= len(head)))
            if begin <= first <= last < begin + room:
                shift = len(head) - begin  # from a position in the context to one in the window
                labels.append((first + shift, last + shift))
            else:
                labels.append((0, 0))
            positions.append((owner, len(head), begin))
    owners, starts, begins = np.array(positions, dtype=np.int64).T
    query_lengths = np.array([len(queries[question.text][0]) for question in questions])
    return Windows(
        tokens=np.concatenate(tokens).astype(np.int32),
        segments=np.concatenate(segments).astype(np.uint8),
        offsets=np.cumsum([0, *map(len, tokens)], dtype=np.int64),
        labels=np.array(labels, dtype=np.float32),
        length=length,
        pad=layout.pad,
        cut=_cut(query_lengths, max_query_length),
        questions=tuple(questions),
        owners=owners,
        texts=starts,
        begins=begins,
        characters=tuple(texts[question.context][1] for question in questions),
    )


def _tokenised(tokenizer: Tokenizer, texts: Iterable[str]) -> dict[str, tuple[np.ndarray, np.ndarray]]:
    """Returns each text's tokens (C,), without special ones, and the characters (C, 2) at which they begin and end."""
    unique = list(dict.fromkeys(texts))
    by_text = {}
    for text, encoding in zip(unique, _encodings(tokenizer, unique), strict=True):
        tokens = np.array(encoding.ids, np.int32)
        characters = np.array(encoding.offsets, np.int32).reshape(-1, 2)
        by_text[text] = (tokens, characters)
    return by_text


def _encodings(tokenizer: Tokenizer, texts: Sequence[Any], *, special: bool = False) -> Iterator[Any]:
    """Yields the library's encodings of texts or pairs."""
    for start in range(0, len(texts), _ENCODED):
        yield from tokenizer.encode_batch(texts[start : start + _ENCODED], add_special_tokens=special)


def _span(answer: Answer, characters: np.ndarray) -> tuple[int, int]:
    """Returns the first and last token that overlap the answer; last < first if none does."""
    begins, ends = characters.T
    first = int(np.searchsorted(ends, answer.start, side="right"))
    last = int(np.searchsorted(begins, answer.start + len(answer.text), side="left")) - 1
    return first, last


def batches(encoded: EncodedExamples, batch_size: int, order: Sequence[int] | np.ndarray) -> Iterator[Batch]:
    """Yields the examples in `order`, `batch_size` at a time; the last batch may be smaller.

    A batch has `tokens` and `segments` (B, T) int64, `attention` (B, T) bool (False on padding) and `labels` (B,)
    or (B, 2) float32 (a class index and a position are exact in it). T never exceeds `encoded.length`.
    """
    for start in range(0, len(order), batch_size):
        rows = np.asarray(order[start : start + batch_size], dtype=np.int64)
        lengths = encoded.lengths[rows]
        rounded_up = math.ceil(lengths.max() / _MULTIPLE) * _MULTIPLE
        column = np.arange(min(rounded_up, encoded.length))
        attention = column < lengths[:, None]  # (B, T)
        source = np.where(attention, encoded.offsets[rows][:, None] + column, 0)
        batch = {
            "tokens": np.where(attention, encoded.tokens[source], encoded.pad).astype(np.int64),
            "segments": np.where(attention, encoded.segments[source], 0).astype(np.int64),
            "attention": attention,
            "labels": encoded.labels[rows],
        }
        yield {name: torch.from_numpy(values) for name, values in batch.items()}


def epoch_order(n: int, seed: int, epoch: int) -> np.ndarray:
    """Returns the order (n,) of an epoch's training examples, a function of the arguments alone."""
    return keyed_generator("finetune order", seed, epoch).permutation(n)


def longest_first(encoded: EncodedExamples, batch_size: int, order: np.ndarray) -> np.ndarray:
    """Sorts each batch of `order` (n,) by length: neighbours are then of similar length."""
    batch_numbers = np.arange(len(order)) // batch_size
    return order[np.lexsort((-encoded.lengths[order], batch_numbers))]  # lexsort's last key comes first


def evaluation_order(encoded: EncodedExamples) -> np.ndarray:
    """Returns the order (N,) from the longest example to the shortest.

    It needs next to no padding, and a batch too large for the memory fails at once instead of at the end.
    """
    return np.argsort(-encoded.lengths, kind="stable")


def in_original_order(outputs: Sequence[T], order: np.ndarray) -> list[T]:
    """Undoes `order`: output number k of N is that of example order[k]."""
    return [outputs[k] for k in np.argsort(order)]


def decoder_tokenizer(file: Path) -> Tokenizer:
    """Returns a GPT's tokenizer for classification. The end-of-text token, or WordPiece's [SEP], separates a pair."""
    tokenizer = load(file)
    encoded = tokenizer.encode("a")
    n_leading_specials = [*encoded.special_tokens_mask, 0].index(0)
    end = end_of_text(tokenizer) or ("[SEP]" if tokenizer.token_to_id("[SEP]") is not None else None)
    tokens_by_role = {"start": encoded.tokens[:n_leading_specials], "separator": [end] if end else []}
    specials = []
    for role, tokens in tokens_by_role.items():
        specials.append({"id": role, "tokens": tokens, "ids": [tokenizer.token_to_id(token) for token in tokens]})
    tokenizer.post_processor = processors.TemplateProcessing("start $A", "start $A separator $B:0", specials)
    return tokenizer


def encoder_tokenizer(file: Path) -> tuple[Tokenizer, Layout]:
    """Returns a tokenizer, BERT's or RoBERTa's by its special tokens, and what it puts around texts.

    Raises BadInput when the file cannot be read or has no [CLS], [SEP] and [PAD].
    """
    tokenizer = load(file)
    names = encoder_specials(tokenizer)
    pad, _, cls, sep, _ = names
    check_specials(tokenizer, (cls, sep, pad), file)
    ids = tokenizer.get_vocab()
    ends = ((sep, ids[sep]), (cls, ids[cls]))
    if names != ROBERTA_SPECIALS:
        tokenizer.post_processor = processors.BertProcessing(*ends)
        return tokenizer, Layout(ids[cls], ids[sep], ids[pad], between=(ids[sep],), second=1)
    # The library's offsets include a word's leading space; trimming it aligns them with answer offsets.
    prefix_space = getattr(tokenizer.pre_tokenizer, "add_prefix_space", False)
    tokenizer.post_processor = processors.RobertaProcessing(*ends, trim_offsets=True, add_prefix_space=prefix_space)
    return tokenizer, Layout(ids[cls], ids[sep], ids[pad], between=(ids[sep], ids[sep]), second=0)
