"""Checkpoints an activation function on large inputs, so that the backward pass stores only those inputs.

In eager mode, autograd stores every intermediate result of a formula: 57 bytes per element for a RAF.
"""

import torch
from torch import Tensor
from torch.utils.checkpoint import checkpoint

from actbench.activations.base import UNSCALED, Activation

CHUNK = 1 << 22  # elements per chunk; for smaller inputs, speed matters more than memory
BUILT_IN = "actbench.activations.functions."  # only these are recomputed: user code may not be deterministic


def activate(activation: Activation, *inputs: Tensor) -> Tensor:
    """Returns activation(*inputs), each (..., F). Large inputs are split into chunks, which are checkpointed."""
    x = inputs[0]
    if torch.compiler.is_compiling() or not x.requires_grad or x.numel() <= CHUNK or not _is_recomputed(activation):
        return activation(*inputs)
    width = x.shape[-1]
    chunks = zip(*(each.reshape(-1, width).split(max(1, CHUNK // width)) for each in inputs), strict=True)
    outputs = [checkpoint(activation, *rows, use_reentrant=False, preserve_rng_state=False) for rows in chunks]
    return torch.cat(outputs).view(x.shape)


def _is_recomputed(activation: Activation) -> bool:
    """Whether the activation is a deterministic built-in formula. A single torch kernel needs no checkpointing."""
    is_built_in = all(type(part).__module__.startswith(BUILT_IN) for part in activation.modules())
    is_one_kernel = activation.native_low_precision and activation.matched_scale == UNSCALED
    return is_built_in and not is_one_kernel and not activation.draws
