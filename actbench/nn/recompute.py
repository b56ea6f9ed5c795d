"""Calls an activation so that, in a large model, the backward pass needs only its inputs.

Uncompiled, autograd keeps every intermediate result of a formula: for a RAF, 57 bytes an element.
"""

import torch
from torch import Tensor
from torch.utils.checkpoint import checkpoint

from actbench.activations.base import UNSCALED, Activation

CHUNK = 1 << 22  # elements that are computed at once; up to this many, speed matters more than memory
BUILT_IN = "actbench.activations.functions."  # a user's own function may not give the same result twice


def activate(activation: Activation, *inputs: Tensor) -> Tensor:
    """activation(*inputs), each (..., F). A large input is computed in chunks of rows, and again for the gradient."""
    x = inputs[0]
    if torch.compiler.is_compiling() or not x.requires_grad or x.numel() <= CHUNK or not _is_recomputed(activation):
        return activation(*inputs)
    width = x.shape[-1]
    chunks = zip(*(each.reshape(-1, width).split(max(1, CHUNK // width)) for each in inputs), strict=True)
    outputs = [checkpoint(activation, *rows, use_reentrant=False, preserve_rng_state=False) for rows in chunks]
    return torch.cat(outputs).view(x.shape)


def _is_recomputed(activation: Activation) -> bool:
    """Whether it is a built-in formula that draws nothing. One of torch's own kernels keeps only its input anyway."""
    is_built_in = all(type(part).__module__.startswith(BUILT_IN) for part in activation.modules())
    is_one_kernel = activation.native_low_precision and activation.matched_scale == UNSCALED
    return is_built_in and not is_one_kernel and not activation.draws
