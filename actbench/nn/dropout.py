"""Dropout whose mask is a pure function of (seed, step, module, element).

Both runs of a pair must drop the same elements, and so must a resumed run and one that was never stopped. A random
generator cannot ensure that: every other draw shifts its masks. Here a hash of an element's number and a key decides,
so there is no state to save, eager and compiled code agree, and the compiler can vectorise it.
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
        self.is_sliced = False  # whether it gets one of several equal slices of a batch; indices refer to the whole
        self.offset: Tensor | None = None  # in a slice of unequal ones: the index of its first element
        self.seed = 0  # of a kernel that draws the mask itself
        self.register_buffer("key", torch.zeros((), dtype=torch.int32), persistent=False)
        # Which slice. An int would be a constant of compiled code, which would be compiled anew for each slice.
        self.register_buffer("rank", torch.zeros((), dtype=torch.int32), persistent=False)

    @property
    def active(self) -> bool:
        """Whether a call now would drop anything."""
        return self.training and self.p > 0

    def skip(self, n_elements: int) -> None:
        """Makes the next input continue the mask of a batch after its first `n_elements`. Call it after `set_keys`."""
        self.is_sliced = False
        self.offset = self.key.new_tensor(_int32(n_elements))

    def forward(self, x: Tensor, first: Tensor | None = None) -> Tensor:
        """(...) -> (...). Elements are indexed consecutively, or from `first` (R,) in each row of the last axis."""
        if not self.active:
            return x
        if first is None:
            number = torch.arange(x.numel(), dtype=torch.int32, device=x.device)
            if self.is_sliced:
                number = number + self.rank * _int32(x.numel())
        else:
            number = first[:, None] + torch.arange(x.shape[-1], dtype=torch.int32, device=x.device)
        if self.offset is not None:
            number = number + self.offset
        is_kept = _hash(number ^ self.key) >= int(self.p * 2**32) - 2**31
        return torch.where(is_kept.view(x.shape), x * (1 / (1 - self.p)), 0)


def set_keys(model: nn.Module, seed: int, step: int, rank: int = 0, slices: int = 1) -> None:
    """Keys every Dropout in `model` by (seed, step, its name); `step` is the number of the micro-batch.

    Where processes or pieces take `slices` of the batch, the one of that `rank` gets its slice of the batch's masks.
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
    """The int32 with the number's lowest 32 bits: torch has no arithmetic on uint32."""
    return (number + 2**31) % 2**32 - 2**31


def _hash(h: Tensor) -> Tensor:
    """Hashes int32s in place, uniformly over all int32: "lowbias32" (C. Wellons, hash-prospector).

    The masks undo the sign extension of int32 shifts.
    """
    h.bitwise_xor_((h >> 16) & 0xFFFF).mul_(_int32(0x7FEB352D))
    h.bitwise_xor_((h >> 15) & 0x1FFFF).mul_(_int32(0x846CA68B))
    return h.bitwise_xor_((h >> 16) & 0xFFFF)
