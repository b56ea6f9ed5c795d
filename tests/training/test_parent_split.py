"""Further training never validates on text that the run to start from was trained on."""

import json
import shutil

import numpy as np
import pytest

from actbench.data.corpus.split import split_hash
from actbench.data.tokens.packing import pack_texts
from actbench.evaluation.training_data import tokens_of
from actbench.training.plan import plan
from actbench.training.pretrain import pretrain
from actbench.training.warm_start import warm_start_recipe
from support.faults import refusal
from support.pretraining import train
from support.tiny import prose


@pytest.fixture
def further(tiny_recipe, tmp_path):
    """Plans to train a run further, with a recipe that has these sections."""

    def planned(parent, **sections):
        return plan(warm_start_recipe(tiny_recipe("gpt", **sections), [], parent), tmp_path / "runs")

    return planned


@pytest.mark.parametrize("fraction", [0.05, 0.3])
def test_a_child_on_the_same_corpus_has_its_parents_split(further, decoder, fraction):
    child = further(decoder, validation={"fraction": fraction})
    assert child.recipe.validation.fraction == 0.1 and child.tokens.hash == decoder.info["data"]["hash"]


def test_it_has_that_split_under_max_tokens_too(further, tiny_recipe, write):
    corpus = {"files": [str(write(prose(0, 20_000), "book.txt"))], "max_tokens": 8000}
    parent = train(tiny_recipe("gpt", corpus=corpus), "budget.steps=1")
    assert np.array_equal(further(parent, corpus=corpus).tokens.validation, tokens_of(parent).validation)


def test_a_parent_that_was_trained_on_its_held_out_text_passes_on_no_split(further, tiny_recipe, write, monkeypatch):
    corpus = {"files": [str(write(3 * prose(0, 3000), "thrice.txt"))]}
    with monkeypatch.context() as unchecked:
        unchecked.setattr("actbench.data.tokens.packing.decontaminated", lambda parts: None)
        unchecked.setattr("actbench.data.tokens.packing.CACHE_FORMAT", 7)
        parent = train(tiny_recipe("gpt", corpus=corpus), "budget.steps=1")
    assert "was trained on" in refusal(lambda: further(parent, corpus=corpus))


def test_a_child_on_other_text_keeps_its_own_fraction(further, decoder, write):
    corpus = {"files": [str(write(prose(0, 3000), "other.txt"))]}
    assert further(decoder, corpus=corpus, validation={"fraction": 0.3}).recipe.validation.fraction == 0.3


def test_the_parents_training_text_is_refused_for_validation_in_any_form(further, decoder, corpus_file, write):
    texts = [json.loads(line)["text"] for line in corpus_file.read_text().splitlines()]
    joined = {"files": [str(write("\n\n".join(texts), "joined.txt"))]}
    assert f"corpus: {decoder.id} was trained on" in refusal(lambda: further(decoder, corpus=joined))
    other = {"files": [str(write(prose(0, 3000), "other.txt"))]}
    sets = {"sets": {"old": joined["files"]}}
    assert "validation.sets.old: " in refusal(lambda: further(decoder, corpus=other, validation=sets))


@pytest.mark.parametrize("is_mixture", [False, True])
def test_a_few_of_the_parents_documents_are_left_out_of_the_validation_data(
    tiny_recipe, decoder, corpus_file, write, tmp_path, is_mixture
):
    texts = [json.loads(line)["text"] for line in corpus_file.read_text().splitlines()]
    seen, new = [text for text in texts if split_hash(text) >= 0.1][:3], [prose(seed, 60) for seed in range(1, 9)]
    files = [str(write(prose(0, 3000), "train.txt")), str(write(json.dumps([*new, *seen]), "valid.json"))]
    corpus = {"source": "files", "files": files}
    if is_mixture:
        other = {"source": "files", "files": [str(write(prose(9, 3000), "other.txt"))]}
        corpus = {"source": "mixture", "parts": [corpus | {"weight": 1}, other | {"weight": 1}]}

    def planned(parent):
        overrides = [f"corpus={json.dumps(corpus)}", "budget.steps=1"]
        return plan(warm_start_recipe(tiny_recipe("gpt"), overrides, parent), tmp_path / "runs")

    child = pretrain(planned(decoder), resume=False)
    data = tokens_of(child)
    validation = np.asarray(data.validation[data.spans("validation")[0]])
    assert np.array_equal(validation, pack_texts(data.tokenizer_file, new))
    assert child.info["data"]["copies"]["documents"] == 3
    assert planned(child).tokens.hash == data.hash == child.info["data"]["hash"]


def test_a_grandparent_counts_too(further, decoder, corpus_file, write):
    other = {"files": [str(write(prose(0, 3000), "other.txt"))]}
    child = pretrain(further(decoder, corpus=other, budget={"steps": 1}), resume=False)
    assert further(child, validation={"fraction": 0.3}).tokens.hash == decoder.info["data"]["hash"]


def test_a_shared_file_is_refused_if_the_parents_corpus_is_gone(further, tiny_recipe, write, monkeypatch, tmp_path):
    monkeypatch.setenv("ACTBENCH_CACHE", str(tmp_path / "cache"))
    first, second = (write(prose(seed, 3000), f"{seed}.txt") for seed in (0, 1))
    parent = train(tiny_recipe("gpt", corpus={"files": [str(first), str(second)]}), "budget.steps=1")
    shutil.rmtree(tmp_path / "cache")
    second.unlink()
    assert "its own corpus is needed" in refusal(lambda: further(parent, corpus={"files": [str(first)]}))


def test_new_files_need_a_named_validation_file_if_the_parents_corpus_is_gone(
    further, tiny_recipe, write, monkeypatch, tmp_path
):
    monkeypatch.setenv("ACTBENCH_CACHE", str(tmp_path / "cache"))
    original = write(prose(0, 3000), "original.txt")
    parent = train(tiny_recipe("gpt", corpus={"files": [str(original)]}), "budget.steps=1")
    shutil.rmtree(tmp_path / "cache")
    original.unlink()
    extended = str(write(prose(0, 3000) + prose(1, 300), "train.txt"))
    assert "cannot be checked" in refusal(lambda: further(parent, corpus={"files": [extended]}))
    unseen = str(write(prose(2, 1000), "valid.txt"))
    assert further(parent, corpus={"files": [extended, unseen]}).tokens.facts["splits"]["validation"]["documents"] == 1
