"""Unpads a batch of variable-length sequences, so that token-wise layers process only real tokens.

Shapes: B batch, T time, N rows (the real tokens of a batch, then some unused ones), H heads, M positions that attend.
"""

from __future__ import annotations

from typing import Any

import torch
from torch import Tensor
from torch.nn import functional as F

# On a CPU, a bf16 matmul is compiled for each new shape, which takes longer than a small matmul itself, and token
# counts vary between batches. So the number of rows is rounded up to a multiple of ROWS, and T to a multiple of WIDTH.
ROWS, WIDTH = 64, 8


class Padding:
    """The indices of the real tokens in a right-padded batch.

    real: (B, T), True at real tokens, with T rounded up. sequences, positions: (N,), the place of each row's token.
    starts: (B,), the first row of each sequence.
    """

    def __init__(self, real: Tensor, length: int):
        """`real` (B, T) is True at real tokens; `length` is the maximum sequence length."""
        lengths = real.sum(1)
        self.starts, self._length = lengths.cumsum(0) - lengths, length
        self.real = F.pad(real, (0, -real.shape[1] % WIDTH))
        sequences, positions = real.nonzero(as_tuple=True)
        self._n_tokens = len(positions)
        self.sequences, self.positions = (F.pad(x, (0, -len(x) % ROWS)) for x in (sequences, positions))
        self.places = self.sequences * self.real.shape[1] + self.positions

    def remove(self, x: Tensor) -> Tensor:
        """(B, T, ...) -> (N, ...)."""
        rows: Tensor = _Remove.apply(x, self)
        return rows

    def restore(self, x: Tensor) -> Tensor:
        """(N, ...) -> (B, T, ...), zero at padding."""
        padded = x.new_zeros(self.real.numel(), *x.shape[1:])
        places = self.places[: self._n_tokens]
        return padded.index_copy(0, places, x[: self._n_tokens]).unflatten(0, self.real.shape)

    def attention_rows(self, heads: int, queries: int) -> tuple[Tensor, Tensor]:
        """For each row of attention weights (B H M, T): its last real key, and the index of its first weight.

        Weights are numbered as if T were the maximal length, so dropout does not depend on the padding.
        """
        head = torch.arange(len(self.starts) * heads, dtype=torch.int32, device=self.real.device)
        query = torch.arange(queries, dtype=torch.int32, device=self.real.device)
        first = ((head[:, None] * self._length + query) * self._length).flatten()
        return (self.real.sum(1) - 1).repeat_interleave(heads * queries), first


class _Remove(torch.autograd.Function):
    """The backward pass copies each row's gradient to its place; torch's would add them up one by one."""

    @staticmethod
    def forward(ctx: Any, x: Tensor, padding: Padding) -> Tensor:
        ctx.padding = padding
        return x.flatten(0, 1).index_select(0, padding.places)

    @staticmethod
    def backward(ctx: Any, grad: Tensor) -> tuple[Tensor, None]:
        return ctx.padding.restore(grad), None
