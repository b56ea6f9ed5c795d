"""Measures the time and memory of causal kernel attention by sequence length: `python benchmarks/attention.py`.

Each kernel is measured in two forms: chunked, as the models compute it, and unchunked, with the full attention matrix.
The workload is one forward and backward pass over one sequence, in fp32 and uncompiled.
"""

from collections.abc import Callable
from functools import partial
from statistics import median
from typing import get_args

import torch
from torch import Tensor

from actbench.bench.harness import take_turns
from actbench.nn.kernels import Kernel, causal_attention, chunk_length
from actbench.training.runtime.machine import keep_freed_memory

LENGTHS = (512, 5120)
HEADS, D_HEAD = 4, 16
ROUNDS = 5


def forward_and_backward(attention: Callable[..., Tensor], qkv: Tensor) -> None:
    """Computes the gradient with respect to the queries, keys and values (3, B, H, T, C)."""
    torch.autograd.grad(attention(*qkv).sum(), qkv)


def row(kernel: Kernel, length: int) -> str:
    """Measures the chunked and the unchunked form in interleaved rounds, and returns a row of the table."""
    qkv = torch.randn(3, 1, HEADS, length, D_HEAD, requires_grad=True)
    chunked = partial(causal_attention, kernel, documents=None, chunk=chunk_length(D_HEAD))
    unchunked = partial(chunked, chunk=length)
    sides = [partial(forward_and_backward, attention, qkv) for attention in (chunked, unchunked)]
    cells = [kernel, f"{length:,}"]
    for side in take_turns(*sides, rounds=ROUNDS, device="cpu"):
        cells.append(f"{1000 * median(side.seconds):,.0f} ms, {side.memory_bytes / 2**20:,.0f} MiB")
    with torch.no_grad():
        cells.append(f"{(chunked(*qkv) - unchunked(*qkv)).abs().max():.0e}")
    return f"| {' | '.join(cells)} |"


def main() -> None:
    """Prints the table."""
    keep_freed_memory()  # the same allocator settings as in training
    torch.manual_seed(0)
    print("| kernel | tokens | chunked | unchunked | max difference |\n|---|---:|---:|---:|---:|")
    for kernel in get_args(Kernel):
        for length in LENGTHS:
            print(row(kernel, length))


if __name__ == "__main__":
    main()
