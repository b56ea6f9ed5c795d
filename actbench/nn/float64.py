"""Sums and statistics in float64, on every device."""

from torch import Tensor


def where_float64_exists(x: Tensor) -> Tensor:
    """The tensor itself on an NVIDIA GPU, else on the CPU: Apple's GPU has no float64."""
    return x if x.is_cuda else x.cpu()


def to_float64(x: Tensor) -> Tensor:
    """The tensor in float64; on the CPU if its own device has none."""
    return where_float64_exists(x).double()
