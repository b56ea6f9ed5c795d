"""Dropout whose mask is a pure function of (seed, step, module, element).

Paired runs must drop the same elements, and a resumed run must drop the same elements as an uninterrupted one. A
stateful RNG cannot ensure this, because any other random draw would shift its masks. Here the mask is a hash of each
element's index and a key. So there is no state to save, eager and compiled code agree, and the compiler can vectorise
the hash.
"""

import hashlib

import torch
from torch import Tensor, nn


class Dropout(nn.Module):
    """Zeroes each element with probability `p` and divides the others by 1 - p, in training.

    `set_keys` gives every Dropout of a model its key before each step.
    """

    key: Tensor
    rank: Tensor

    def __init__(self, p: float):
        super().__init__()
        self.p = p
        self.is_sliced = False  # whether the input is one of several equal slices that share the batch's mask
        self.offset: Tensor | None = None  # for unequal slices: the index of this slice's first element in the batch
        self.seed = 0  # for a fused attention kernel, which draws the mask itself
        self.register_buffer("key", torch.zeros((), dtype=torch.int32), persistent=False)
        # The index of the slice. It is a tensor, because a Python int would cause a recompilation for each slice.
        self.register_buffer("rank", torch.zeros((), dtype=torch.int32), persistent=False)

    @property
    def active(self) -> bool:
        return self.training and self.p > 0

    def skip(self, n_elements: int) -> None:
        """Makes the next input use the batch's mask from element `n_elements` on. Call this after `set_keys`."""
        self.is_sliced = False
        self.offset = self.key.new_tensor(_int32(n_elements))

    def forward(self, x: Tensor, row_offsets: Tensor | None = None) -> Tensor:
        """Applies dropout to x, which may have any shape.

        Elements are indexed consecutively. With `row_offsets` (R,), each of the R rows along the last axis is indexed
        from its own offset instead.
        """
        if not self.active:
            return x
        if row_offsets is None:
            index = torch.arange(x.numel(), dtype=torch.int32, device=x.device)
            if self.is_sliced:
                index = index + self.rank * _int32(x.numel())
        else:
            index = row_offsets[:, None] + torch.arange(x.shape[-1], dtype=torch.int32, device=x.device)
        if self.offset is not None:
            index = index + self.offset
        is_kept = _hash(index ^ self.key) >= int(self.p * 2**32) - 2**31
        return torch.where(is_kept.view(x.shape), x * (1 / (1 - self.p)), 0)


def set_keys(model: nn.Module, seed: int, step: int, rank: int = 0, slices: int = 1) -> None:
    """Keys every Dropout in `model` by (seed, step, module name), where `step` is the index of the micro-batch.

    If the batch is split into equal `slices`, across processes or to save memory, the slice with index `rank` gets its
    part of the whole batch's masks.
    """
    for name, module in model.named_modules():
        if isinstance(module, Dropout) and module.p > 0:
            digest = hashlib.blake2b(f"{seed}/{step}/{name}".encode(), digest_size=4).digest()
            module.key.fill_(int.from_bytes(digest, "little", signed=True))
            module.is_sliced = slices > 1 or rank > 0
            if module.is_sliced:
                module.rank.fill_(_int32(rank))
            module.seed = int.from_bytes(digest, "little") + rank


def _int32(number: int) -> int:
    """Wraps a number to the int32 with the same lowest 32 bits, because torch has no uint32 arithmetic."""
    return (number + 2**31) % 2**32 - 2**31


def _hash(h: Tensor) -> Tensor:
    """Hashes int32s in place, uniformly over all int32: "lowbias32" (C. Wellons, hash-prospector).

    The bit masks undo the sign extension of int32 shifts.
    """
    h.bitwise_xor_((h >> 16) & 0xFFFF).mul_(_int32(0x7FEB352D))
    h.bitwise_xor_((h >> 15) & 0x1FFFF).mul_(_int32(0x846CA68B))
    return h.bitwise_xor_((h >> 16) & 0xFFFF)
