"""Removes a batch's padding for the position-wise layers, and restores it for attention.

Shapes: B batch, T time, M selected positions, H heads, N rows of a batch without its padding (its real tokens, then
some unused rows).
"""

import torch
from torch import Tensor
from torch.nn import functional as F

# On a CPU, oneDNN generates code for each new matmul shape (see matmul.py), and token counts vary between batches. So
# the number of rows is rounded up to a multiple of ROWS, and T to a multiple of WIDTH.
ROWS, WIDTH = 64, 8


class Padding:
    """The indices of the real tokens in a right-padded batch, so that token-wise layers process only those.

    `attention_mask` (B, T) is True at real tokens, with T rounded up. `sequences` and `positions` (N,) give the
    sequence and the position of each row's token. `starts` (B,) gives the first row of each sequence.
    """

    def __init__(self, attention_mask: Tensor, length: int):
        """`attention_mask` (B, T) is True at real tokens; `length` is the maximum sequence length."""
        lengths = attention_mask.sum(1)
        self.starts, self._length = lengths.cumsum(0) - lengths, length
        self.attention_mask = F.pad(attention_mask, (0, -attention_mask.shape[1] % WIDTH))
        sequences, positions = attention_mask.nonzero(as_tuple=True)
        self._n_tokens = len(positions)
        self.sequences, self.positions = (F.pad(x, (0, -len(x) % ROWS)) for x in (sequences, positions))
        self.flat_indices = self.sequences * self.attention_mask.shape[1] + self.positions

    def remove(self, x: Tensor) -> Tensor:
        """(B, T, ...) -> (N, ...)."""
        return x.flatten(0, 1).index_select(0, self.flat_indices)

    def restore(self, x: Tensor) -> Tensor:
        """(N, ...) -> (B, T, ...), zero at padding."""
        padded = x.new_zeros(self.attention_mask.numel(), *x.shape[1:])
        flat_indices = self.flat_indices[: self._n_tokens]
        return padded.index_copy(0, flat_indices, x[: self._n_tokens]).unflatten(0, self.attention_mask.shape)

    def dropout_indices(self, n_heads: int, n_queries: int) -> Tensor:
        """Returns the `row_offsets` (B H M,) for `Dropout`: the index at which each row of attention weights starts.

        Weights are indexed as if T were the maximum length, so that dropout does not depend on the padding.
        """
        head = torch.arange(len(self.starts) * n_heads, dtype=torch.int32, device=self.attention_mask.device)
        query = torch.arange(n_queries, dtype=torch.int32, device=self.attention_mask.device)
        return ((head[:, None] * self._length + query) * self._length).flatten()


def pick(x: Tensor, positions: Tensor) -> Tensor:
    """Gathers the `positions` (B, M) from x (B, T, ...), giving (B, M, ...)."""
    return x[torch.arange(x.shape[0], device=x.device)[:, None], positions]
