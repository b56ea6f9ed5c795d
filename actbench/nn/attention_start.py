"""Initialises queries and keys so that heads attend usefully from the first step, unlike in BERT and LLaMA.

With a random initialisation, a small BERT learns to attend to neighbouring tokens only by luck, and never learns to
match a word in one segment with the same word in the other. Nor does a small GPT learn to copy. Only initial values are
set here: the weights are then trained as usual.

Shapes: H heads, C width of a head, D model width. Rotary embeddings rotate channel i together with channel i + C/2, so
a head's channels are viewed as (2, C/2). The second axis runs over the pairs, from the highest frequency to the lowest.
"""

import math

import torch
from torch import Tensor

from actbench.nn.attention import Attention
from actbench.nn.bert import Bert
from actbench.nn.gpt import Gpt

SCORE = 16.0  # the attention logit that a head gives to its target token
COPYING_SCORE = 8.0  # the same for a copying head


def initialize_attention(model: Bert, start: str) -> None:
    """Applies the recipe's `model.attention_start` to every layer. The weights must already be randomly initialised."""
    if start == "random":
        return
    for attention in model.modules():
        if not isinstance(attention, Attention):
            continue
        n_matching = attention.n_heads // 2 if start == "local_and_matching" else 0
        n_local = attention.n_heads - n_matching
        for head in range(n_local):
            _initialize_local_head(attention, head)
        for head in range(n_local, attention.n_heads):
            _initialize_matching_head(attention, head, model.segments.weight)


def initialize_copying_heads(model: Gpt) -> None:
    """Gives each copying head equal query and key weights, so that a query matches the keys of the same token."""
    for attention in model.modules():
        if not isinstance(attention, Attention):
            continue
        H, C = attention.n_heads, attention.d_head
        for head in range(H - attention.n_copying, H):
            query, key, _ = attention.qkv.weight.view(3, H, C, -1)[:, head]  # (C, D) each
            _copy_query_to_key(query, key, COPYING_SCORE, C)


def _initialize_local_head(attention: Attention, head: int) -> None:
    """Sets a head's biases so that heads 0, 1, 2, 3, ... attend to the offsets -1, +1, -2, +2, ... from a token.

    Rotary embeddings rotate a pair of channels by the angle w t at position t. For an offset d, the query's bias gets
    the angle 0, and the key's bias the angle -w d. The pair then adds cos(w (s - t - d)) to the score of the key at s,
    which is largest at s = t + d. Only the higher half of the frequencies w is used. Their cosines all peak together
    only at the offset d. The pairs with lower frequencies are left out because they hardly rotate.
    """
    assert attention.rotary is not None
    H, C = attention.n_heads, attention.d_head
    n_fast = C // 4
    length = math.sqrt(SCORE * math.sqrt(C) / n_fast)  # the norm of each pair's bias; scores are divided by sqrt(C)
    distance = head // 2 + 1
    offset = distance if head % 2 else -distance
    angle = -offset * attention.rotary.frequency[:n_fast]
    query, key, _ = attention.qkv.bias.view(3, H, 2, C // 2)[:, head]
    query[0, :n_fast] = length
    key[0, :n_fast] = length * angle.cos()
    key[1, :n_fast] = length * angle.sin()


def _initialize_matching_head(attention: Attention, head: int, segments: Tensor) -> None:
    """Gives a head the same weights W for queries and keys, so that the score Wx · Wy is largest where y equals x.

    The score must depend on neither position nor segment. So W is zero for the high-frequency rotary pairs, and
    orthogonal to the embeddings of the `segments` (2, D). Otherwise, any token in the query's segment would score as
    high as the same token in the other segment.
    """
    H, C = attention.n_heads, attention.d_head
    query, key, _ = attention.qkv.weight.view(3, H, 2, C // 2, -1)[:, head]  # (2, C/2, D) each
    query[:, : C // 4] = 0
    # LayerNorm subtracts the mean, which adds a multiple of the all-ones vector to a segment's embedding.
    unwanted = torch.cat((segments, torch.ones_like(segments[:1])))
    basis, _ = torch.linalg.qr(unwanted.T)  # (D, 3)
    query -= query @ basis @ basis.T
    _copy_query_to_key(query, key, SCORE, C)


def _copy_query_to_key(query: Tensor, key: Tensor, score: float, d_head: int) -> None:
    """Rescales a head's query weights, and copies them to its key weights.

    After rescaling, the attention logit between a unit-variance input and itself is `score`.
    """
    query *= math.sqrt(score * math.sqrt(d_head)) / query.norm()
    key.copy_(query)
