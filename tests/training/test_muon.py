"""Muon trains the matrices of the blocks, and AdamW the rest."""

from pathlib import Path

import pytest
import torch

from actbench.config import load_recipe
from actbench.nn.build import build
from actbench.training.optimization import muon
from actbench.training.optimization.muon import MUON, orthogonalized
from actbench.training.optimization.optimizer import make_optimizer, optimizer_dtype
from support.faults import refusal
from support.pretraining import killed_after, results, train

MOE = {"d_ff": None, "moe": {"experts": 4, "top_k": 2, "d_expert": 16}}
QUIET = {"recency_bias": True, "init_outputs": "zero"}


def model_and_optimizer(name, *changes):
    recipe = load_recipe(Path(name), ["optimizer.kind=muon", *changes])
    model = build(recipe.model, 300, 16, seed=0)
    return model, make_optimizer(model, recipe.optimizer)


@pytest.mark.parametrize(
    ("name", "activation", "matrices"),
    [("pico/bert", "raf", {"up"}), ("pico/gpt", "swiglu", {"up", "gate"}), ("polycom/moe-nano", "poly_norm", {"up"})],
)
def test_it_has_the_blocks_matrices_and_nothing_else(name, activation, matrices):
    model, optimizer = model_and_optimizer(name, f"model.activation.name={activation}", "optimizer.muon_lr=0.03")
    names = {parameter: name for name, parameter in model.named_parameters()}
    (group,) = [group for group in optimizer.param_groups if group["name"] == MUON]
    assert {names[weight].split(".")[-2] for weight in group["params"]} == {"qkv", "output", "down", *matrices}
    assert group["peak_lr"] == 0.03 and sum(len(each["params"]) for each in optimizer.param_groups) == len(names)


@pytest.mark.parametrize(("changes", "momentum"), [([], 0.95), (["optimizer.muon_momentum=0.6"], 0.6)])
def test_its_steps_are_those_of_torchs_muon_and_adamw(changes, momentum):
    model, optimizer = model_and_optimizer("pico/gpt", *changes)
    ours = [model.layers[0].feed_forward.up.weight, model.layers[0].feed_forward.down.weight, model.tokens.weight]
    start = [weight.detach().clone() for weight in ours]
    theirs = [weight.clone().requires_grad_() for weight in start]
    muon = torch.optim.Muon(theirs[:2], lr=1e-2, weight_decay=0.1, momentum=momentum, adjust_lr_fn="match_rms_adamw")
    adamw = torch.optim.AdamW(theirs[2:], lr=1e-2, weight_decay=0.1, betas=(0.9, 0.95))
    torch.manual_seed(0)
    for _ in range(3):
        for mine, other in zip(ours, theirs, strict=True):
            mine.grad = torch.randn_like(mine)
            other.grad = mine.grad.clone()
        for each in (optimizer, muon, adamw):
            each.step()
    for mine, other, first in zip(ours, theirs, start, strict=True):
        assert (mine - other).norm() < 0.02 * (other - first).norm()  # torch's computes in bf16


def test_a_dead_units_momentum_ends_at_zero_and_not_among_the_slow_denormals():
    model, optimizer = model_and_optimizer("pico/gpt", "optimizer.muon_momentum=0.6")
    weight = model.layers[0].feed_forward.up.weight
    for step in range(220):  # 0.6 ** 220 is below the least denormal, to which rounding would return for ever
        weight.grad = torch.ones_like(weight)
        weight.grad[0] = float(step == 0)
        optimizer.step()
    momentum = optimizer.state[weight]["momentum"]
    assert not momentum[0].any() and momentum[1:].all()


def test_each_experts_matrix_is_orthogonalized_alone_and_an_idle_one_stays():
    sizes = torch.tensor([1e-3, 50.0, 0.0])[:, None, None]
    results = orthogonalized(sizes * torch.randn(3, 24, 8, generator=torch.Generator().manual_seed(0)))
    singular_values = torch.linalg.svdvals(results[:2])
    assert singular_values.min() > 0.6 and singular_values.max() < 1.25 and not results[2].any()


@pytest.mark.slow
def test_a_mixture_of_experts_resumes_exactly(tiny_recipe, tmp_path):
    optimizer = {"kind": "muon", "muon_momentum": 0.8}
    recipe = tiny_recipe("gpt", model=MOE | QUIET, optimizer=optimizer, budget={"steps": 24})
    interrupted = killed_after(6, recipe, tmp_path / "runs")
    whole = results(train(recipe, runs="whole").folder)
    assert train(recipe).folder == interrupted and results(interrupted) == whole


@pytest.mark.slow
def test_two_processes_train_as_one_does(tiny_recipe):
    recipe = tiny_recipe("gpt", model=QUIET, optimizer={"kind": "muon", "lr": 1e-2}, budget={"steps": 6})
    losses = [
        train(recipe, *changes, runs=runs).summary["validation_loss"]
        for runs, changes in {"one": [], "two": ["hardware.strategy=ddp", "hardware.devices=2"]}.items()
    ]
    with_adamw = train(recipe, "optimizer.kind=adamw").summary["validation_loss"]
    assert losses[0] == pytest.approx(losses[1], abs=1e-4) and abs(with_adamw - losses[0]) > 1e-2


def test_what_cannot_work_is_refused():
    sharded = ["optimizer.kind=muon", "hardware.strategy=fsdp", "hardware.devices=2"]
    assert "use hardware.strategy ddp" in refusal(load_recipe, Path("nano/gpt"), sharded)
    assert "only with kind muon" in refusal(load_recipe, Path("nano/gpt"), ["optimizer.muon_lr=0.02"])


@pytest.mark.parametrize(
    ("device", "precision", "dtype"),
    [("cuda", "bf16", torch.bfloat16), ("cuda", "fp32", torch.float32), ("cpu", "bf16", torch.float32)],
)
def test_it_computes_in_bf16_only_in_a_bf16_run_on_a_gpu(monkeypatch, device, precision, dtype):
    recipe = load_recipe(Path("pico/gpt"), ["optimizer.kind=muon"])
    model = build(recipe.model, 300, 16, seed=0)
    optimizer = make_optimizer(model, recipe.optimizer, optimizer_dtype(device, precision))
    dtypes = set()
    monkeypatch.setattr(muon, "orthogonalized", lambda matrices: dtypes.add(matrices.dtype) or matrices)
    tokens = torch.arange(16)[None]
    model(tokens, tokens).backward()
    optimizer.step()
    assert dtypes == {dtype}
