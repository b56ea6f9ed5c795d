"""The machine's peak matmul throughput, the denominator of model FLOPs utilisation (MFU)."""

from dataclasses import dataclass
from typing import Any

import torch

from actbench.training.runtime.hardware import now

DTYPES = {"fp32": torch.float32, "bf16": torch.bfloat16}
MIN_SIZE = 256
MAX_SIZE = 16384
MAX_SECONDS = 0.5  # sizes whose matmul would take longer are not tried
SECONDS_PER_SIZE = 0.4  # time spent on each size; the fastest matmul counts


@dataclass(frozen=True)
class Peak:
    """Peak matmul FLOP/s in the step's precision. `size` is the n of the n x n matrices, or None if not measured."""

    flops: float
    size: int | None = None

    def to_json(self) -> dict[str, Any]:
        return {"tflops": self.flops / 1e12, "measured_at": self.size}

    def sentence(self) -> str:
        rate = f"{self.flops / 1e12:.4g} TFLOP/s"
        if self.size is None:
            return f"{rate}, as stated"
        return f"{rate}, measured here with {self.size} x {self.size} matrices"


def measured_peak(precision: str, device: str) -> Peak:
    """Measures the highest FLOP/s of square matmuls, over sizes and repetitions, with torch's current threads."""
    best = Peak(0.0)
    size = MIN_SIZE
    while size <= MAX_SIZE:
        try:
            seconds = _fastest(size, DTYPES[precision], device)
        except RuntimeError:  # out of memory
            if not best.flops:
                raise
            break
        best = max(best, Peak(2 * size**3 / seconds, size), key=lambda peak: peak.flops)
        size *= 2
        if 2 * size**3 / best.flops > MAX_SECONDS:
            break
    return best


def _fastest(size: int, dtype: torch.dtype, device: str) -> float:
    """Seconds of the fastest product of this size."""
    a, b = (torch.randn(size, size, device=device, dtype=dtype) for _ in range(2))
    out = torch.empty_like(a)
    torch.mm(a, b, out=out)  # warm-up
    fastest = float("inf")
    end = now(device) + SECONDS_PER_SIZE
    while (began := now(device)) < end:
        torch.mm(a, b, out=out)
        fastest = min(fastest, now(device) - began)
    return fastest
