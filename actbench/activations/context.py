"""Makes building an activation independent of the process's random state, default device and default dtype."""

from __future__ import annotations

import contextlib
import hashlib
import random
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from torch import nn


def keyed_seed(key: str, seed: int) -> int:
    """Derives a separate 63-bit seed for each `key`, such as a tensor's name."""
    digest = hashlib.blake2b(f"{seed}/{key}".encode(), digest_size=8).digest()
    return int.from_bytes(digest, "little") >> 1


@contextlib.contextmanager
def seeded(seed: int = 0) -> Iterator[None]:
    """Seeds the global RNGs inside the `with` block, and restores their state afterwards."""
    import numpy as np
    import torch

    seed %= 2**32  # NumPy accepts only 32-bit seeds
    torch_state = torch.get_rng_state()
    python_state = random.getstate()
    numpy_state = np.random.get_state()
    torch.default_generator.manual_seed(seed)
    random.seed(seed)
    np.random.seed(seed)
    try:
        yield
    finally:
        torch.set_rng_state(torch_state)
        random.setstate(python_state)
        np.random.set_state(numpy_state)


def on_cpu() -> contextlib.AbstractContextManager[Any]:
    import torch

    return contextlib.nullcontext() if torch.empty(0).is_cpu else torch.device("cpu")


def widen(module: nn.Module) -> bool:
    """Casts low-precision floating-point parameters and buffers to fp32. Returns whether there were any."""
    tensors = [*module.parameters(), *module.buffers()]
    narrow = [tensor for tensor in tensors if tensor.dtype.is_floating_point and tensor.dtype.itemsize < 4]
    for tensor in narrow:
        tensor.data = tensor.data.float()
    return bool(narrow)
