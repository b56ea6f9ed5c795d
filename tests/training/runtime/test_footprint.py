"""A run fits its device by itself, and learns the same however its micro-batches are split."""

import json
import weakref
from pathlib import Path

import pytest
import torch

from actbench.activations import create
from actbench.config import load_recipe
from actbench.errors import BadInput
from actbench.nn import recompute
from actbench.nn.build import build
from actbench.nn.dropout import Dropout, set_keys
from actbench.nn.moe.router import Router
from actbench.nn.rotary import Rotary
from actbench.nn.size import size
from actbench.training.module import RecipeModule
from actbench.training.runtime import footprint
from actbench.training.runtime.hardware import Hardware
from support.commands import command
from support.faults import refusal
from support.pretraining import train
from support.toy_finetuning import finetuned

EXPERTS = {"d_ff": None, "moe": {"experts": 4, "top_k": 2, "d_expert": 16, "load_balance": 1.0}}
SHORT = {"budget": {"steps": 3}, "optimizer": {"lr": 1e-2}, "hardware": {"precision": "fp32"}}


def with_room_for(sequences, monkeypatch):
    """From the third pass on, a larger batch runs out of memory at the very end of its backward pass."""
    training_step = RecipeModule.training_step

    def step(self, batch, number):
        loss = training_step(self, batch, number)
        if number >= 2 and len(batch["tokens"]) > sequences:
            loss.backward()
            raise torch.OutOfMemoryError("CUDA out of memory")
        return loss

    monkeypatch.setattr(RecipeModule, "training_step", step)


def numbers(run):
    return [row[key] for row in run.metrics() for key in ("loss", "grad_norm") if key in row]


@pytest.mark.slow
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
    room = footprint.memory_bytes(load_recipe(recipe), "fp32", oom_splits=2, device="cpu")
    monkeypatch.setattr(footprint, "device_bytes", lambda device: room)
    assert train(recipe).info["hardware"]["pieces"] == 2
    with_room_for(0, monkeypatch)
    with pytest.raises(torch.OutOfMemoryError):
        train(recipe, runs="none")


def test_a_failed_pass_leaves_no_tensors_with_the_routers(tiny_recipe, monkeypatch):
    """They would take the room that the smaller pieces need."""
    left_behind = []

    def fail_once(self, batch, number):
        if not left_behind:
            self.compute_loss(self.model, batch)
            routers = [part for part in self.model.modules() if isinstance(part, Router)]
            left_behind.extend(weakref.ref(router.decision.probability) for router in routers)
            raise torch.OutOfMemoryError("CUDA out of memory")
        return training_step(self, batch, number)

    def measure(self, batches, first):
        alive.append(any(tensor() is not None for tensor in left_behind))
        measure_expert_loads(self, batches, first)

    alive = []
    training_step, measure_expert_loads = RecipeModule.training_step, RecipeModule.measure_expert_loads
    monkeypatch.setattr(RecipeModule, "training_step", fail_once)
    monkeypatch.setattr(RecipeModule, "measure_expert_loads", measure)
    train(tiny_recipe("gpt", **SHORT, model=EXPERTS))
    assert left_behind and alive == [False] * 3


def test_all_pieces_share_one_compiled_graph():
    graphs = []
    dropout = Dropout(0.5)
    compiled = torch.compile(
        dropout, backend=lambda graph, inputs: graphs.append(graph) or graph.forward, dynamic=False
    )
    pieces = []
    for piece in range(4):
        set_keys(dropout, seed=0, step=1, rank=piece, slices=4)
        pieces.append(compiled(torch.ones(2, 8)))
    set_keys(dropout, seed=0, step=1)
    assert len(graphs) == 1 and torch.equal(torch.cat(pieces), dropout(torch.ones(8, 8)))


def kept_bytes(recipe):
    """What a forward pass keeps for the backward pass."""
    kept = []
    tokens = torch.zeros(recipe.batch.sequences, recipe.batch.length, dtype=torch.int64)
    with torch.autograd.graph.saved_tensors_hooks(lambda x: kept.append(x.nbytes) or x, lambda x: x):
        build(recipe.model, recipe.tokenizer.vocab_size, recipe.batch.length, seed=0)(tokens, tokens)
    return sum(kept)


def test_the_estimate_for_a_cpu_covers_the_attention_scores_that_it_keeps(tiny_recipe):
    sections = {"batch": {"length": 512, "sequences": 2}, "model": {"dropout": 0.1}}
    recipe = load_recipe(tiny_recipe("gpt", **sections))
    on_gpu, on_cpu = (
        footprint.memory_bytes(recipe, "fp32", device=device) - footprint.PROCESS_BYTES for device in ("cuda", "cpu")
    )
    assert on_gpu < kept_bytes(recipe) < on_cpu


@pytest.mark.parametrize("kernel", ["based", "rebased"])
def test_the_estimate_covers_the_features_that_a_kernel_keeps(tiny_recipe, kernel):
    model = {"attention": kernel, "d_model": 64, "n_heads": 4, "n_layers": 4}
    recipe = load_recipe(tiny_recipe("gpt", model=model, batch={"length": 1024, "sequences": 1}))
    estimate = footprint.memory_bytes(recipe, "fp32") - footprint.PROCESS_BYTES
    assert estimate / 2 < kept_bytes(recipe) < estimate


def test_both_sides_of_a_pair_are_split_alike(monkeypatch):
    monkeypatch.setattr(footprint, "device_bytes", lambda device: 10 * 2**30)
    recipes = [load_recipe(Path("ladder/35m"), [f"model.activation.name={name}"]) for name in ("gelu", "raf", "swiglu")]
    assert {footprint.oom_splits_that_fit(recipe, Hardware("cuda", "bf16", True, 1)) for recipe in recipes} == {2}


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


@pytest.mark.parametrize("options", [(), ("--dry-run",)])
def test_a_model_that_does_not_fit_is_refused_before_it_is_built(tiny_recipe, tmp_path, options):
    """Its weights alone would take 32 TB."""
    recipe = tiny_recipe("gpt", model={"d_model": 1_000_000})
    done = command("pretrain", "-r", recipe, "--runs", tmp_path / "runs", *options, check=2)
    assert "parameters need 32," in done.stderr and not list(tmp_path.glob("runs/*"))


@pytest.mark.parametrize(
    ("optimizer", "hardware", "largest"),
    [
        ("adamw", Hardware("cpu", "fp32", False, 1), 6_000),
        ("muon", Hardware("cpu", "fp32", False, 1), 8_000),
        ("adamw", Hardware("cpu", "fp32", False, 1, "ddp", devices=2), 3_000),
        ("adamw", Hardware("cuda", "bf16", True, 1), 2_000),
        ("adamw", Hardware("cuda", "bf16", True, 1, "ddp", devices=4), 2_000),
        ("adamw", Hardware("cuda", "bf16", True, 1, "fsdp", devices=4), 8_000),
        ("adamw", Hardware("cuda", "bf16", True, 1, "fsdp", devices=4, nodes=8), 24_000),  # built in main memory
    ],
)
def test_the_largest_model_follows_from_the_optimiser_and_the_devices(monkeypatch, optimizer, hardware, largest):
    monkeypatch.setattr(footprint, "machine_bytes", lambda: 96_000)
    monkeypatch.setattr(footprint, "gpu_bytes", lambda: 32_000)
    recipe = load_recipe(Path("pico/gpt"), [f"optimizer.kind={optimizer}"])
    footprint.check_model_fits(recipe, hardware, largest)
    with pytest.raises(BadInput):
        footprint.check_model_fits(recipe, hardware, largest + 1)


def test_a_study_and_a_fine_tuning_refuse_a_model_that_does_not_fit(decoder, tiny_recipe, tmp_path, monkeypatch):
    n_parameters = decoder.info["model"]["parameters"]
    monkeypatch.setattr(footprint, "machine_bytes", lambda: 8 * n_parameters)  # for its weights, but not for AdamW
    assert "--tune head" in refusal(finetuned, decoder, tmp_path / "runs")
    assert finetuned(decoder, tmp_path / "runs", tune="head").manifest is not None

    experiments = [{"recipe": str(tiny_recipe("gpt")), "axes": {"seed": [0]}}]
    (tmp_path / "study.yaml").write_text(json.dumps({"name": "large", "title": "t", "experiments": experiments}))
    arguments = (tmp_path / "study.yaml", "--runs", tmp_path / "other")
    assert "would refuse" in command("study", "plan", *arguments).stderr
    assert "needs at least" in command("study", "run", *arguments, check=2).stderr


def test_counting_builds_no_rotary_table_and_lets_a_constructor_read_what_it_has_initialised(tiny_recipe, write):
    with torch.device("meta"):
        assert Rotary(d_head=10**5, length=10**6, theta=1e4).cos.numel() == 0
    code = """import torch
class Act(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.slope = torch.nn.Parameter(torch.zeros(1))
        torch.nn.init.constant_(self.slope, 0.25)
        self.gain = 1 / self.slope.item()

    def forward(self, x):
        return self.gain * self.slope * x.relu()
"""
    recipe = load_recipe(tiny_recipe("gpt"), [f"model.activation={write(code, 'reads.py')}:Act"])
    assert size(recipe.model, 100, 16)["activation_parameters"] == recipe.model.n_layers
