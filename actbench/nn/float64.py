"""Sums and statistics in float64, on every device."""

from torch import Tensor


def to_float64_device(x: Tensor) -> Tensor:
    """Moves the tensor to a device that supports float64: the CPU, unless it is on CUDA. Apple's GPU has no float64."""
    return x if x.is_cuda else x.cpu()


def to_float64(x: Tensor) -> Tensor:
    return to_float64_device(x).double()
