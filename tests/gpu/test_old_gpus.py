"""A GPU or a driver that is too old is not used for what it cannot do."""

import os
from unittest.mock import Mock

import pytest
import torch

from actbench.config.schema import HardwareSection
from actbench.nn.moe.experts import _has_kernel
from actbench.store.cuda import ASK_NVML, has_cuda
from actbench.store.writer import environment
from actbench.training.runtime.hardware import choose, has_compiler
from support.faults import refusal
from support.pretraining import train


@pytest.fixture
def old_driver(monkeypatch):
    """NVML lists a GPU, and CUDA finds none."""
    monkeypatch.setenv(ASK_NVML, "1")  # as importing Lightning does
    monkeypatch.setattr(torch.cuda, "is_available", lambda: os.environ[ASK_NVML] == "1")
    monkeypatch.setattr(torch.cuda, "device_count", lambda: 1)


@pytest.mark.parametrize("device", ["cpu", "auto"])
def test_with_an_old_driver_a_run_trains_on_the_cpu(old_driver, tiny_recipe, device):
    run = train(tiny_recipe("gpt", hardware={"device": device}, budget={"steps": 1}))
    assert run.info["hardware"]["device"] == "cpu"


def test_with_an_old_driver_no_gpu_is_recorded_or_offered(old_driver):
    assert "gpu" not in environment()
    assert "no cuda device" in refusal(choose, HardwareSection(device="cuda"))


def test_with_a_driver_that_works_new_processes_still_ask_nvml(monkeypatch):
    monkeypatch.setenv(ASK_NVML, "1")
    monkeypatch.setattr(torch.cuda, "is_available", lambda: True)
    assert has_cuda() and os.environ[ASK_NVML] == "1"


@pytest.mark.parametrize(("capability", "expected"), [((7, 5), False), ((8, 0), True), ((12, 0), True)])
def test_experts_use_the_grouped_kernel_only_where_the_gpu_has_it(monkeypatch, capability, expected):
    monkeypatch.setattr(torch.cuda, "get_device_capability", lambda device: capability)
    x = Mock(is_cuda=True, dtype=torch.bfloat16, element_size=lambda: 2)
    assert _has_kernel(x, torch.empty(4, 16, 32)) == expected


@pytest.mark.parametrize("asked", ["auto", "bf16"])
@pytest.mark.parametrize(("has_bf16", "expected"), [(True, "bf16"), (False, "fp32")])
def test_bf16_is_never_emulated(monkeypatch, asked, has_bf16, expected):
    monkeypatch.setattr(torch.cuda, "is_available", lambda: True)
    monkeypatch.setattr(torch.cuda, "device_count", lambda: 1)
    monkeypatch.setattr(torch.cuda, "is_bf16_supported", lambda including_emulation: has_bf16 or including_emulation)
    assert choose(HardwareSection(precision=asked)).facts()["precision"] == expected


@pytest.mark.parametrize(
    ("installed", "variable", "expected"),
    [("gcc", None, True), ("cc", None, False), ("icx", "icx", True), ("gcc", "icx", False)],
)
def test_a_gpu_has_a_compiler_if_triton_would_find_one(monkeypatch, installed, variable, expected):
    monkeypatch.setattr("actbench.training.runtime.hardware.find_spec", lambda name: Mock())
    monkeypatch.setattr("shutil.which", lambda name: name == installed)
    monkeypatch.setattr(os, "environ", {"CC": variable} if variable else {})
    assert has_compiler("cuda") == expected
