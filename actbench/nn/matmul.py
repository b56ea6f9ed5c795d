"""Chooses the library that multiplies fp32 matrices on a CPU.

torch uses Intel's MKL, which runs at half speed on AMD's Zen 4 and 5. torch also includes oneDNN, which runs at full
speed there. The setting `fp32_precision = "bf16"` sends matmuls to oneDNN, and *allows* it to round their inputs to
bf16. oneDNN does round on processors with AMX, but keeps fp32 on Zen 4 and 5.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any

import torch

MAX_ERROR = 1e-4  # limit on a test matmul's error against float64: fp32 has about 1e-5, and bf16 about 0.1
_SETTINGS: Any = torch.backends.mkldnn.matmul  # type: ignore[attr-defined]


@contextmanager
def fastest_fp32_matmul() -> Iterator[None]:
    """Runs fp32 matmuls inside the `with` block on oneDNN, if that is faster than MKL and equally accurate.

    The choice depends only on the processor and the libraries, never on a timing, because a resumed run must use the
    same kernels.
    """
    if _onednn_is_faster() and _onednn_keeps_fp32():
        with _onednn():
            yield
    else:
        yield


def compiles_each_shape(x: torch.Tensor) -> bool:
    """Whether matmuls of x run on oneDNN.

    oneDNN generates code for each new shape, which takes longer than a small matmul itself.
    """
    if x.device.type != "cpu":
        return False
    return x.dtype == torch.bfloat16 or _SETTINGS.fp32_precision == "bf16"


def cpu_has(capability: str) -> bool:
    """Whether the processor has an extension such as "amx_bf16"."""
    return bool(torch.cpu.get_capabilities().get(capability))


def _onednn_is_faster() -> bool:
    """Whether the processor is an AMD Zen 4 or later. Only AMD's processors have SSE4a."""
    return cpu_has("sse4a") and cpu_has("avx512_bf16") and not cpu_has("amx_bf16")


@cache
def _onednn_keeps_fp32() -> bool:
    """Checks one matmul against float64, because a later version of oneDNN may round to bf16 here too."""
    generator = torch.Generator().manual_seed(0)
    left, right = torch.randn(2, 128, 128, generator=generator, dtype=torch.float32, device="cpu")
    with _onednn(), torch.autocast("cpu", enabled=False):
        product = left @ right
    error = product.double() - left.double() @ right.double()
    return float(error.abs().max()) < MAX_ERROR


@contextmanager
def _onednn() -> Iterator[None]:
    before = _SETTINGS.fp32_precision
    _SETTINGS.fp32_precision = "bf16"
    try:
        yield
    finally:
        _SETTINGS.fp32_precision = before
