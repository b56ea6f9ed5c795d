"""Turns a task's examples into a model's inputs. BERT's inputs are [CLS] a [SEP], or [CLS] a [SEP] b [SEP].

A question about a long context uses sliding windows: [CLS] question [SEP] part of the context [SEP]. RoBERTa's inputs
are <s> a </s>, or <s> a </s></s> b </s>, with a single token type. The tokenizer determines the format (see Layout).
GPT's inputs are a, or a <|endoftext|> b, preceded by a start token if the tokenizer adds one (Llama's does).
White space around a text is removed: a GPT classifies from the last token, and SST-2's would be a space.

Shapes: N examples, B batch, T sequence length (the longest in a batch, rounded up to a multiple of 8), Q questions,
W windows, C tokens of a question's context.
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
from actbench.data.tasks.base import Answer, Example, Question
from actbench.data.tokens.batches import Batch
from actbench.data.tokens.tokenizer import (
    ROBERTA_SPECIALS,
    check_specials,
    encoder_specials,
    end_of_text,
    end_of_text_id,
    load,
)

_ENCODE_BATCH_SIZE = 4096  # examples tokenised at a time; limited because Encoding objects are large
_PAD_TO_MULTIPLE_OF = 8  # suits a GPU's tensor cores, and leaves fewer distinct shapes to compile


@dataclass(frozen=True)
class Layout:
    """The ids of the special tokens around the texts A and B of an input.

    A single text is laid out as `cls A sep`, and a pair as `cls A between B sep`. `second` is the token type of B.
    """

    cls: int
    sep: int
    pad: int
    between: tuple[int, ...]
    second: int


@dataclass(frozen=True)
class Cut:
    """Statistics of truncation to `length` tokens.

    `examples` out of `of_examples` examples were truncated, which removed `tokens` out of `of_tokens` tokens.
    """

    length: int
    examples: int
    of_examples: int
    tokens: int
    of_tokens: int
    longest: int  # the length of the longest example before truncation

    @property
    def share(self) -> float:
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
    """N tokenised examples, concatenated without padding. Example i is at offsets[i]:offsets[i + 1].

    tokens: flat token ids, int32.
    segments: flat token types, uint8. The type is 1 in a BERT's second text.
    offsets: shape (N + 1,), int64.
    labels: shape (N,), or (N, 2) if a label is a span; float32.
    length: the maximum length of an example.
    pad: the id of the padding token.
    cut: statistics of the truncation to `length`.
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
        """The number of tokens in each example (N,), including special tokens."""
        return np.diff(self.offsets)


def encode(tokenizer_file: Path, examples: Sequence[Example], length: int, family: str = "bert") -> EncodedExamples:
    """Tokenises `examples` in the input format of the model `family`, and truncates each to `length` tokens.

    A pair that is too long loses tokens from the end of its longer text first (Devlin et al. 2019). Raises BadInput
    like `encoder_tokenizer`.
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
        # A GPT classifies from the last token, so even an empty text needs one.
        tokens.append(np.array(encoding.ids or [pad], dtype=np.int32))
        segments.append(np.array(encoding.type_ids or [0], dtype=np.uint8))

    # Only an example of the maximum length may have been truncated, so only those are tokenised a second time.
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
    first = example.text_a.strip()
    return first if example.text_b is None else (first, example.text_b.strip())


@dataclass(frozen=True)
class Windows(EncodedExamples):
    """The sliding windows of Q questions, as W examples. The windows of one question are consecutive.

    labels: (W, 2), the first and last token of the question's first answer. Both are 0, the position of [CLS], if the
        window does not contain the whole answer.
    owners: (W,), the index of each window's question.
    texts: (W,), the position in each window at which the context starts. The window's last token is [SEP].
    begins: (W,), the index in the full context of each window's first context token.
    characters: one (C, 2) array per question, with the start and end character offsets of each context token.
    cut: statistics of the truncation of the questions. Contexts are never truncated.
    """

    questions: tuple[Question, ...]
    owners: np.ndarray
    texts: np.ndarray
    begins: np.ndarray
    characters: tuple[np.ndarray, ...]


def windows_of(
    tokenizer_file: Path, questions: Sequence[Question], length: int, max_query_length: int, doc_stride: int
) -> Windows:
    """Cuts the questions' contexts into windows of at most `length` tokens. Raises BadInput like `encoder_tokenizer`.

    The stride is `doc_stride` tokens, as in BERT (Devlin et al. 2019). It is capped at half of the context tokens that
    fit in a window, so that an answer cut off by one window is complete in the next. Questions are truncated to
    `max_query_length` tokens or to half the window, whichever is shorter.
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
    """Returns each text's token ids (C,), without special tokens, and their start and end character offsets (C, 2)."""
    unique = list(dict.fromkeys(texts))
    by_text = {}
    for text, encoding in zip(unique, _encodings(tokenizer, [text.strip() for text in unique]), strict=True):
        tokens = np.array(encoding.ids, np.int32)
        characters = np.array(encoding.offsets, np.int32).reshape(-1, 2)
        by_text[text] = (tokens, characters + len(text) - len(text.lstrip()))
    return by_text


def _encodings(tokenizer: Tokenizer, texts: Sequence[Any], *, special: bool = False) -> Iterator[Any]:
    for start in range(0, len(texts), _ENCODE_BATCH_SIZE):
        yield from tokenizer.encode_batch(texts[start : start + _ENCODE_BATCH_SIZE], add_special_tokens=special)


def _span(answer: Answer, characters: np.ndarray) -> tuple[int, int]:
    """Returns the first and last token that overlap the answer; last < first if none does."""
    begins, ends = characters.T
    first = int(np.searchsorted(ends, answer.start, side="right"))
    last = int(np.searchsorted(begins, answer.start + len(answer.text), side="left")) - 1
    return first, last


def batches(encoded: EncodedExamples, batch_size: int, order: Sequence[int] | np.ndarray) -> Iterator[Batch]:
    """Yields the examples in `order`, `batch_size` at a time; the last batch may be smaller.

    A batch has `tokens` and `segments` (B, T) int64, `attention` (B, T) bool (False on padding) and `labels` (B,)
    or (B, 2) float32 (which represents class indices and positions exactly). T never exceeds `encoded.length`.
    """
    for start in range(0, len(order), batch_size):
        rows = np.asarray(order[start : start + batch_size], dtype=np.int64)
        lengths = encoded.lengths[rows]
        rounded_up = math.ceil(lengths.max() / _PAD_TO_MULTIPLE_OF) * _PAD_TO_MULTIPLE_OF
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
    """Returns the order (n,) of an epoch's training examples. It depends only on the arguments."""
    return keyed_generator("finetune order", seed, epoch).permutation(n)


def longest_first(encoded: EncodedExamples, batch_size: int, order: np.ndarray) -> np.ndarray:
    """Sorts the examples within each batch of `order` (n,) by decreasing length, so neighbours have similar lengths."""
    batch_numbers = np.arange(len(order)) // batch_size
    return order[np.lexsort((-encoded.lengths[order], batch_numbers))]  # lexsort's last key comes first


def evaluation_order(encoded: EncodedExamples) -> np.ndarray:
    """Returns the order (N,) from the longest example to the shortest.

    This order minimises padding, and an out-of-memory error occurs in the first batch instead of at the end.
    """
    return np.argsort(-encoded.lengths, kind="stable")


def in_original_order[T](outputs: Sequence[T], order: np.ndarray) -> list[T]:
    """Returns the outputs in the examples' original order, given that outputs[k] belongs to example order[k]."""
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
    """Returns the tokenizer and its input layout, which is BERT's or RoBERTa's depending on its special tokens.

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
