"""Each check of `activations check` catches what it is for; test_activations.py has it pass the catalogue."""

import json

import numpy as np
import pytest
import torch
from torch import nn

from actbench.activations import Activation, registry
from actbench.activations.check import check
from actbench.errors import BadInput


class Good(Activation):
    """x + a x^2."""

    def __init__(self) -> None:
        super().__init__()
        self.a = nn.Parameter(torch.tensor(0.5))
        self.register_buffer("b", torch.ones(()), persistent=False)

    def compute(self, x):
        return x + self.a * x * x


class StartsAnywhere(Good):
    def __init__(self) -> None:
        super().__init__()
        self.a = nn.Parameter(torch.tensor(np.random.default_rng().normal()))


class LooseTensor(Good):
    def __init__(self) -> None:
        super().__init__()
        self.c = torch.tensor(1.0, requires_grad=True)


class NotSaved(Good):
    def compute(self, x):
        if self.training:
            self.b = self.b + 1
        return super().compute(x) * self.b


class Saved(Good):
    def __init__(self) -> None:
        super().__init__()
        self.register_buffer("calls", torch.zeros(()))

    def compute(self, x):
        self.calls += 1
        return super().compute(x)


class Halved(torch.autograd.Function):
    """a x, whose gradients are halved where `a` is frozen."""

    @staticmethod
    def forward(ctx, x, a):
        ctx.save_for_backward(x, a)
        return a * x

    @staticmethod
    def backward(ctx, grad):
        x, a = ctx.saved_tensors
        return grad * a * (1 if ctx.needs_input_grad[1] else 0.5), (grad * x).sum()


class OtherForward(Good):
    def forward(self, *inputs):
        return super().forward(*inputs) + 0.1 * inputs[0]


def exits(self, x):
    raise SystemExit(3)


def computes(function, base=Activation, **attributes):
    return type("Odd", (base,), {"compute": function, **attributes})


def narrow_rms(self, x):
    return x * torch.rsqrt((x**4).mean(-1, keepdim=True) + 1e-6)


VERDICTS = [
    (StartsAnywhere, "made", "fail self.a starts from other random numbers each time"),
    (LooseTensor, "made", "fail self.c is a tensor, but neither"),
    (computes(lambda self, x: x[..., :1]), "shape", "fail turns (8,) float32 into (1,) float32"),
    (computes(exits), "shape", "fail SystemExit: 3"),
    (computes(lambda self, x: x.double()), "shape", "fail turns (8,) float32 into (8,) float64"),
    (computes(lambda self, x: x - x.mean(), whole_row=True), "rows", "fail a row's output depends on another row"),
    (computes(lambda self, x: x - x.mean(-1, keepdim=True)), "rows", "fail an element's output depends on others"),
    (computes(lambda self, x: x + torch.rand_like(x)), "repeatable", "fail the same input gives another output"),
    (computes(lambda self, x: x + self.training * torch.rand_like(x)), "repeatable", "fail compute draws random"),
    (Saved, "repeatable", "fail it changes the buffer calls"),
    (NotSaved, "state", "fail a copy made from the state dict is"),
    (computes(lambda self, x: x.log()), "curve", "fail curve() turns (81,) into (81,), 40 of it finite"),
    (computes(lambda self, x: x + (x * x).detach()), "gradient", "fail the gradient by x is not that of finite"),
    (computes(lambda self, x: x + (x * x).detach(), surrogate_gradient=True), "gradient", "note the gradient by x"),
    (computes(lambda self, x: x + self.a.detach() * x, Good), "gradient", "fail the gradient by a is not"),
    (computes(lambda self, x: (x.float() + (x.float() ** 2).detach()).to(x)), "gradient", "fail the gradient by x"),
    (computes(lambda self, x: x.float().tanh().to(x)), "gradient", "pass that of finite differences"),
    (OtherForward, "backward", "fail the gradient by x is"),
    (computes(lambda self, x: Halved.apply(x, self.a), Good), "backward", "fail the gradient by x is 1.8e-01 from"),
    (computes(lambda self, x: ((0.1 * x + 0.3) * x - 0.7) * x + 1.1, native_low_precision=True), "bf16", "fail "),
    (computes(narrow_rms, native_low_precision=True, whole_row=True), "fp16", "fail "),
    (computes(lambda self, x: (2 * x).exp()), "range", "fail f(50) = inf"),
    (computes(lambda self, x: x.abs().sqrt()), "range", "fail f(0) = 0, with a gradient by x that is not finite"),
    (computes(lambda self, x: x * x.exp().tanh()), "range", "note f(10000) = 1e+04, with a gradient by x that is not"),
    (computes(lambda self, x: torch.where(x > 0, x, 0.0)), "nan", "fail nan comes out as 0"),
    (computes(lambda self, x: x + 0 * x.max()), "nan", "fail a nan spreads to other outputs"),
    (computes(lambda self, x: x.relu() if x.sum().item() > 0 else x), "compile", "note not one graph"),
    (computes(lambda self, x: x * 1.001 if torch.compiler.is_compiling() else x), "compile", "fail the output is"),
]


def test_each_check_catches_what_it_is_for(monkeypatch):
    for cls, key, expected in VERDICTS:
        monkeypatch.setitem(registry._registered, "odd", cls)
        verdict = check("odd", only=[key])[-1]
        assert verdict.check == key and f"{verdict.status} {verdict.words}".startswith(expected), verdict
    monkeypatch.setitem(registry._registered, "good", Good)
    statuses = {verdict.check: verdict.status for verdict in check("good")}
    assert set(statuses.values()) == {"pass", "note"} and statuses["description"] == "note"


def test_options_are_used_and_checked():
    assert check("poly_relu", {"order": 2}, ())[0].words.startswith("3 coefficients")
    assert {verdict.status for verdict in check("swish_beta", {"sharing": 3})} == {"pass", "note"}
    with pytest.raises(BadInput, match=r"poly_relu\.order: input should be a valid integer"):
        check("poly_relu", {"order": "2"})
    with pytest.raises(BadInput, match="raf: it cannot be made with these options: ValueError: range must go from"):
        check("raf", {"range": [0, 3]})


MINE = """
import torch

def good(x):
    return x.relu()

def bad(x):
    return torch.where(x > 0, x, 0.0)
"""


def test_the_command_prints_a_verdict_a_line_and_fails_with_one(actbench, tmp_path):
    (tmp_path / "mine.py").write_text(MINE)
    done = actbench("activations", "check", "./mine.py:good", "mine.py:bad", check=1)
    good, bad = done.stdout.split("mine.py:bad\n")
    assert good.startswith("./mine.py:good\n  pass  made        0 coefficients") and "fail" not in good
    assert "  note  infinity    f(inf) = inf, f(-inf) = 0\n" in good and "x GELU's time" in good
    assert "  fail  nan         nan comes out as 0" in bad and "\x1b" not in done.stdout
    assert done.stderr == "error: 1 of 2 activations fail: mine.py:bad\n"
    results = json.loads(actbench("activations", "check", "mine.py:bad", "--json", check=1).stdout)["activations"]
    assert [(result["name"], result["passed"]) for result in results] == [("mine.py:bad", False)]
    refused = actbench("activations", "check", "gone.py:Mine", check=2)
    assert refused.stderr.startswith("error: no such file: gone.py") and refused.stdout == ""
