"""Initial queries and keys with which heads have a job from the first step. BERT's and LLaMA's start at random.

A small BERT finds a token's neighbours only by luck, and it never learns to find a word again in a second text. Nor
does a small decoder learn to copy. Only initial values are set here: they learn like any others.

Shapes: H heads, C width of a head, D model width. Rotary positions turn channel i together with channel i + C/2, so a
head's channels are viewed as (2, C/2): the second axis has the pairs, from the fastest to the slowest.
"""

import math

import torch
from torch import Tensor

from actbench.nn.attention import Attention
from actbench.nn.bert import Bert
from actbench.nn.gpt import Gpt

SCORE = 16.0  # that a head gives the token it looks for, before the softmax
COPYING_SCORE = 8.0  # the same for a copying head


def start_attention(model: Bert, start: str) -> None:
    """Sets the queries and keys of every layer, whose weights have been drawn, as `model.attention_start` says."""
    if start == "random":
        return
    for attention in model.modules():
        if not isinstance(attention, Attention):
            continue
        n_matching = attention.n_heads // 2 if start == "local_and_matching" else 0
        n_local = attention.n_heads - n_matching
        for head in range(n_local):
            _look_at_neighbour(attention, head)
        for head in range(n_local, attention.n_heads):
            _look_for_equal_tokens(attention, head, model.segments.weight)


def start_copying_heads(model: Gpt) -> None:
    """Gives each copying head one matrix for its queries and keys, so that it looks for its own token."""
    for attention in model.modules():
        if not isinstance(attention, Attention):
            continue
        H, C = attention.n_heads, attention.d_head
        for head in range(H - attention.n_copying, H):
            query, key, _ = attention.qkv.weight.view(3, H, C, -1)[:, head]  # (C, D) each
            _make_equal(query, key, COPYING_SCORE, C)


def _look_at_neighbour(attention: Attention, head: int) -> None:
    """Sets a head's biases. The heads 0, 1, 2, 3, ... look at the offsets -1, +1, -2, +2, ... from a token.

    Rotary positions turn a pair of channels by w t at position t. Give the query's bias the angle 0, and the key's the
    angle -w d. The pair then adds cos(w (s - t - d)) to the score of the key at s, which is largest at s = t + d. The
    faster half of the frequencies w is used: their cosines peak together nowhere else, and the others hardly turn.
    """
    assert attention.rotary is not None
    H, C = attention.n_heads, attention.d_head
    n_fast = C // 4
    length = math.sqrt(SCORE * math.sqrt(C) / n_fast)  # of each pair's bias; scores are divided by sqrt(C)
    distance = head // 2 + 1
    offset = distance if head % 2 else -distance
    angle = -offset * attention.rotary.frequency[:n_fast]
    query, key, _ = attention.qkv.bias.view(3, H, 2, C // 2)[:, head]
    query[0, :n_fast] = length
    key[0, :n_fast] = length * angle.cos()
    key[1, :n_fast] = length * angle.sin()


def _look_for_equal_tokens(attention: Attention, head: int, segments: Tensor) -> None:
    """Gives a head one matrix W for its queries and keys, so that the score Wx · Wy is largest where y equals x.

    Neither place nor segment may count. So W leaves out the pairs that turn fast, and it is blind to the embeddings
    of the `segments` (2, D): otherwise any token of the same text would score as much as the same token in the other.
    """
    H, C = attention.n_heads, attention.d_head
    query, key, _ = attention.qkv.weight.view(3, H, 2, C // 2, -1)[:, head]  # (2, C/2, D) each
    query[:, : C // 4] = 0
    # A norm subtracts the mean from what it reads, which adds a multiple of the vector of ones to a segment's.
    unwanted = torch.cat((segments, torch.ones_like(segments[:1])))
    basis, _ = torch.linalg.qr(unwanted.T)  # (D, 3)
    query -= query @ basis @ basis.T
    _make_equal(query, key, SCORE, C)


def _make_equal(query: Tensor, key: Tensor, score: float, d_head: int) -> None:
    """Gives a head's keys the weights of its queries, scaled so that an input of variance 1 gives itself `score`."""
    query *= math.sqrt(score * math.sqrt(d_head)) / query.norm()
    key.copy_(query)
