"""Times torch's fused attention against the explicit formula on a CPU: `python benchmarks/fused_attention.py`.

The workload is one forward and backward pass over 2,048 tokens on one thread. The formula is compiled, as in training.
"""

from collections.abc import Callable
from functools import partial
from statistics import median

import torch
from torch import Tensor
from torch.nn import functional as F

from actbench.bench.harness import take_turns
from actbench.nn.attention import attention, causal_mask
from actbench.nn.matmul import fastest_fp32_matmul
from actbench.training.runtime.machine import keep_freed_memory

LENGTHS = (128, 512, 1024)
TOKENS, HEADS, D_HEAD = 2048, 6, 32
ROUNDS = 7


def formula(q: Tensor, k: Tensor, v: Tensor, *, is_causal: bool) -> Tensor:
    """Computes attention with the models' explicit formula, without dropout."""
    mask = causal_mask(q.shape[2], q.device) if is_causal else None
    return attention(q, k, v, mask, lambda weights: weights)


def forward_and_backward(attend: Callable[..., Tensor], qkv: Tensor, is_causal: bool) -> None:
    """Computes the gradient with respect to the queries, keys and values (3, B, H, T, C)."""
    torch.autograd.grad(attend(*qkv, is_causal=is_causal).sum(), qkv)


def ratio(length: int, dtype: torch.dtype, is_causal: bool) -> float:
    """Returns the fused kernel's time divided by the formula's, as the median over interleaved rounds."""
    torch.compiler.reset()
    qkv = torch.randn(3, TOKENS // length, HEADS, length, D_HEAD, dtype=dtype, requires_grad=True)
    forms = (F.scaled_dot_product_attention, torch.compile(formula, dynamic=False))
    works = [partial(forward_and_backward, form, qkv, is_causal) for form in forms]
    fused, explicit = take_turns(*works, rounds=ROUNDS, device="cpu")
    return median(a / b for a, b in zip(fused.seconds, explicit.seconds, strict=True))


def main() -> None:
    """Prints a row for each model family and precision."""
    torch.set_num_threads(1)
    keep_freed_memory()
    lengths = " | ".join(f"{length:,} tokens" for length in LENGTHS)
    print(f"| time of the fused kernel / time of the explicit formula | {lengths} |")
    print("|---|" + "---:|" * len(LENGTHS))
    with fastest_fp32_matmul():
        for family, is_causal in (("BERT", False), ("GPT", True)):
            for precision, dtype in (("fp32", torch.float32), ("bf16", torch.bfloat16)):
                cells = " | ".join(f"{ratio(length, dtype, is_causal):.2f}" for length in LENGTHS)
                print(f"| {family}, {precision} | {cells} |", flush=True)


if __name__ == "__main__":
    main()
