"""A GPU matches the CPU: values, gradients, masks, losses, resuming, every kind of run. Run by `make test-gpu`."""

import json
from pathlib import Path

import pytest
import torch

from actbench.activations import available, create, get
from actbench.config.model import MoeSection
from actbench.nn.attention import use_fused_dropout
from actbench.nn.build import build
from actbench.nn.dropout import Dropout, set_keys
from actbench.nn.moe.experts import MixtureOfExperts, _has_kernel
from actbench.nn.moe.router import with_router_losses
from actbench.training.runtime.hardware import compile_blocks
from support import request_files
from support.activation_values import inputs_of
from support.model_sections import act, gpt_section, randomized
from support.pretraining import killed_after, results, rows_of, the_run

pytestmark = [pytest.mark.gpu, pytest.mark.skipif(not torch.cuda.is_available(), reason="no GPU")]

WIDTH = 96
ROWS = 6000  # with WIDTH more elements than from which a CPU looks them up


def with_gradients(function, module, inputs):
    """The output, and the gradients of its mean square by each input and coefficient."""
    leaves = [x.detach().requires_grad_() for x in inputs]
    output = function(*leaves)
    return [output, *torch.autograd.grad(output.double().square().mean(), [*leaves, *module.parameters()])]


@pytest.mark.parametrize("compiled", [False, True])
@pytest.mark.parametrize("name", available())
def test_values_and_gradients_are_those_of_fp64_on_the_cpu(name, compiled):
    module = create(name, width=WIDTH)
    inputs = list(inputs_of(name, ROWS, WIDTH))
    exact = create(name, width=WIDTH).double()
    expected = with_gradients(exact.compute, exact, [x.double() for x in inputs])
    module = module.cuda()
    torch.compiler.reset()
    function = torch.compile(module, dynamic=False) if compiled else module
    results = with_gradients(function, module, [x.cuda() for x in inputs])
    for result, other in zip(results, expected, strict=True):
        scale = other.abs().max().item()
        torch.testing.assert_close(result.cpu().double(), other, rtol=1e-3, atol=2e-5 * scale)


@pytest.mark.parametrize("name", [name for name in available() if not get(name).gated])
def test_bf16_is_the_fp64_result_rounded(name):
    module, exact = create(name, width=WIDTH).cuda(), create(name, width=WIDTH).double()
    (x,) = inputs_of(name, ROWS, WIDTH, dtype=torch.bfloat16)
    with torch.no_grad():
        results, expected = module(x.cuda()).cpu().double(), exact(x.double())
    assert ((results - expected).abs() <= 2**-8 * expected.abs().clamp(min=0.1)).all()


@pytest.mark.parametrize("compiled", [False, True])
def test_the_same_elements_are_dropped_as_on_the_cpu(compiled):
    dropout, x = Dropout(0.3), torch.rand(64, 33, 40) + 1
    dropout.key.fill_(305419896)
    expected = dropout(x)
    on_gpu = dropout.cuda()
    torch.compiler.reset()
    results = (torch.compile(on_gpu, dynamic=False) if compiled else on_gpu)(x.cuda())
    torch.testing.assert_close(results.cpu(), expected)


@pytest.mark.parametrize("experts", [4, 33])
def test_all_experts_at_once_are_the_loop_over_them(monkeypatch, experts):
    section = MoeSection(experts=experts, top_k=2, d_expert=48)
    layer = randomized(MixtureOfExperts(64, 48, act("poly_norm"), section)).cuda()
    x = torch.randn(40, 64, generator=torch.Generator().manual_seed(0)).cuda().requires_grad_()
    results = []
    for has_kernel in (_has_kernel, lambda *_: False):
        monkeypatch.setattr("actbench.nn.moe.experts._has_kernel", has_kernel)
        with torch.autocast("cuda", torch.bfloat16):
            y = layer(x)
        results.append([y, *torch.autograd.grad(y.float().square().mean(), [x, *layer.parameters()])])
    for result, other in zip(*results, strict=True):
        torch.testing.assert_close(result, other, rtol=2e-2, atol=2e-2 * other.abs().max().item())


def test_a_compiled_mixture_has_the_gradients_of_an_uncompiled_one():
    """At this size, torch 2.11 compiled wrong gradients for all layers but the last."""
    section = MoeSection(experts=16, top_k=4, d_expert=256)
    config = gpt_section(n_layers=4, d_model=256, d_ff=None, moe=section, activation=act("swiglu"))
    tokens = torch.randint(8192, (64, 129), generator=torch.Generator().manual_seed(0)).cuda()
    model = build(config, 8192, 128, seed=0).cuda().train()

    def gradients():
        with torch.autocast("cuda", torch.bfloat16):
            loss = model(tokens[:, :-1].contiguous(), targets=tokens[:, 1:].contiguous())
        return list(torch.autograd.grad(with_router_losses(loss, model)[0], list(model.parameters())))

    expected = gradients()
    compile_blocks(model)
    for _ in range(2):
        for result, other in zip(gradients(), expected, strict=True):
            assert (result - other).norm() < 0.1 * other.norm()


MOE = {"d_ff": None, "moe": {"experts": 4, "top_k": 2, "d_expert": 32}, "activation": {"name": "poly_norm"}}
MODELS = {
    "bert": ("bert", {"activation": {"name": "raf"}}),
    "gpt": ("gpt", {"activation": {"name": "raf"}}),
    "moe": ("gpt", MOE),
}


@pytest.mark.parametrize("compile_", ["never", "always"])
@pytest.mark.parametrize("kind", MODELS)
def test_a_run_killed_and_resumed_ends_with_the_same_bits(actbench, tiny_recipe, tmp_path, kind, compile_):
    family, model = MODELS[kind]
    recipe = tiny_recipe(
        family,
        model=model,
        hardware={"device": "cuda", "compile": compile_, "deterministic": True},
        budget={"steps": 150},
        checkpoint={"every_steps": 9},
        logging={"every_steps": 10},  # so that checkpoints hold losses not logged yet
    )
    killed_after(20, recipe, tmp_path / "killed")
    actbench("pretrain", "-r", recipe, "--runs", "killed", "--resume", check=0)
    actbench("pretrain", "-r", recipe, "--runs", "reference", check=0)
    reference = the_run(tmp_path / "reference")
    info = json.loads((reference / "run.json").read_text())
    assert info["hardware"]["device"] == "cuda" and info["environment"]["gpu"]
    assert results(the_run(tmp_path / "killed")) == results(reference)


@pytest.mark.parametrize(("precision", "close"), [("fp32", 1e-4), ("bf16", 1e-2)])
@pytest.mark.parametrize("compile_", ["never", "always"])
@pytest.mark.parametrize("kind", MODELS)
def test_the_losses_are_the_cpus(actbench, tiny_recipe, tmp_path, kind, compile_, precision, close):
    """Also compares gradient norms, where a wrong gradient shows first."""
    family, model = MODELS[kind]
    results = []
    for device in ("cpu", "cuda"):
        hardware = {"device": device, "precision": precision, "compile": compile_ if device == "cuda" else "never"}
        hardware["deterministic"] = True  # with the CPU's dropout masks
        actbench("pretrain", "-r", tiny_recipe(family, model=model, hardware=hardware), "--runs", device, check=0)
        results.append([row for row in rows_of(the_run(tmp_path / device)) if row["kind"] == "train"])
    for on_cpu, on_gpu in zip(*results, strict=True):
        assert on_gpu["loss"] == pytest.approx(on_cpu["loss"], abs=close)
        assert on_gpu["grad_norm"] == pytest.approx(on_cpu["grad_norm"], rel=10 * close)


@pytest.mark.parametrize("compiled", [False, True])
def test_fused_dropout_repeats_its_masks_and_stores_no_attention_weights(compiled):
    length, config = 2048, gpt_section(d_model=128, n_heads=2, dropout=0.1)
    model, tokens = build(config, 64, length, seed=0).cuda().train(), torch.randint(64, (8, length)).cuda()
    use_fused_dropout(model, True)
    if compiled:
        compile_blocks(model)

    def loss(step):
        set_keys(model, 0, step)
        with torch.autocast("cuda", torch.bfloat16):
            return model(tokens, tokens)

    assert loss(1).item() == loss(1).item() != loss(2).item()
    before, kept = torch.cuda.memory_allocated(), loss(1)
    assert kept.requires_grad and torch.cuda.memory_allocated() - before < 4 * 8 * 2 * length**2  # one layer's, in fp32


def test_what_follows_training_runs_there_too(actbench, tiny_recipe, tmp_path):
    recipe = tiny_recipe("bert", model={"activation": {"name": "raf"}}, hardware={"compile": "auto"})
    bert = json.loads(actbench("pretrain", "-r", recipe, "--json", check=0).stdout)["folder"]
    for precision in ("fp32", "bf16"):
        options = ("--set", "train_size=40", "--set", "epochs=2", "--set", f"precision={precision}")
        actbench("finetune", "probes", "--from", Path(bert).name, "--seeds", "0,1", *options, check=0)
    actbench("eval", "perplexity", Path(bert).name, check=0)
    for kind in ("rank", "similarity", "activity"):
        actbench("analyze", kind, Path(bert).name, check=0)

    gpt = json.loads(actbench("pretrain", "-r", tiny_recipe("gpt"), "--json", check=0).stdout)["folder"]
    data = request_files.choices(request_files.last_words(request_files.pairs(tmp_path / "eval")))
    actbench("eval", "zero-shot", Path(gpt).name, "--tasks", "pick,lambada,blimp", "--data", data, check=0)


def test_jobs_of_a_study_share_a_gpu(actbench, tiny_recipe, study_file, tmp_path):
    tiny_recipe("bert", hardware={"compile": "auto"})
    follow_up = {"finetune": "probes", "seeds": [0], "settings": {"train_size": 20, "epochs": 1}}
    axes = {"model.activation.name": ["gelu", "raf"], "seed": [0, 1]}
    path = study_file(experiments=[{"recipe": "bert.yaml", "axes": axes, "follow_ups": [follow_up]}])
    actbench("study", "run", path, "--jobs", "4", check=0)
