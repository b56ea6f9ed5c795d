"""Published activations often move their parameters to CUDA in the constructor. They are built on the CPU instead."""

import pytest
import torch
from torch import nn

import actbench
from actbench.activations import create
from actbench.activations.custom.check import check
from actbench.errors import BadInput
from support.pretraining import train

MODULE = """
import torch
from torch import nn


class Swish(nn.Module):
    def __init__(self):
        super().__init__()
        {constructor}

    def forward(self, x):
        return x * torch.sigmoid(self.beta * x)
"""
ON_GPU = [
    "self.beta = nn.Parameter(torch.rand(1).cuda())",
    "self.beta = nn.Parameter(torch.rand(1).to('cuda:1', torch.float32))",
    "self.beta = nn.Parameter(torch.rand(1).to(device=torch.device('mps')))",
    "self.beta = nn.Parameter(torch.rand(1, device='cuda'))",
    "self.beta = nn.Parameter(torch.rand(1)); self.to('cuda')",
    "self.beta = nn.Parameter(torch.rand(1)); self.cuda(0)",
]
CHOOSES_ITS_KERNEL = """
import torch
from torch import nn


class Swish(nn.Module):
    def __init__(self):
        super().__init__()
        self.beta = nn.Parameter(torch.ones(1).to("cuda"))
        self.has_cuda_kernel = True

    def _apply(self, fn, recurse=True):
        super()._apply(fn, recurse)
        self.has_cuda_kernel = self.beta.is_cuda
        return self

    def forward(self, x):
        assert self.has_cuda_kernel == x.is_cuda
        return x * torch.sigmoid(self.beta * x)
"""


@pytest.mark.parametrize("constructor", ON_GPU)
def test_it_starts_with_the_values_that_it_has_without_a_gpu(write, constructor):
    write(MODULE.format(constructor=constructor), "gpu.py")
    write(MODULE.format(constructor="self.beta = nn.Parameter(torch.rand(1))"), "cpu.py")
    assert torch.equal(create("gpu.py:Swish").beta, create("cpu.py:Swish").beta)


def test_a_module_that_follows_its_moves_is_told_that_it_is_on_the_cpu(write):
    write(CHOOSES_ITS_KERNEL, "gpu.py")
    verdicts = check("gpu.py:Swish", only=["shape", "gradient"])
    assert [verdict.status for verdict in verdicts] == ["pass"] * 3


@pytest.mark.slow
def test_it_is_trained_and_swapped(write, tiny_recipe):
    file = write(MODULE.format(constructor=ON_GPU[0]), "gpu.py").resolve()
    run = train(tiny_recipe("gpt", model={"activation": {"name": f"{file}:Swish"}}, budget={"steps": 2}))
    assert run.status == "finished"

    model = nn.Sequential(nn.Linear(4, 12), nn.GELU(), nn.Linear(12, 4))
    x = torch.linspace(-3, 3, 32).view(8, 4)
    actbench.swap(model, "gpu.py:Swish", sample=x)
    assert model(x).isfinite().all()


def test_a_tensor_that_cannot_follow_the_model_is_refused_with_the_remedy(write):
    write(
        "def shifted(x):\n    raise RuntimeError('Expected all tensors to be on the same device, but found two')\n",
        "gpu.py",
    )
    with pytest.raises(BadInput, match=r"gpu.py:2.*\.to\(x\.device\)"):
        create("gpu.py:shifted")
