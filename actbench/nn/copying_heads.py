"""Copying heads: one-layer induction heads, which can copy earlier tokens even at initialisation.

Shapes: B batch, H heads, T time, C width of a head.
"""

import torch
from torch import Tensor
from torch.nn import functional as F

from actbench.nn.rotary import Rotary


def with_copying_heads(
    q: Tensor, k: Tensor, n_copying: int, rotary: Rotary, documents: Tensor | None
) -> tuple[Tensor, Tensor]:
    """Applies RoPE to the ordinary heads, and shifts the copying heads' keys one position later.

    `q` and `k` have shape (B, H, T, C). `documents` gives each token's document number, with shape (B, T).

    In "A B ... A", the key of the first A is then at the position of B. The query of the second A matches that key,
    so the head attends to B, the token that followed A before. Ordinary heads need two layers for this (induction heads
    and smeared keys: Olsson et al. 2022, arXiv 2209.11895).
    """
    sizes = (q.shape[1] - n_copying, n_copying)
    q_ordinary, q_copying = q.split(sizes, dim=1)
    k_ordinary, k_copying = k.split(sizes, dim=1)
    k_before = k_copying[:, :, :-1]
    if documents is not None:  # no key may move into the next document
        same_document = documents[:, :-1] == documents[:, 1:]
        k_before = k_before * same_document[:, None, :, None]
    k_before = F.pad(k_before, (0, 0, 1, 0))  # nothing comes before the first token
    q = torch.cat((rotary(q_ordinary), q_copying), dim=1)
    k = torch.cat((rotary(k_ordinary), k_before), dim=1)
    return q, k
