"""A compiled run whose gradient is wrong says so and trains uncompiled; one whose gradient is right is not touched."""

from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from itertools import chain
from types import SimpleNamespace
from unittest import mock

import pytest
import torch
from torch.nn import functional as F

from actbench.activations.functions import rational
from actbench.nn.loss import CrossEntropy
from actbench.store import Run
from actbench.training.pretrain import pretrain
from actbench.training.runtime import hardware, processes
from support.pretraining import plan_run, results, the_run, train
from support.toy_finetuning import finetuned

COMPILED = {"compile": "always", "device": "cpu", "precision": "fp32"}
SECTIONS = {"budget": {"steps": 4}, "batch": {"accumulate": 2}, "hardware": COMPILED}
WARNING = (
    "warning: compiling failed, so training is uncompiled and takes up to twice as long: the compiled gradient of "
)
STATEFUL = """
import torch

class Noisy(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.register_buffer("mean", torch.zeros(()))
        self.register_buffer("calls", torch.zeros(()))

    def forward(self, x):
        if self.training:
            self.calls += 1
            self.mean.lerp_(x.detach().mean(), 0.5)
            x = torch.nn.functional.dropout(x, 0.5) * (1 + 0.1 * self.calls)
        return torch.nn.functional.gelu(x - self.mean)
"""


@contextmanager
def compiler(factor=1.0, draws=0, of_coefficients=1.0):
    """Replaces the compiler by one that multiplies the gradient through GELU, and first takes some random numbers.

    It multiplies the gradient of RAF's coefficients by `of_coefficients`.
    """
    is_eager = False
    gelu = F.gelu

    def wrong_gelu(x, **options):
        output = gelu(x, **options)
        output.register_hook(lambda gradient: gradient * factor)
        return output

    def wrong_raf(raf, x):
        coefficients = [raf.numerator.clone(), raf.denominator.clone()]
        for copy in coefficients:
            if copy.requires_grad:
                copy.register_hook(lambda gradient: gradient * of_coefficients)
        return rational._EagerRAF(raf)(x, *coefficients)

    def compile_(function, **_):
        def compiled(*inputs, **named):
            if is_eager:
                return function(*inputs, **named)
            torch.rand(draws)
            with (
                mock.patch.object(F, "gelu", wrong_gelu),
                mock.patch.object(rational.RAF, "_compute_eagerly", wrong_raf),
            ):
                return function(*inputs, **named)

        return compiled

    @contextmanager
    def set_stance(_):
        nonlocal is_eager
        before, is_eager = is_eager, True
        yield
        is_eager = before

    with (
        mock.patch("torch.compile", compile_),
        mock.patch("torch.compiler.set_stance", set_stance),
        mock.patch.object(hardware, "has_compiler", return_value=True),
    ):
        yield


def warnings_of(capture):
    return [line for line in capture.readouterr().err.splitlines() if "compil" in line]


@pytest.mark.parametrize(
    ("factor", "model", "said"),
    [
        (0.0, {}, "is off by"),
        (2.0, {}, "is off by"),
        (float("nan"), {}, "is not finite"),
        (0.0, {"init_outputs": "zero"}, "is "),  # the first step has no gradient there in any case
    ],
)
def test_a_wrong_gradient_is_named_and_never_used(tiny_recipe, capsys, factor, model, said):
    recipe = tiny_recipe("gpt", **SECTIONS, model={"layout": "llama", **model})
    with compiler(factor):
        run = train(recipe)
    (warning,) = warnings_of(capsys)
    assert warning.startswith(f"{WARNING}layers.1.feed_forward") and said in warning
    assert (run.info["hardware"]["compiled"], run.info["hardware"]["compile_failed"]) == (False, True)
    assert results(run.folder) == results(train(recipe, "hardware.compile=never").folder)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("factor", "change"),
    [
        (0.0, "hardware.precision=bf16"),
        (-1.0, "hardware.precision=bf16"),
        (0.0, "optimizer.activation.unfreeze_after=2"),
    ],
)
def test_a_wrong_gradient_of_the_coefficients_alone_is_noticed(tiny_recipe, capsys, factor, change):
    recipe = tiny_recipe(**SECTIONS, model={"activation": {"name": "raf"}})
    with compiler(of_coefficients=factor):
        run = train(recipe, change)
    (warning,) = warnings_of(capsys)
    assert warning.startswith(WARNING) and ("activation." in warning or "coefficients" in warning)
    assert results(run.folder) == results(train(recipe, change, "hardware.compile=never").folder)


@pytest.mark.slow
def test_fine_tuning_is_checked_too(tiny_recipe, tmp_path, capsys):
    parent = train(tiny_recipe(budget={"steps": 1}))
    with compiler(0.0):
        run = finetuned(parent, tmp_path, compile="always")
    (warning,) = warnings_of(capsys)
    assert warning.startswith(WARNING) and run.info["hardware"]["compile_failed"]
    assert run.metrics() == finetuned(parent, tmp_path, compile="never").metrics()


@pytest.mark.slow
def test_the_check_leaves_no_trace_in_an_activation_with_a_state(tiny_recipe, tmp_path):
    (tmp_path / "mine.py").write_text(STATEFUL)
    recipe = tiny_recipe(**SECTIONS, model={"activation": {"name": f"{tmp_path}/mine.py:Noisy"}})
    with compiler():
        run = train(recipe)
    assert run.info["hardware"]["compiled"]
    assert results(run.folder) == results(train(recipe, "hardware.compile=never").folder)


@pytest.mark.slow
@pytest.mark.parametrize(("factor", "stays_compiled"), [(1.0, True), (0.0, False)])
def test_other_random_numbers_are_no_fault_and_hide_none(tiny_recipe, tmp_path, factor, stays_compiled):
    (tmp_path / "mine.py").write_text(STATEFUL)
    with compiler(factor, draws=1):
        run = train(tiny_recipe(**SECTIONS, model={"activation": {"name": f"{tmp_path}/mine.py:Noisy"}}))
    assert run.info["hardware"]["compiled"] == stays_compiled


def train_with_a_compiler(recipe, factor):
    with compiler(factor):
        pretrain(plan_run(recipe), resume=True)


@pytest.mark.slow
@pytest.mark.parametrize("strategy", ["ddp", "fsdp"])
def test_several_processes_fall_back_together(tiny_recipe, tmp_path, capfd, strategy):
    """test_compile_failure.py has them pass the check."""
    recipe = tiny_recipe(**SECTIONS | {"hardware": COMPILED | {"strategy": strategy, "devices": 2}})
    processes.spawn(plan_run(recipe).hardware, partial(train_with_a_compiler, recipe, 0.0))
    run = Run(the_run(tmp_path / "runs"))
    (warning,) = warnings_of(capfd)
    assert warning.startswith(WARNING)
    assert results(run.folder) == results(train(recipe, "hardware.compile=never").folder)


def test_the_loss_is_no_tensor_that_was_changed_in_place():
    """torch 2.11 compiles no gradient for an autograd.Function that returns one. .ci/installation trains with it."""
    nats = CrossEntropy()(torch.randn(40, 4, requires_grad=True), torch.arange(40) % 7, torch.randn(7, 4), None)
    assert nats._version == 0


@pytest.mark.parametrize(("factor", "stays_compiled"), [(1.0, True), (2.0, False)])
def test_the_dropout_of_fused_attention_hides_no_wrong_gradient(tiny_recipe, factor, stays_compiled):
    """On an NVIDIA GPU, attention draws its dropout masks from torch's generator. Here the CPU's kernel does."""
    with compiler(factor):
        planned = plan_run(tiny_recipe(**SECTIONS, model={"dropout": 0.1}))
        as_on_a_gpu = replace(planned.hardware, fused_dropout=True)
        run = pretrain(replace(planned, hardware=as_on_a_gpu), resume=False)
    assert run.info["hardware"]["fused_dropout"] and run.info["hardware"]["compiled"] == stays_compiled


def test_compiling_for_unfrozen_coefficients_takes_nothing_from_a_budget_in_minutes(tiny_recipe, monkeypatch):
    """The first and the fourth step compile for 100 s. Each of the nine others takes 7 s."""
    durations = [100, 7, 7, 100, *[7] * 20]
    readings = chain.from_iterable((0.0, float(seconds)) for seconds in durations)
    monkeypatch.setattr("actbench.training.loop.time", SimpleNamespace(perf_counter=lambda: next(readings)))
    sections = SECTIONS | {"budget": {"steps": None, "minutes": 1}, "model": {"activation": {"name": "raf"}}}
    with compiler():
        run = train(tiny_recipe(**sections), "optimizer.activation.unfreeze_after=3")
    assert run.summary["steps"] == 11
