"""A file that is loaded afresh keeps its objects only if using them has changed nothing."""

import pytest
import torch

from actbench.activations import create, get
from actbench.activations.custom.loading import load_afresh

AUTOGRAD = """
class mine(torch.autograd.Function):
    @staticmethod
    def forward(ctx, x):
        return x.relu()

    @staticmethod
    def backward(ctx, grad):
        return grad
"""
SUBCLASS = """
from actbench.activations import Activation, register

@register("mine")
class Mine(Activation):
    def compute(self, x):
        return x.relu()
"""
COUNTS_INSTANCES = """
class mine(torch.nn.Module):
    count = 0

    def __init__(self):
        super().__init__()
        mine.count += 1

    def forward(self, x):
        return x
"""


@pytest.mark.parametrize(
    ("code", "is_kept"),
    [
        ("import helper\ndef mine(x: torch.Tensor, scale=2.0): return helper.same(x) * scale", True),
        (AUTOGRAD, True),
        (SUBCLASS, True),
        (COUNTS_INSTANCES, False),
        ("import helper\ndef mine(x): return helper.counted(x)", False),
        ("def mine(x):\n    global __last\n    __last = 1\n    return x", False),
        ("def mine(x):\n    mine.last = 1\n    return x", False),
        ("def count(calls=[]): calls.append(1)\ndef mine(x): return count() or x", False),
        ("noise = torch.Generator()\ndef mine(x): return x + 0 * torch.rand((), generator=noise)", False),
        ("def make(n):\n    return lambda x: x + 0 * n.add_(1)\nmine = make(torch.ones(()))", False),
    ],
)
def test_a_file_keeps_its_objects_only_without_state(tmp_path, code, is_kept):
    helper = "calls = []\ndef same(x): return x\ndef counted(x): return calls.append(1) or x\n"
    (tmp_path / "helper.py").write_text(helper)
    (tmp_path / "mine.py").write_text(f"import torch\n{code}\n")
    name = f"{tmp_path}/mine.py:mine"
    before = get(name)
    create(name)(torch.ones(2, 4, requires_grad=True))
    assert get(name) is before
    load_afresh(required=True)
    assert (get(name) is before) == is_kept
