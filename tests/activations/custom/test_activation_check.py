"""Each check of `activations check` catches its fault. That the built-in ones pass is in test_activations.py."""

import json
import sys

import numpy as np
import pytest
import torch
from torch import nn

from actbench.activations import Activation, registry
from actbench.activations.custom.check import check
from support.commands import command
from support.faults import refusal


class Good(Activation):
    def __init__(self):
        super().__init__()
        self.a = nn.Parameter(torch.tensor(0.5))
        self.register_buffer("calls", torch.ones(()))
        self.unsaved = 1


class UnseededStart(Good):
    def __init__(self):
        super().__init__()
        self.a = nn.Parameter(torch.tensor(np.random.default_rng().normal()))


class LooseTensor(Good):
    def __init__(self):
        super().__init__()
        self.c = torch.tensor(1.0, requires_grad=True)


class UnsavedState(Good):
    def compute(self, x):
        self.unsaved += self.training
        return x * self.unsaved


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


def computes(function, **attributes):
    return type("Odd", (Good,), {"compute": function, **attributes})


VERDICTS = [
    (UnseededStart, "made", "fail self.a is initialised differently each time"),
    (LooseTensor, "made", "fail self.c is a tensor, but neither"),
    (computes(lambda self, x: x[..., :1]), "shape", "fail turns (8,) float32 into (1,) float32"),
    (computes(lambda self, x: sys.exit(3)), "shape", "fail SystemExit: 3"),
    (computes(lambda self, x: x.double()), "shape", "fail turns (8,) float32 into (8,) float64"),
    (computes(lambda self, x: x - x.mean(), whole_row=True), "rows", "fail a row's output depends on another row"),
    (computes(lambda self, x: x - x.mean(-1, keepdim=True)), "rows", "fail an element's output depends on the rest"),
    (computes(lambda self, x: x + torch.rand_like(x)), "repeatable", "fail two calls in evaluation mode differ"),
    (computes(lambda self, x: x + self.training * torch.rand_like(x)), "repeatable", "fail it draws random"),
    (computes(lambda self, x: x + 0 * self.calls.add_(1)), "repeatable", "fail it changes the buffer calls"),
    (UnsavedState, "state", "fail a copy loaded from the state dict differs"),
    (computes(lambda self, x: x.log()), "curve", "fail curve() turns (81,) into (81,), with 40 finite values"),
    (computes(lambda self, x: x + (x * x).detach()), "gradient", "fail the gradient of x does not match finite"),
    (computes(lambda self, x: x + (x * x).detach(), surrogate_gradient=True), "gradient", "note the gradient of x"),
    (computes(lambda self, x: x + self.a.detach() * x), "gradient", "fail a gets no gradient"),
    (computes(lambda self, x: (x.float() + (x.float() ** 2).detach()).to(x)), "gradient", "fail the gradient of x"),
    (computes(lambda self, x: x.float().tanh().to(x)), "gradient", "pass matches finite differences"),
    (computes(lambda self, x: x, forward=lambda self, x: 1.1 * x), "backward", "fail the gradient of x differs by"),
    (computes(lambda self, x: Halved.apply(x, self.a)), "backward", "fail the gradient of x differs by 1.8e-01 from"),
    (computes(lambda self, x: ((0.1 * x + 0.3) * x - 0.7) * x + 1.1, native_low_precision=True), "bf16", "fail "),
    (computes(lambda self, x: x**4 / (1 + x**4), native_low_precision=True), "fp16", "fail "),
    (computes(lambda self, x: (2 * x).exp()), "range", "fail f(50) = inf"),
    (computes(lambda self, x: x.abs().sqrt()), "range", "fail f(0) = 0, with a non-finite gradient of x"),
    (computes(lambda self, x: x * x.exp().tanh()), "range", "note f(10000) = 1e+04, with a non-finite gradient of x"),
    (computes(lambda self, x: torch.where(x > 0, x, 0.0)), "nan", "fail maps nan to 0"),
    (computes(lambda self, x: x + 0 * x.max()), "nan", "fail a nan spreads to other outputs"),
    (computes(lambda self, x: x.relu() if x.sum().item() > 0 else x), "compile", "note has graph breaks"),
    (
        computes(lambda self, x: x * 1.001 if torch.compiler.is_compiling() else x),
        "compile",
        "fail the output differs by",
    ),
]


@pytest.mark.slow
@pytest.mark.parametrize(("cls", "key", "expected"), VERDICTS)
def test_each_check_catches_its_fault(cls, key, expected, monkeypatch):
    monkeypatch.setitem(registry._registered, "odd", cls)
    verdict = check("odd", only=[key])[-1]
    assert verdict.check == key and f"{verdict.status} {verdict.words}".startswith(expected)


def test_options_are_used_and_validated():
    assert check("swish_beta", {"sharing": 3}, ())[0].words.startswith("3 coefficients")
    assert "poly_relu.order: input should be a valid integer" in refusal(check, "poly_relu", {"order": "2"})
    message = refusal(check, "raf", {"range": [0, 3]})
    assert "cannot be constructed with these options: ValueError: range must" in message


@pytest.mark.slow
def test_the_command_prints_a_verdict_per_line_and_the_speed(write):
    write("def good(x): return x.relu()", "mine.py")
    text = command("activations", "check", "./mine.py:good").stdout
    assert text.startswith("./mine.py:good\n  pass  made        0 coefficients") and "fail" not in text
    assert "pass  compile" in text and "note  description" in text and "x GELU's time" in text


@pytest.mark.slow
def test_the_command_fails_if_a_check_does(write):
    write("def bad(x): return x.where(x > 0, 0.0)", "mine.py")
    done = command("activations", "check", "mine.py:bad", "--json", check=1)
    assert [item["passed"] for item in json.loads(done.stdout)["activations"]] == [False]
    assert done.stderr.splitlines()[-1] == "1 of 1 activations fail: mine.py:bad"


@pytest.mark.slow
def test_a_name_that_cannot_be_loaded_does_not_stop_the_next(write):
    write("def bad(x): return x.where(x > 0, 0.0)", "mine.py")
    done = command("activations", "check", "gelo", "mine.py:bad", check=2)
    assert "gradient" in done.stdout.partition("mine.py:bad")[2] and "did you mean 'gelu'" in done.stderr
