"""Activation checkpointing for a swapped activation: saves only its input, and recomputes the rest in backward.

In eager mode, autograd would save every intermediate result of the formula: 57 bytes per element for a RAF.
"""

import functools
from collections.abc import Mapping
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils.checkpoint import checkpoint

from actbench.activations.base import Activation
from actbench.activations.swapping.coordinates import Coordinates

# Elements per chunk. Chunking bounds the memory of the backward pass itself.
CPU_CHUNK = 1 << 19  # for a RAF on 1,024 x 3,072 inputs, about twice as fast as all at once
GPU_CHUNK = 1 << 24  # each chunk launches all the kernels again


def recompute_in_backward(activation: Activation) -> None:
    """Enables recomputation. The activation must be built in, and have coordinates (see coordinates.py).

    Custom code is excluded, because it may give a different result when it is run again.
    """
    cls: type = type(activation)
    activation.__class__ = _recomputing(cls)


@functools.cache  # blocks share a compiled graph only if their modules have the same classes
def _recomputing(cls: type) -> type:
    return type(cls.__name__, (_Recomputing, cls), {})


class _Recomputing(Activation):
    swap_coordinates: Coordinates

    def forward(self, *inputs: Tensor) -> Tensor:
        if torch.compiler.is_compiling() or torch.jit.is_tracing() or not torch.is_grad_enabled():
            return super().forward(*inputs)
        x = inputs[0]
        coefficients = self.swap_coordinates()
        if any(map(_is_transformed, (*inputs, *coefficients.values()))):  # torch.func does not support checkpoints
            return super().forward(*inputs)

        function = _snapshot(self, coefficients)._in_fp32
        chunk_size = CPU_CHUNK if x.is_cpu else GPU_CHUNK
        can_split = type(x) is Tensor and not x.is_nested and not self.draws  # one random sample covers the whole input
        if not can_split or x.numel() <= chunk_size:
            return checkpoint(function, *inputs, use_reentrant=False, preserve_rng_state=self.draws)
        width = x.shape[-1]
        chunks = zip(*(each.reshape(-1, width).split(max(1, chunk_size // width)) for each in inputs), strict=True)
        outputs = [checkpoint(function, *rows, use_reentrant=False, preserve_rng_state=False) for rows in chunks]
        return torch.cat(outputs).view(x.shape)


def _is_transformed(tensor: Tensor) -> bool:
    return torch.func.debug_unwrap(tensor) is not tensor


def _snapshot(module: nn.Module, coefficients: Mapping[str, Tensor]) -> Any:
    """Returns a shallow copy of the module with these coefficients and its current training mode.

    The module itself may have changed by the backward pass: `functional_call`, for example, restores its parameters.
    """
    snapshot = object.__new__(type(module))  # FSDP's subclasses do not support `copy`
    vars(snapshot).update(vars(module), swap_source=lambda: coefficients)
    for name, child in module.named_children():
        vars(snapshot)[name] = _snapshot(child, coefficients)
    return snapshot
