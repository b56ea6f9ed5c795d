"""Linear attention, without softmax. A query weights the values by a polynomial w of the scores s = q k / sqrt(C):

    y_i = sum_j w(s_ij) v_j / sum_j w(s_ij)

    based     w(s) = 1 + s + s^2 / 2, the second-order Taylor expansion of exp (Arora et al. 2024, arXiv 2402.18668)
    rebased   w(s) = s^2, with a LayerNorm on the queries and the keys (Aksenov et al. 2024, arXiv 2402.10644)

Such a weight is a dot product of features, w(s_ij) = features(q_i) . features(k_j). So any number of keys and values
can be summed into one state, sum_j features(k_j) v_j', and time and memory grow only linearly with the length.

Shapes: B batch, H heads, T time, M queries, L length of a chunk, C width of a head, F features (about C^2).
"""

import math
from itertools import pairwise
from typing import Literal

import torch
from torch import Tensor
from torch.nn import functional as F

Kernel = Literal["based", "rebased"]

EPS = 1e-12  # added to the sum of a query's weights, as in ReBased's code
MIN_CHUNK = 64  # tokens; with shorter chunks, Python's loop takes longer than the arithmetic

# A dot product of features sums large terms of both signs, so rounding error swamps a weight near zero. That matters if
# all of a query's weights are near zero, which happens when it has few keys. So the weights of at least this many keys
# are always computed explicitly.
EXACT_KEYS = 16


def weights(kernel: Kernel, q: Tensor, k: Tensor) -> Tensor:
    """Queries (..., M, C) and keys (..., T, C) -> w(s), (..., M, T)."""
    s = (q / math.sqrt(q.shape[-1])) @ k.mT
    if kernel == "rebased":
        return s.square()
    return 1 + s + s.square() / 2


def features(kernel: Kernel, x: Tensor) -> Tensor:
    """Queries or keys (..., C) -> (..., F), whose dot products are the `weights`."""
    x = x / x.shape[-1] ** 0.25  # the query and the key each contribute C^(1/4) of the divisor sqrt(C)
    products = (x[..., :, None] * x[..., None, :]).flatten(-2)
    if kernel == "rebased":
        return products
    return torch.cat((torch.ones_like(x[..., :1]), x, products / math.sqrt(2)), dim=-1)


def chunk_length(d_head: int) -> int:
    """Returns the number of tokens up to which explicit attention weights are cheaper than the C^2 features."""
    return max(MIN_CHUNK, d_head**2 // 2)


def causal_attention(kernel: Kernel, q: Tensor, k: Tensor, v: Tensor, documents: Tensor | None, chunk: int) -> Tensor:
    """Queries, keys and values (B, H, T, C) -> (B, H, T, C). A token attends to itself and to those before it.

    With `documents` (B, T), which must not decrease along a sequence, a token attends only within its own document. The
    weights are computed explicitly for the keys in a query's chunk and the EXACT_KEYS before it. Earlier tokens are
    read from the state.
    """
    if documents is None:
        documents = q.new_zeros(1, q.shape[2], dtype=torch.int64)
    documents = documents[:, None, :, None]  # (B, 1, T, 1)
    query_chunks = [x.split(chunk, dim=2) for x in (q, documents)]
    key_chunks = [_overlapping_chunks(x, chunk) for x in (k, _with_ones(v), documents)]
    chunks = list(zip(*query_chunks, *key_chunks, strict=True))

    state = None  # (B, H, F, C + 1), summed over the earlier tokens that belong to `state_document`
    state_document = documents[:, :, :1]
    outputs = []
    for number, (queries, document, keys, values, key_document) in enumerate(chunks, start=1):
        overlap = keys.shape[2] - queries.shape[2]
        allowed = (document == key_document.mT).tril(overlap)  # (B, 1, L, overlap + L)
        sums = (weights(kernel, queries, keys) * allowed) @ values
        if state is not None:
            sums = sums + (features(kernel, queries) @ state) * (document == state_document)
        outputs.append(_normalised(sums))
        if number == len(chunks):
            break  # nothing would read the state

        # Only the chunk's last document can continue in the next chunk.
        last_document = document[:, :, -1:]
        kept = values * (key_document == last_document)
        added = features(kernel, keys[:, :, :-EXACT_KEYS]).mT @ kept[:, :, :-EXACT_KEYS]
        state = added if state is None else added + state * (state_document == last_document)
        state_document = last_document
    return torch.cat(outputs, dim=2)


def bidirectional_attention(
    kernel: Kernel, q: Tensor, k: Tensor, v: Tensor, attention_mask: Tensor | None, chunk: int
) -> Tensor:
    """Queries (B, H, M, C), keys and values (B, H, T, C) -> (B, H, M, C). Every query attends to all tokens.

    Padding, where `attention_mask` (B, T) is False, is ignored.
    """
    values = _with_ones(v)
    if attention_mask is not None:
        values = values * attention_mask[:, None, :, None]
    if q.shape[2] <= chunk:
        return _normalised(weights(kernel, q, k) @ values)
    # The explicit weights are those of the first keys, because the last keys may be padding.
    sums = weights(kernel, q, k[:, :, :EXACT_KEYS]) @ values[:, :, :EXACT_KEYS]
    state = features(kernel, k[:, :, EXACT_KEYS:]).mT @ values[:, :, EXACT_KEYS:]
    return _normalised(sums + features(kernel, q) @ state)


def _overlapping_chunks(x: Tensor, chunk: int) -> list[Tensor]:
    """Splits (B, H, T, C) along T, and prepends the last EXACT_KEYS tokens of each chunk to the next chunk."""
    assert chunk >= EXACT_KEYS
    chunks = x.split(chunk, dim=2)
    later = [torch.cat((previous[:, :, -EXACT_KEYS:], own), dim=2) for previous, own in pairwise(chunks)]
    return [chunks[0], *later]


def _with_ones(v: Tensor) -> Tensor:
    """Appends a channel of ones, (..., C) -> (..., C + 1), whose weighted sum is the sum of the weights."""
    return F.pad(v, (0, 1), value=1.0)


def _normalised(sums: Tensor) -> Tensor:
    """Divides weighted sums (..., C + 1) by their last channel, the sum of the weights. Returns (..., C)."""
    return sums[..., :-1] / (sums[..., -1:] + EPS)
