"""Further training on short sequences keeps a model's positions, and perplexities are compared at one length."""

import json

import pytest
import torch
import transformers

import actbench
from actbench.analysis.two_runs import side_by_side
from actbench.config import FinetuneSettings
from actbench.data.tasks.base import Example
from actbench.evaluation.evaluate import evaluate
from actbench.evaluation.load import load
from actbench.evaluation.perplexity import plan_perplexities, plan_perplexity
from actbench.evaluation.predict import encode_examples
from actbench.evaluation.zero_shot.scoring import Scorer
from actbench.messages import sent_to
from actbench.training.hf.export_model import export_model
from actbench.training.plan import plan
from actbench.training.pretrain import pretrain
from actbench.training.warm_start import warm_start_recipe
from support.checkpoints import LENGTH, WORDS, imported, reference, save
from support.commands import command
from support.faults import refusal, silent
from support.tiny import write_recipe

SHORT = 16
UNCHANGED = {"batch": {"length": SHORT}, "budget": {"steps": 1}, "optimizer": {"lr": 1e-12}}
IDS = torch.randint(5, len(WORDS), (2, LENGTH), generator=torch.Generator().manual_seed(0))


def further_recipe(parent, corpus_file, *changes):
    path = write_recipe(parent.folder.parent, corpus_file, parent.recipe.model.family, **UNCHANGED)
    with sent_to(silent):
        return warm_start_recipe(path, changes, parent)


def trained(recipe, runs):
    return pretrain(plan(recipe, runs), resume=True)


@pytest.fixture(scope="module")
def family(tmp_path_factory, corpus_file):
    """A published GPT-2, and a run with the same weights that was trained further on short sequences."""
    parent = imported(save(reference("gpt2"), tmp_path_factory.mktemp("hub") / "model"))
    return parent, trained(further_recipe(parent, corpus_file), parent.folder.parent)


@pytest.fixture
def text(tmp_path):
    file = tmp_path / "text.txt"
    file.write_text("".join(f"The house number {n} stands in the wind. " for n in range(40)))
    return [str(file)]


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["gpt2", "llama", "bert"])
def test_the_model_and_its_export_still_read_the_whole_context(kind, tmp_path, corpus_file):
    original = reference(kind)
    parent = imported(save(original, tmp_path / "model"))
    run = trained(further_recipe(parent, corpus_file), tmp_path / "runs")
    model, tokenizer = actbench.load(run.folder)
    torch.testing.assert_close(model(IDS), original(IDS)[0], rtol=1e-5, atol=1e-5)
    assert run.info["model"]["parameters"] == parent.info["model"]["parameters"]
    assert run.info["model"]["flops_per_token"] < parent.info["model"]["flops_per_token"]
    export_model(run, tmp_path / "copy")
    config = transformers.AutoConfig.from_pretrained(tmp_path / "copy")
    assert config.max_position_embeddings == tokenizer.model_max_length == LENGTH
    if kind == "bert":
        assert encode_examples(run, FinetuneSettings(), [Example("the " * 99, None, 0)]).lengths == [LENGTH]
    else:
        assert Scorer(run, model, 1).length == LENGTH


def test_the_export_of_a_llama_has_the_context_that_its_import_shortened(tmp_path):
    run = imported(save(reference("llama", max_position_embeddings=4096), tmp_path / "model"))
    export_model(run, tmp_path / "copy")
    assert run.recipe.context_length == 2048
    assert json.loads((tmp_path / "copy" / "config.json").read_text())["max_position_embeddings"] == 4096


def test_the_next_training_may_use_the_kept_positions_but_not_set_them(family, corpus_file):
    _, child = family
    assert further_recipe(child, corpus_file, f"batch.length={LENGTH}").context_length == LENGTH
    assert "start: cannot be changed" in refusal(further_recipe, child, corpus_file, "start.positions=20")


def test_a_stored_run_with_cut_positions_keeps_its_name_opens_and_is_warned_of(family, corpus_file, tmp_path):
    parent, child = family
    recipe = further_recipe(parent, corpus_file)
    as_released = recipe.model_copy(update={"start": recipe.start.model_copy(update={"positions": None})})
    stored = trained(as_released, tmp_path)
    with sent_to((messages := []).append):
        planned = plan(recipe, tmp_path)
    assert planned.folder == stored.folder and stored.id == child.id
    assert planned.recipe.context_length == len(load(stored).positions.weight) == SHORT
    assert any(f"has only {SHORT} of its parent's {LENGTH} positions" in message for message in messages)


@pytest.mark.slow
def test_the_same_weights_have_the_same_perplexity_also_when_measured_apart(family, text, tmp_path):
    before, after = evaluate([plan_perplexity(run, text, tmp_path) for run in family])
    assert before.summary["length"] == after.summary["length"] == LENGTH
    assert after.summary["loss"] == pytest.approx(before.summary["loss"], abs=1e-6)


def test_runs_on_one_text_are_measured_at_the_shortest_length_or_a_given_one(family, decoder, text, tmp_path):
    parent, child = family
    results = list(evaluate(plan_perplexities([parent, decoder], text, tmp_path)))
    assert [result.summary["length"] for result in results] == [decoder.recipe.batch.length] * 2
    (short,) = evaluate(plan_perplexities([parent], text, tmp_path, length=SHORT))
    assert short.summary["scored_tokens"] % SHORT == 0 and short.summary["loss"] != results[0].summary["loss"]
    assert side_by_side(short, results[0])["why"] == "not a pair: they also differ in data"
    assert f"has positions for {LENGTH} tokens" in refusal(plan_perplexities, [parent], text, tmp_path, None, 99)

    held_out = evaluate(plan_perplexities([child, decoder], None, tmp_path))  # each has a text of its own
    assert [result.summary["length"] for result in held_out] == [SHORT, decoder.recipe.batch.length]


def test_the_command_states_the_one_length(family, decoder, text, tmp_path):
    words = ("eval", "perplexity", family[0].folder, decoder.folder, "--corpus", *text, "--runs", tmp_path)
    assert "length" in command(*words).stdout.splitlines()[0].split()
    for options, expected in (((), 32), (("--length", SHORT), SHORT)):
        results = json.loads(command(*words, *options, "--json").stdout)["results"]
        assert [result["length"] for result in results] == [expected] * 2
