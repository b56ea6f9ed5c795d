"""fp32 matrix products go to oneDNN only on processors where it is faster, and only if it keeps fp32."""

from contextlib import contextmanager

import pytest
import torch

from actbench.nn import matmul
from actbench.nn.moe import experts
from actbench.training.runtime.hardware import Hardware

ZEN_5 = {"sse4a", "avx512_bf16"}


@pytest.fixture(autouse=True)
def untested_onednn():
    matmul._onednn_keeps_fp32.cache_clear()
    yield
    matmul._onednn_keeps_fp32.cache_clear()


def setting():
    return torch.backends.mkldnn.matmul.fp32_precision


@pytest.mark.parametrize(
    ("capabilities", "device", "uses_onednn"),
    [
        (ZEN_5, "cpu", True),
        (ZEN_5, "cuda", False),
        ({"sse4a"}, "cpu", False),  # Zen 3
        ({"avx512_bf16"}, "cpu", False),  # Intel's Cooper Lake
        (ZEN_5 | {"amx_bf16"}, "cpu", False),
    ],
)
def test_the_processor_decides_and_the_setting_is_restored(monkeypatch, capabilities, device, uses_onednn):
    monkeypatch.setattr(matmul, "cpu_has", capabilities.__contains__)
    monkeypatch.setattr(matmul, "MAX_ERROR", float("inf"))
    before = setting()
    with Hardware(device, "fp32", False, 1).algorithms():
        assert (setting() == "bf16") == uses_onednn
    assert setting() == before


def test_a_onednn_that_rounds_to_bf16_is_not_used(monkeypatch):
    @contextmanager
    def rounding_onednn():
        with monkeypatch.context() as patch:
            patch.setattr(torch.Tensor, "__matmul__", lambda a, b: a.bfloat16().float().mm(b.bfloat16().float()))
            yield

    monkeypatch.setattr(matmul, "cpu_has", ZEN_5.__contains__)
    monkeypatch.setattr(matmul, "_onednn", rounding_onednn)
    left, right = torch.randn(2, 64, 64, generator=torch.Generator().manual_seed(1))
    with matmul.fastest_fp32_matmul():
        product = left @ right
    assert torch.equal(product, left @ right)


def test_products_on_this_processor_are_as_accurate_as_fp32():
    generator = torch.Generator().manual_seed(1)
    inputs, weight = torch.randn(1024, 64, generator=generator), torch.randn(192, 64, generator=generator)
    with matmul.fastest_fp32_matmul():
        product = torch.nn.functional.linear(inputs, weight)
    torch.testing.assert_close(product.double(), inputs.double() @ weight.double().T, rtol=0, atol=1e-4)


@pytest.mark.parametrize(("capabilities", "lengths"), [(ZEN_5, [64, 128]), (set(), [30, 98])])
def test_experts_multiply_few_different_shapes_with_onednn(monkeypatch, capabilities, lengths):
    monkeypatch.setattr(matmul, "cpu_has", capabilities.__contains__)
    monkeypatch.setattr(matmul, "MAX_ERROR", float("inf"))
    with matmul.fastest_fp32_matmul():
        groups = list(experts._groups(torch.empty(128, 8), torch.tensor([30, 128])))
    assert [multiplied.stop - multiplied.start for _, multiplied, _ in groups] == lengths
