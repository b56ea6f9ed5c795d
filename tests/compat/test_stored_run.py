"""A run that the first release stored still opens. stored/ has its recipe, its text, and what release 0.1.0 wrote."""

import json
import shutil
from pathlib import Path

import pytest

from support.commands import command

NAME = "stored-raf-s0-f0eea34c"
LOSS = 2.968396  # what that release's `eval perplexity` gave


@pytest.fixture(autouse=True)
def in_a_copy(tmp_path, monkeypatch):
    shutil.copytree(Path(__file__).with_name("stored"), tmp_path, dirs_exist_ok=True)
    monkeypatch.chdir(tmp_path)


def test_it_is_listed_and_whole():
    assert NAME in command("runs", "list", "--json").stdout
    command("runs", "show", NAME, "--verify")


def test_its_recipe_finds_it_and_trains_nothing():
    manifest = Path("runs", NAME, "manifest.json").read_bytes()
    command("pretrain", "--recipe", "recipe.yaml", "--resume")
    assert [folder.name for folder in Path("runs").glob("stored-*")] == [NAME]
    assert Path("runs", NAME, "manifest.json").read_bytes() == manifest


def test_its_weights_give_the_loss_that_they_gave_then(monkeypatch):
    monkeypatch.setattr("actbench.evaluation.perplexity._remainder", lambda _: ())  # that release dropped it
    (result,) = json.loads(command("eval", "perplexity", NAME, "--json").stdout)["results"]
    assert result["loss"] == pytest.approx(LOSS, abs=1e-4)


def test_its_learned_function_is_drawn():
    command("plot", "activations", NAME, "-o", "learned.svg")
    assert "before training" in Path("learned.svg").read_text(encoding="utf-8")
