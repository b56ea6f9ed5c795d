"""Pretrained checkpoints come in and runs go out with the same logits as in `transformers`."""

from __future__ import annotations

import json
import resource
from pathlib import Path
from typing import Any

import pytest
import torch
import transformers
from checkpoints import LENGTH, PIECES, WORDS, causal, distilbert, reference, save, save_roberta, take
from model_sections import act, bert_section, gpt_section

import actbench
from actbench.config import load_recipe
from actbench.errors import BadInput
from actbench.store import Run
from actbench.training.export_model import export_model, model_type
from actbench.training.plan import plan
from actbench.training.pretrain import pretrain

CLOSE = {"rtol": 1e-5, "atol": 1e-5}
MINE = """
import torch

def bent(x):
    return x.float().relu() + torch.linspace(0, 1, x.shape[-1], device=x.device) * x.sin()

def clamped(gate, up):
    return gate.sigmoid() * (up.clamp(-7, 7) + 1)

class Shuffled(torch.nn.Module):
    def __init__(self, width):
        super().__init__()
        self.register_buffer("order", torch.randperm(width))

    def forward(self, x):
        return x * x[..., self.order].sigmoid()

def branching(x):
    return x.relu() if x.isfinite().all() else x

def masking(x):
    with torch.no_grad():
        mask = x > 0
    return mask * x
"""


def exported(run: Run, folder: Path) -> Any:
    """The model as anybody loads it, from what the folder holds."""
    facts = export_model(run, folder)
    auto = getattr(transformers, facts["class"])
    return auto.from_pretrained(folder, trust_remote_code=facts["trust_remote_code"]).eval()


@torch.no_grad()
@pytest.mark.parametrize("kind", ["gpt2", "llama", "arcee", "bert", "distilbert"])
def test_a_checkpoint_comes_in_and_goes_out_with_the_same_logits(tmp_path: Path, kind: str) -> None:
    if kind.endswith("bert"):
        original = distilbert() if kind == "distilbert" else reference()
        source, vocabulary = save(original, tmp_path / "model"), len(WORDS)
    else:
        original = causal(kind)
        source, vocabulary = save_roberta(original, tmp_path / "model"), len(PIECES)
    run = take(source)
    ids = torch.randint(5, vocabulary, (2, LENGTH), generator=torch.Generator().manual_seed(1))
    output = original(ids)
    expected = output.prediction_logits if kind == "bert" else output.logits
    model, tokenizer = actbench.load(run.folder)
    torch.testing.assert_close(model(ids), expected, **CLOSE)
    copy = exported(run, tmp_path / "copy")
    torch.testing.assert_close(copy(ids).logits, expected, **CLOSE)
    loaded = transformers.AutoTokenizer.from_pretrained(tmp_path / "copy")
    assert loaded("the house")["input_ids"] == tokenizer("the house")["input_ids"]


@pytest.fixture(scope="module")
def sources(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    folder = tmp_path_factory.mktemp("checkpoints")
    decoders = {kind: save_roberta(causal(kind), folder / kind / "model") for kind in ("gpt2", "llama")}
    return {"bert": save(reference(), folder / "bert" / "model"), **decoders}


@pytest.mark.parametrize(
    ("kind", "activation"),
    [
        ("bert", "{name: raf, sharing: channel}"),
        ("gpt2", "{name: poly_norm}"),
        ("gpt2", "{name: FILE:bent}"),
        ("gpt2", "{name: FILE:Shuffled}"),
        ("gpt2", "{name: FILE:masking}"),
        ("llama", "{name: FILE:clamped}"),
        ("llama", "{name: glu, inner: raf}"),
    ],
)
def test_an_activation_that_transformers_lacks_goes_along(
    sources: dict[str, Path], tmp_path: Path, kind: str, activation: str
) -> None:
    """The folder works without actbench, and its coefficients can be trained on."""
    file = tmp_path / "mine.py"
    file.write_text(MINE)
    run = take(sources[kind], f"model.activation={activation.replace('FILE', str(file))}")
    model, _ = actbench.load(run.folder)
    ids = torch.randint(5, len(WORDS), (2, 9), generator=torch.Generator().manual_seed(1))
    copy = exported(run, tmp_path / "copy")
    torch.testing.assert_close(copy(ids).logits, model(ids), **CLOSE)
    assert "actbench" not in (tmp_path / "copy" / "modeling_actbench.py").read_text().replace("Actbench", "")
    learned = [name for name, _ in copy.named_parameters() if ".act" in name or "_act_fn" in name]
    assert bool(learned) == ("FILE" not in activation)
    if kind == "gpt2":  # on another device than the one that it was exported on
        assert copy.to("meta").transformer.h[0].mlp(torch.ones(2, copy.config.n_embd, device="meta")).is_meta


def test_an_activation_that_is_no_graph_is_refused(sources: dict[str, Path], tmp_path: Path) -> None:
    (tmp_path / "mine.py").write_text(MINE)
    run = take(sources["gpt2"], f"model.activation.name={tmp_path}/mine.py:branching")
    with pytest.raises(BadInput, match=r"cannot be exported: .*\.py:\d+"):
        export_model(run, tmp_path / "copy")
    assert "branching" in actbench.runs(folder=run.folder.parent)["activation"].tolist()


@pytest.mark.parametrize(("positions", "becomes"), [("learned", "BertForMaskedLM"), ("rotary", "RoFormerForMaskedLM")])
def test_a_trained_deepnet_needs_no_code(tiny_recipe: Any, tmp_path: Path, positions: str, becomes: str) -> None:
    sections = {"norm_placement": "deepnet", "activation": {"name": "gelu"}, "positions": positions}
    recipe = load_recipe(tiny_recipe("bert", model=sections, budget={"steps": 3}))
    run = pretrain(plan(recipe, tmp_path / "runs", print), resume=False, say=print)
    model, tokenizer = actbench.load(run.folder)
    ids = tokenizer("The old house", return_tensors="pt")["input_ids"]
    copy = exported(run, tmp_path / "copy")
    assert type(copy).__name__ == becomes
    with torch.no_grad():
        torch.testing.assert_close(copy(ids).logits, model(ids), **CLOSE)


def test_what_transformers_has_no_model_for_is_refused_by_key() -> None:
    for section, expected in (
        (bert_section(norm_placement="pre"), "model.norm_placement: transformers has no such model with pre"),
        (gpt_section(qk_norm=True), "model.qk_norm: "),
        (gpt_section(layout="gpt2", activation=act("swiglu")), "with a gated activation"),
        (
            gpt_section(activation=act("swiglu"), activation_overrides=[{"layers": 0, "name": "relu"}]),
            "different blocks",
        ),
    ):
        with pytest.raises(BadInput, match=expected):
            model_type(section)


def test_a_run_is_exported_and_continues_a_text_by_command(actbench: Any, decoder: Run, tmp_path: Path) -> None:
    folder = tmp_path / "exported"
    actbench("runs", "export", decoder.folder, "--to-hf", folder, check=0)
    assert {path.stat().st_mode & 0o444 for path in folder.iterdir()} == {0o444}, "anybody may read it"
    card = (folder / "README.md").read_text()
    assert decoder.id in card and f"validation_loss: {decoder.summary['validation_loss']}" in card
    assert "exists already" in actbench("runs", "export", decoder.folder, "--to-hf", folder, check=2).stderr
    continued = actbench("generate", decoder.folder, "The old house", "--max-tokens", 8, check=0).stdout.strip()
    pipeline = transformers.pipeline("text-generation", str(folder))
    (expected,) = pipeline("The old house", max_new_tokens=8, do_sample=False)
    assert continued == expected["generated_text"].strip() != "The old house"
    sample = ("generate", decoder.folder, "The old house", "--temperature", 2, "--json", "--seed")
    texts = [json.loads(actbench(*sample, seed, check=0).stdout)["text"] for seed in (0, 0, 1)]
    assert texts[0] == texts[1] != texts[2]


def test_tables_for_notebooks(decoder: Run) -> None:
    folder = decoder.folder.parent
    table = actbench.runs("activation=gelu", folder)
    assert table["run"].tolist() == [decoder.id] and actbench.runs("activation=raf", folder).empty
    metrics = actbench.Run(decoder.id, folder).metrics()
    assert metrics[metrics["kind"] == "validation"]["loss"].iloc[-1] == decoder.summary["validation_loss"]
    assert actbench.activations.create("raf")(torch.zeros(2)).shape == (2,)


@pytest.mark.parametrize("size", [3_000, 50_000], ids=["tokenizer", "weights"])
def test_a_full_disk_names_the_folder_and_leaves_nothing(decoder: Run, tmp_path: Path, size: int) -> None:
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, limits[1]))
    try:
        with pytest.raises(OSError, match="File too large") as caught:
            export_model(decoder, tmp_path / "model")
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert caught.value.filename == str(tmp_path / "model") and not list(tmp_path.iterdir())
