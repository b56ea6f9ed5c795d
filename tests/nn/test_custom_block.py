"""A user's whole block takes the place of the feed-forward block."""

import json
from pathlib import Path

import pytest
import torch

from actbench.config import load_recipe
from actbench.config.schema import OptimizerSection
from actbench.evaluation.inspection.weight_rank import model_ranks
from actbench.evaluation.load import load
from actbench.nn.build import build
from actbench.nn.size import size
from actbench.store import Run
from actbench.training.activation_checks import check_activations
from actbench.training.hf.export_model import model_type
from actbench.training.optimization.optimizer import make_optimizer
from support.commands import command
from support.faults import refusal
from support.model_sections import LENGTH, VOCABULARY, act, bert_section, gpt_section, ids
from support.pretraining import train
from support.studies import Here

CODE = """import torch
from torch import nn
from torch.nn import functional as F

class Usual(nn.Module):
    def __init__(self, config):
        super().__init__()
        self.back = nn.Linear(2 * config.n_embd, config.n_embd, bias=config.bias)
        self.there = nn.Linear(config.n_embd, 2 * config.n_embd, bias=config.bias)

    def forward(self, x):
        return self.back(F.gelu(self.there(x)))

class Gated(nn.Module):
    def __init__(self, d, hidden_dim):
        super().__init__()
        self.gated = True
        self.a, self.b = (nn.Linear(d, hidden_dim, bias=False) for _ in range(2))
        self.c = nn.Linear(hidden_dim, d, bias=False)

    def forward(self, x):
        return self.c(F.silu(self.a(x)) * self.b(x))

class Bare(nn.Module):
    def __init__(self, dim, layer_idx=0):
        super().__init__()
        self.first = nn.Parameter(torch.randn(dim, dim))
        self.last = nn.Parameter(torch.zeros(dim, dim))
        self.gain = nn.Parameter(torch.rand(()))

    def forward(self, x):
        return self.gain * (x @ self.first).relu() @ self.last

class LooksBack(Bare):
    def forward(self, x):
        return super().forward(x.cumsum(1))
"""


@pytest.fixture
def block(write):
    file = write(CODE, "blocks.py")
    return lambda name: act(f"{file}:{name}", replaces_block=True)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("section", "name", "built_in"), [(bert_section, "Usual", "gelu"), (gpt_section, "Gated", "swiglu")]
)
def test_a_copy_of_a_built_in_block_starts_as_that_does(block, section, name, built_in):
    sections = [section(activation=spec) for spec in (block(name), act(built_in))]
    pasted, original = (build(each, VOCABULARY, LENGTH, 3) for each in sections)
    torch.testing.assert_close(torch.compile(pasted, backend="eager")(ids()), original(ids()))
    assert model_ranks(pasted) == model_ranks(original)
    assert len({size(each, VOCABULARY, LENGTH)["flops_per_token"] for each in sections}) == 1


def test_its_start_depends_on_seed_and_layer_and_zeros_stay(block):
    def start(seed, layer):
        return build(gpt_section(activation=block("Bare")), 9, 9, seed).layers[layer].feed_forward.block.module

    first = start(0, 0)
    assert not first.last.any() and torch.equal(first.gain, start(0, 0).gain)
    for other in (start(1, 0), start(0, 1)):
        assert not torch.equal(first.first, other.first) and not torch.equal(first.gain, other.gain)


@pytest.mark.parametrize(("kind", "name"), [("adamw", "matrices"), ("muon", "muon")])
def test_its_matrices_are_weights(block, kind, name):
    model = build(gpt_section(activation=block("Bare")), 9, 9, 0)
    groups = {
        each["name"]: set(each["params"]) for each in make_optimizer(model, OptimizerSection(kind=kind)).param_groups
    }
    module = model.layers[0].feed_forward.block.module
    assert {module.first, module.last} <= groups[name] and module.gain in groups["vectors"]


@pytest.mark.slow
def test_try_finds_a_pasted_gelu_block_equal_to_gelu(block, tiny_recipe, monkeypatch):
    monkeypatch.setattr("actbench.study.launchers.open_launcher", lambda name, runs, folder, options: Here(runs))
    words = ["try", block("Usual").name, "--against", f"gelu,{block('Bare').name}", "--seeds", 2]
    words += ["--recipe", tiny_recipe("gpt", budget={"steps": 3})]
    assert "--block" in command(*words, check=2).stderr
    done = command(*words, "--block", "--json")
    report = json.loads(done.stdout)
    results = {result["activation"]: result for result in report["results"]}
    assert results["Usual (block)"]["difference"] == pytest.approx(0, abs=1e-6)
    assert "Bare (layer_idx=per_layer, block)" in results and "50% fewer parameters" in done.stderr
    assert "--block" in report["command"]
    assert done.stderr.index("Usual is built as Usual(config=") < done.stderr.index("[1/")
    run = Run(next(Path("runs").glob("*-bare-s0-*")))
    assert load(run).layers[0].feed_forward.block.module.last.any()
    assert "no curve" in command("plot", "activations", run.id, "-o", "curve.svg", check=2).stderr
    assert "custom feed-forward block" in command("analyze", "activity", run.id, check=2).stderr
    command("runs", "show", run.id)


@pytest.mark.slow
def test_what_cannot_work_is_said(block, tiny_recipe):
    file, key = tiny_recipe("gpt"), "model.activation"
    assert "nn.Module class" in refusal(load_recipe, file, [f"{key}.name=gelu", f"{key}.replaces_block=true"])
    assert "mixes tokens" in refusal(
        check_activations, load_recipe(file, [f"{key}={block('LooksBack').model_dump_json()}"])
    )
    assert "replaces_block=true" in refusal(load_recipe, file, [f"{key}.name={block('Usual').name}"])
    assert "your own block" in refusal(model_type, gpt_section(activation=block("Usual")))
    assert (
        "no formula"
        in command("activations", "show", block("Usual").name, "--set", "replaces_block=true", check=2).stderr
    )
    assert "speed" not in command("activations", "check", block("Usual").name, "--set", "replaces_block=true").stdout
    sharded = load_recipe(file, [f"{key}={block('Bare').model_dump_json()}", "hardware.strategy=fsdp"])
    assert "the scalar gain" in refusal(check_activations, sharded)


@pytest.mark.slow
def test_a_new_block_stands_against_the_old_one_of_the_same_name(tiny_recipe, write, monkeypatch):
    monkeypatch.setattr("actbench.study.launchers.open_launcher", lambda name, runs, folder, options: Here(runs))
    write(CODE, "old.py"), write(CODE, "copy.py"), write(CODE.replace("F.gelu", "F.relu"), "new.py")
    words = ["--against", "old.py:Usual", "--block", "--recipe", tiny_recipe("gpt", budget={"steps": 2}), "--json"]
    assert "same code as the baseline" in command("try", "copy.py:Usual", *words, check=2).stderr
    done = command("try", "new.py:Usual", *words)
    report = json.loads(done.stdout)
    old, new = report["results"]
    page = Path(report["report"]).read_text(encoding="utf-8")
    assert f"{old['activation']} is old.py:Usual" in page and f"{new['activation']} is new.py:" in page
    assert (old["verdict"], new["pairs"], len(new["worth"]["shorter_runs"])) == ("baseline", 6, 6)
    assert "F.relu" in next(Path("runs", new["runs"][0]).glob("activation-*.py")).read_text()
    tables = json.loads(Path(report["report"]).with_name("tables.json").read_text())
    assert tables["baseline"] == old["activation"] and report["finished"] == 18


@pytest.mark.slow
def test_a_module_with_two_matrices_trains_only_once_it_says_whether_it_is_a_block(block, tiny_recipe):
    recipe, key = tiny_recipe("gpt", budget={"steps": 2}), "model.activation"
    name = f"{key}.name={block('Bare').name}"
    assert "replaces_block=false" in refusal(train, recipe, name)
    inside, whole = (train(recipe, name, f"{key}.replaces_block={answer}") for answer in ("false", "true"))
    assert inside.status == whole.status == "finished"
    assert inside.info["model"]["parameters"] > whole.info["model"]["parameters"]
