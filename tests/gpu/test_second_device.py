"""Every kind of run works on a device that is not the CPU and has no float64, as Apple's GPU: see second_device.py."""

import json
import subprocess
import sys

import pytest

from actbench.activations import available
from support import request_files, squad_files
from support.paths import ROOT, TESTS
from support.pretraining import results, train
from support.tiny import write_recipe

SHORT = {"budget": {"steps": 2}, "logging": {"ranks": True}, "hardware": {"device": "cpu", "precision": "fp32"}}
EXPERTS = {"d_ff": None, "moe": {"experts": 4, "top_k": 2, "d_expert": 16}, "activation": {"name": "poly_norm"}}
PER_UNIT = {"d_ff": 256, "activation": {"name": "raf", "sharing": "channel"}}  # too many coefficients to log each
TUNING = "--from bert-raf-s0 --seeds 0 --set train_size=8 --set epochs=1 --set batch_size=4 --set precision=fp32"
RECALL = "--set budget.steps=1 --set batch.length=136 --set corpus.examples=64 --set validation.sequences=4"
BLOCK = """
import torch
from torch import nn

class Mlp(nn.Module):
    def __init__(self, d_model, d_ff, dropout=0.1):
        super().__init__()
        self.up, self.drop, self.down = nn.Linear(d_model, d_ff), nn.Dropout(dropout), nn.Linear(d_ff, d_model)
        self.slope = nn.Parameter(torch.ones(d_ff))
        self.register_buffer("shift", torch.linspace(-1, 1, d_ff))

    def forward(self, x):
        hidden = self.up(x)
        return self.down(self.drop(hidden * torch.sigmoid(self.slope * hidden + self.shift)))
"""
COMMANDS = {
    "pre-training a BERT": "pretrain -r bert/bert.yaml",
    "pre-training a mixture of experts": "pretrain -r experts/gpt.yaml",
    "pre-training with every activation": "pretrain -r all/gpt.yaml",
    "pre-training on recall, in two chunks": f"pretrain -r rebased/recall-nano {RECALL}",
    "pre-training with a user's block": "pretrain -r block/gpt.yaml",
    "pre-training with Muon": "pretrain -r muon/gpt.yaml",
    "pre-training the decoder of try": "pretrain -r quiet.yaml",
    "fine-tuning": f"finetune glue --tasks sst2 --data glue {TUNING} --set accumulate=2 --keep-weights",
    "fine-tuning for questions": f"finetune squad --data squad {TUNING}",
    "perplexity": "eval perplexity bert-raf-s0 experts-poly_norm-s0",
    "zero-shot": "eval zero-shot experts-poly_norm-s0 --tasks lambada,blimp --data requests",
    "generation": "generate experts-poly_norm-s0 river --temperature 1 --max-tokens 2",
    "rank": "analyze rank bert-raf-s0 experts-poly_norm-s0",
    "similarity": "analyze similarity bert-raf-s0 experts-poly_norm-s0 --sequences 4",
    "activity": "analyze activity bert-raf-s0 experts-poly_norm-s0 --sequences 4",
    "swap": "swapping_on_device.py",
}


@pytest.fixture(scope="module")
def folder(tmp_path_factory, corpus_file):
    """The recipes and data of the commands."""
    folder = tmp_path_factory.mktemp("second-device")
    layers = [{"layers": number, "name": name} for number, name in enumerate(available())]
    (folder / "mlp.py").write_text(BLOCK)
    recipes = {
        "block": ("gpt", {"model": {"activation": {"name": f"{folder}/mlp.py:Mlp", "replaces_block": True}}}),
        "muon": ("gpt", {"model": EXPERTS, "optimizer": {"kind": "muon"}}),
        "bert": ("bert", {"model": PER_UNIT}),
        "experts": ("gpt", {"model": EXPERTS, "batch": {"accumulate": 2, "separate_documents": True}}),
        "all": ("gpt", {"model": {"n_layers": len(layers), "activation_overrides": layers}, "budget": {"steps": 1}}),
    }
    for name, (family, sections) in recipes.items():
        (folder / name).mkdir()
        write_recipe(folder / name, corpus_file, family, name=name, **(SHORT | sections))
    quiet = {
        "extends": str(ROOT / "recipes" / "femto" / "gpt-quiet.yaml"),
        "corpus": {"source": "files", "files": [str(corpus_file)]},
        "validation": {"fraction": 0.1, "sequences": 8},
    }
    (folder / "quiet.yaml").write_text(json.dumps(SHORT | quiet))
    request_files.last_words(request_files.pairs(folder / "requests"))
    (folder / "glue" / "SST-2").mkdir(parents=True)
    rows = [f"the {word} river\t{number % 2}\n" for number, word in enumerate(request_files.WORDS)]
    for split in ("train", "dev"):
        (folder / "glue" / "SST-2" / f"{split}.tsv").write_text("sentence\tlabel\n" + "".join(rows))
    squad_files.made_up(folder / "squad", train=12, dev=4)
    return folder


@pytest.fixture(scope="module")
def outcomes(folder):
    (folder / "commands.json").write_text(json.dumps({name: words.split() for name, words in COMMANDS.items()}))
    script = [sys.executable, TESTS / "support" / "second_device.py", "commands.json"]
    done = subprocess.run(script, cwd=folder, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


@pytest.mark.slow
@pytest.mark.parametrize("name", COMMANDS)
def test_a_command_runs_on_the_device_within_its_limits(outcomes, name):
    assert not outcomes[name]["faults"], "\n".join(outcomes[name]["faults"])
    assert outcomes[name]["operations"] > 10, "it ran on the CPU"


@pytest.mark.slow
@pytest.mark.usefixtures("outcomes")
def test_the_device_learns_what_the_cpu_learns(folder):
    on_cpu = train(folder / "bert" / "bert.yaml")
    rows, _, _ = results(folder / "runs" / on_cpu.id)
    for row, expected in zip(rows, on_cpu.metrics(), strict=True):
        assert row.get("loss", 0) == pytest.approx(expected.get("loss", 0), rel=1e-5)
