"""Removes a batch's padding for the layers that work token by token, and restores it for attention.

Shapes: B batch, T time, M selected positions, H heads, N rows of a batch without its padding (its real tokens, then
some unused rows).
"""

import torch
from torch import Tensor
from torch.nn import functional as F

# On a CPU, oneDNN generates code for each new shape of a product (see matmul.py), and token counts vary between
# batches. So the number of rows is rounded up to a multiple of ROWS, and T to a multiple of WIDTH.
ROWS, WIDTH = 64, 8


class Padding:
    """The indices of the real tokens in a right-padded batch, so that token-wise layers process only those.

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
        return x.flatten(0, 1).index_select(0, self.places)

    def restore(self, x: Tensor) -> Tensor:
        """(N, ...) -> (B, T, ...), zero at padding."""
        padded = x.new_zeros(self.real.numel(), *x.shape[1:])
        places = self.places[: self._n_tokens]
        return padded.index_copy(0, places, x[: self._n_tokens]).unflatten(0, self.real.shape)

    def dropout_indices(self, n_heads: int, n_queries: int) -> Tensor:
        """For each row of attention weights, the index that dropout gives its first weight: (B H M,).

        Weights are numbered as if T were the maximal length, so dropout does not depend on the padding.
        """
        head = torch.arange(len(self.starts) * n_heads, dtype=torch.int32, device=self.real.device)
        query = torch.arange(n_queries, dtype=torch.int32, device=self.real.device)
        return ((head[:, None] * self._length + query) * self._length).flatten()


def pick(x: Tensor, at: Tensor) -> Tensor:
    """The positions `at` (B, M) of x (B, T, ...): (B, M, ...)."""
    return x[torch.arange(x.shape[0], device=x.device)[:, None], at]
