"""A run fits its device by itself, and learns the same however its micro-batches are split."""

from pathlib import Path

import pytest
import torch

from actbench.activations import create
from actbench.config import load_recipe
from actbench.nn import recompute
from actbench.training.module import TrainingModule
from actbench.training.runtime import footprint
from actbench.training.runtime.hardware import Hardware
from support.pretraining import train

EXPERTS = {"d_ff": None, "moe": {"experts": 4, "top_k": 2, "d_expert": 16, "load_balance": 1.0}}
SHORT = {"budget": {"steps": 3}, "optimizer": {"lr": 1e-2}, "hardware": {"precision": "fp32"}}


def with_room_for(sequences, monkeypatch):
    """From the third pass on, a larger batch runs out of memory at the very end of its backward pass."""
    training_step = TrainingModule.training_step

    def step(self, batch, number):
        loss = training_step(self, batch, number)
        if number >= 2 and len(batch["tokens"]) > sequences:
            loss.backward()
            raise torch.OutOfMemoryError("CUDA out of memory")
        return loss

    monkeypatch.setattr(TrainingModule, "training_step", step)


def numbers(run):
    return [row[key] for row in run.metrics() for key in ("loss", "grad_norm") if key in row]


@pytest.mark.parametrize(
    ("family", "sections", "pieces"),
    [("bert", {}, 4), ("gpt", {"batch": {"accumulate": 2}}, 2), ("gpt", {"model": EXPERTS}, 4)],
)
def test_a_run_that_runs_out_of_memory_goes_on_in_pieces(tiny_recipe, monkeypatch, family, sections, pieces):
    recipe = tiny_recipe(family, **SHORT, **sections)
    whole = train(recipe, runs="whole")
    with_room_for(2, monkeypatch)
    split = train(recipe)
    assert (split.id, split.info["hardware"]["pieces"]) == (whole.id, pieces) and "pieces" not in whole.info["hardware"]
    assert numbers(split) == pytest.approx(numbers(whole), rel=1e-4)


def test_a_small_device_gets_pieces_from_the_start_and_too_small_a_one_the_error(tiny_recipe, monkeypatch):
    recipe = tiny_recipe("gpt", **SHORT)
    room = footprint.memory_bytes(load_recipe(recipe), "fp32", pieces=2)
    monkeypatch.setattr(footprint, "device_bytes", lambda device: room)
    assert train(recipe).info["hardware"]["pieces"] == 2
    with_room_for(0, monkeypatch)
    with pytest.raises(torch.OutOfMemoryError):
        train(recipe, runs="none")


def test_a_limit_of_any_enclosing_control_group_counts(monkeypatch, tmp_path):
    (tmp_path / "job/step").mkdir(parents=True)
    for name, text in {"own": "0::/job/step", "job/memory.max": "4000", "job/step/memory.max": "max"}.items():
        (tmp_path / name).write_text(f"{text}\n")
    monkeypatch.setattr("actbench.training.runtime.memory.OWN_GROUP", tmp_path / "own")
    monkeypatch.setattr("actbench.training.runtime.memory.GROUPS", tmp_path)
    assert footprint.device_bytes("cpu") == 3000


def test_both_sides_of_a_pair_are_split_alike(monkeypatch):
    monkeypatch.setattr(footprint, "device_bytes", lambda device: 10 * 2**30)
    recipes = [load_recipe(Path("ladder/35m"), [f"model.activation.name={name}"]) for name in ("gelu", "raf", "swiglu")]
    assert {footprint.pieces_that_fit(recipe, Hardware("cuda", "bf16", True, 1)) for recipe in recipes} == {2}


@pytest.mark.parametrize("name", ["raf", "poly_relu", "poly_norm", "swiglu"])
def test_a_large_input_is_all_that_a_built_in_formula_keeps(name, monkeypatch):
    monkeypatch.setattr(recompute, "CHUNK", 64)
    activation = create(name, width=16)
    torch.manual_seed(0)
    inputs = [torch.randn(3, 5, 16, requires_grad=True) for _ in range(1 + activation.gated)]
    kept = []
    with torch.autograd.graph.saved_tensors_hooks(lambda x: kept.append(x.numel()) or x, lambda x: x):
        output = recompute.activate(activation, *inputs)
    assert sum(kept) == sum(x.numel() for x in inputs)
    leaves = [*inputs, *activation.parameters()]
    ours, plain = (torch.autograd.grad(y.square().sum(), leaves) for y in (output, activation(*inputs)))
    torch.testing.assert_close(ours, plain, rtol=1e-4, atol=1e-4)
