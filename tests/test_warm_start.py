"""A training goes on from a finished run or a published BERT: with its weights, sizes and tokenizer."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Any

import pytest
import torch
from checkpoints import LENGTH, WORDS, model_of, reference, save, take

from actbench.config import Recipe, load_recipe
from actbench.errors import BadInput
from actbench.evaluation.load import load
from actbench.nn.build import build
from actbench.store import Run
from actbench.training.plan import plan
from actbench.training.pretrain import pretrain
from actbench.training.warm_start import load_initial_weights, warm_start_recipe

RAF = "model.activation.name=raf"


@pytest.fixture(scope="module")
def parent(tmp_path_factory: pytest.TempPathFactory) -> Run:
    return take(save(reference(), tmp_path_factory.mktemp("hub") / "Tiny-BERT"))


def begun(recipe: Recipe, vocab_size: int = len(WORDS)) -> dict[str, torch.Tensor]:
    model = build(recipe.model, vocab_size, recipe.batch.length, recipe.seed)
    load_initial_weights(model, recipe)
    return model.state_dict()


def test_a_training_begins_with_the_weights_it_goes_on_from(parent: Run, tiny_recipe: Any) -> None:
    """But for positions that its sequences do not reach, and the coefficients of an activation put in."""
    path, said = tiny_recipe("bert", model={"n_layers": 3}, batch={"length": 32}), list[str]()
    plain, swapped = (warm_start_recipe(path, changes, parent, said.append) for changes in ([], [RAF]))
    expected = model_of(parent).state_dict()
    expected["positions.weight"] = expected["positions.weight"][:32]
    for recipe in (plain, swapped):
        found = begun(recipe)
        assert all(torch.equal(found[name], tensor) for name, tensor in expected.items())
    assert "n_layers 2, not 3" in said[0] and f"using the model of {parent.id}" in said[0]
    assert plain.identity()["start"] == {"weights": parent.manifest and parent.manifest["files"]["model.safetensors"]}
    assert swapped.model.activation.options["range"] == [-8.0, 8.0], "it starts near the GELU whose place it takes"
    assert plain.corpus.source != "checkpoint" and plain.budget.steps


def test_what_would_ruin_a_published_model_is_warned_of(parent: Run, tiny_recipe: Any) -> None:
    def warnings(*changes: str) -> str:
        said = list[str]()
        warm_start_recipe(tiny_recipe("bert", batch={"length": 32}), changes, parent, said.append)
        return "".join(line for line in said if line.startswith("warning"))

    assert "--set optimizer.lr=5e-5" in warnings("optimizer.lr=2e-3")
    assert "--set optimizer.activation.lr=1e-6" in warnings("optimizer.lr=5e-5", RAF)
    assert "layers 0-1" in warnings("optimizer.lr=5e-5", "model.activation.name=tanh")
    assert warnings("optimizer.lr=5e-5") == warnings("optimizer.lr=5e-5", "optimizer.activation.lr=1e-6", RAF) == ""


def test_an_activation_that_stays_keeps_what_it_has_learned(tiny_recipe: Any, tmp_path: Path) -> None:
    (tmp_path / "mine.py").write_text("import torch\nmine = torch.nn.PReLU()")
    overrides = [{"layers": 0, "name": "raf"}, {"layers": 1, "name": f"{tmp_path}/mine.py:mine"}]
    model = {"n_layers": 2, "activation": {"name": "gelu"}, "activation_overrides": overrides}
    path = tiny_recipe("gpt", model=model, budget={"steps": 3})
    run = pretrain(plan(load_recipe(path), tmp_path / "runs", print), resume=False, say=print)
    for change in ("model.dropout=0.2", f"model.activation_overrides={overrides}"):
        recipe = warm_start_recipe(path, [change], run, print)
        torch.testing.assert_close(begun(recipe, run.info["data"]["vocabulary_size"]), load(run).state_dict())


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ("model.d_model=64", "has 32, not 64"),
        ("model.d_ff=96", "d_ff: .* not 96"),
        ("model=gpt2", "model"),
        ("tokenizer.kind=byte_bpe", "cannot be changed: it comes from"),
        (f"batch.length={2 * LENGTH}", f"has positions for {LENGTH} tokens, not {2 * LENGTH}"),
    ],
)
def test_what_contradicts_the_model_is_refused(parent: Run, tiny_recipe: Any, change: str, expected: str) -> None:
    with pytest.raises(BadInput, match=expected):
        warm_start_recipe(tiny_recipe("bert"), [change], parent, print)


def test_a_published_model_is_named_by_its_prefix(actbench: Any, parent: Run, tiny_recipe: Any, tmp_path: Path) -> None:
    recipe = tiny_recipe("bert", batch={"length": 32}, budget={"steps": 3})
    source = parent.folder.parent.parent / "Tiny-BERT"
    actbench("pretrain", "-r", recipe, "--from", f"hf:{source}", check=0)
    runs = [Run(path) for path in (tmp_path / "runs").iterdir()]
    (run,) = (run for run in runs if run.info["recipe"].get("start"))
    assert run.summary["steps"] == 3
    done = actbench("pretrain", "-r", recipe, "--from", "bert-base-uncased", check=2)
    assert "a pretrained checkpoint is hf:bert-base-uncased" in done.stderr


def test_a_changed_tokenizer_is_not_trained_with(parent: Run, tiny_recipe: Any, tmp_path: Path) -> None:
    copy = Run(shutil.copytree(parent.folder, tmp_path / parent.id))
    file = copy.folder / "tokenizer.json"
    file.write_text(file.read_text().replace('"the"', '"thd"'))
    with pytest.raises(BadInput, match=r"tokenizer\.json: damaged"):
        warm_start_recipe(tiny_recipe("bert"), [], copy, print)
