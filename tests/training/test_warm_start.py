"""Pre-training continues from a finished run or a pretrained checkpoint, with its weights, sizes and tokenizer."""

import json
import re
import shutil

import pytest
import torch

from actbench.analysis.two_runs import side_by_side
from actbench.evaluation.load import load
from actbench.messages import sent_to
from actbench.nn.build import build
from actbench.store import Run
from actbench.training.hf.export_model import export_model
from actbench.training.plan import plan
from actbench.training.pretrain import pretrain
from actbench.training.warm_start import load_initial_weights, warm_start_recipe
from support.checkpoints import LENGTH, RAF, imported, reference, save
from support.commands import command
from support.faults import refusal
from support.pretraining import train


@pytest.fixture(scope="module")
def parent(tmp_path_factory):
    return imported(save(reference(), tmp_path_factory.mktemp("hub") / "Tiny-BERT"))


def initial_weights(recipe, parent):
    model = build(recipe.model, parent.info["data"]["vocabulary_size"], recipe.context_length, recipe.seed)
    load_initial_weights(model, recipe)
    return model.state_dict()


def test_training_begins_with_the_parents_weights_and_a_raf_near_its_gelu(parent, tiny_recipe):
    messages, expected = [], load(parent).state_dict()
    with sent_to(messages.append):
        recipe = warm_start_recipe(tiny_recipe(model={"n_layers": 3}), [RAF], parent)
    weights = initial_weights(recipe, parent)
    assert all(torch.equal(weights[name], tensor) for name, tensor in expected.items())
    assert "n_layers 2, not 3" in messages[0] and recipe.model.activation.options["range"] == [-8.0, 8.0]
    assert recipe.identity()["start"] == {"weights": parent.manifest["files"]["model.safetensors"]}


@pytest.mark.parametrize("written", ["activation: relu", "activation: {name: relu}", "dropout: 0.25"])
def test_the_parents_model_does_not_overrule_the_users_file(encoder, tiny_recipe, tmp_path, written):
    (path := tmp_path / "mine.yaml").write_text(f"extends: {tiny_recipe()}\nmodel:\n  {written}\n")
    change = re.search("--set '(.*)'", refusal(warm_start_recipe, path, [], encoder))[1]
    model = warm_start_recipe(path, [change], encoder).model
    assert (model.activation.name, model.dropout) == (("raf", 0.25) if "dropout" in written else ("relu", 0.1))
    other_options = tiny_recipe(model={"activation": {"name": "raf", "sharing": "channel"}})
    assert "model.activation: differs" in refusal(warm_start_recipe, other_options, [], encoder)
    assert warm_start_recipe(tiny_recipe(model={"activation": "RAF"}), [], encoder).model.activation.name == "raf"


def test_a_berts_matrices_keep_their_size_whatever_coefficients_the_new_activation_has(encoder, tiny_recipe):
    recipe = warm_start_recipe(tiny_recipe(), ["model.activation={name: raf, sharing: channel}"], encoder)
    name = "layers.0.feed_forward.up.weight"
    assert torch.equal(initial_weights(recipe, encoder)[name], load(encoder).state_dict()[name])


@pytest.mark.slow
def test_an_activation_that_stays_keeps_what_it_has_learned(tiny_recipe, tmp_path):
    (tmp_path / "mine.py").write_text("import torch\nmine = torch.nn.PReLU()")
    overrides = [{"layers": 0, "name": "raf"}, {"layers": 1, "name": f"{tmp_path}/mine.py:mine"}]
    path = tiny_recipe("gpt", model={"activation_overrides": overrides}, budget={"steps": 3})
    run = train(path)
    for change in ("model.dropout=0.2", f"model.activation_overrides={overrides}"):
        weights = initial_weights(warm_start_recipe(path, [change], run), run)
        torch.testing.assert_close(weights, load(run).state_dict())


@pytest.mark.slow
def test_runs_that_continue_one_parent_with_different_activations_are_a_pair(decoder, tiny_recipe, tmp_path):
    path = tiny_recipe("gpt", budget={"steps": 1})
    recipes = (warm_start_recipe(path, changes, decoder) for changes in ([], ["model.activation.name=relu"]))
    runs = [pretrain(plan(recipe, tmp_path / "runs"), resume=False) for recipe in recipes]
    assert side_by_side(*runs)["pair"]


def test_a_further_trained_run_is_archived_with_its_parent_and_measured_without_it(decoder, tiny_recipe, tmp_path):
    runs = shutil.copytree(decoder.folder, tmp_path / "runs" / decoder.id).parent
    recipe = warm_start_recipe(tiny_recipe("gpt", budget={"steps": 1}), [], Run(runs / decoder.id))
    run = pretrain(plan(recipe, runs), resume=False)
    done = command("runs", "export", run.folder, "--with-parents", "-o", tmp_path / "both.tar", "--json")
    assert set(json.loads(done.stdout)["runs"]) == {run.id, decoder.id}
    shutil.rmtree(runs / decoder.id)
    command("eval", "perplexity", run.folder, "--runs", runs)


def test_what_contradicts_the_parent_and_a_damaged_tokenizer_are_refused(parent, tiny_recipe, tmp_path):
    for change, expected in {
        "model.d_ff=96": "not 96",
        "model=gpt2": "model: cannot be changed",
        "tokenizer.kind=byte_bpe": "tokenizer: cannot be changed",
        "batch.length=96": f"has positions for {LENGTH} tokens",
    }.items():
        assert expected in refusal(warm_start_recipe, tiny_recipe(), [change], parent)
    copy = Run(shutil.copytree(parent.folder, tmp_path / parent.id))
    (copy.folder / "tokenizer.json").write_text("{}")
    assert "tokenizer.json: damaged" in refusal(warm_start_recipe, tiny_recipe(), [], copy)


@pytest.mark.slow
def test_a_further_trained_checkpoint_keeps_its_licence(parent, tiny_recipe, tmp_path):
    words = ["pretrain", "-r", tiny_recipe(budget={"steps": 2}), "--runs", tmp_path / "runs", "--json"]
    source = parent.info["origin"]["from"]
    for _ in range(2):
        source = json.loads(command(*words, "--from", source).stdout)["run"]
    export_model(Run((tmp_path / "runs").rename(tmp_path / "moved") / source), tmp_path / "copy")
    assert "\nlicense: apache-2.0\n" in (tmp_path / "copy" / "README.md").read_text()
