"""A BERT that is made to compare two texts is exported with the same outputs, or is refused by the key's name."""

import re

import pytest
import torch
import transformers

from actbench.evaluation.load import load
from actbench.training.hf.export_model import export_model
from support.faults import refusal
from support.pretraining import train
from support.toy_finetuning import finetuned

IDS = torch.randint(5, 50, (2, 32), generator=torch.Generator().manual_seed(0))
SEGMENTS = (torch.arange(32) >= 20).long().expand(2, -1)


def test_matching_heads_and_an_echo_are_exported_with_the_same_logits(tiny_recipe, tmp_path):
    model = {"positions": "rotary", "attention_start": "local_and_matching", "pooling": "mean"}
    run = train(tiny_recipe(model=model, batch={"echo": 1.0}, budget={"steps": 3}))
    export_model(run, tmp_path / "copy")
    copy = transformers.AutoModelForMaskedLM.from_pretrained(tmp_path / "copy").eval()
    expected = load(run).eval().logits(IDS, SEGMENTS)
    torch.testing.assert_close(copy(IDS, token_type_ids=SEGMENTS).logits, expected, rtol=1e-4, atol=1e-5)


@pytest.mark.slow
@pytest.mark.parametrize("positions", ["learned", "rotary"])
def test_a_classifier_with_mean_pooling_is_refused_by_name(tiny_recipe, tmp_path, positions):
    parent = train(tiny_recipe(model={"positions": positions, "pooling": "mean"}, budget={"steps": 1}))
    classifier = finetuned(parent, tmp_path / "runs", keep_weights=True)
    assert "model.pooling: transformers has no classifier" in refusal(export_model, classifier, tmp_path / "copy")
    assert not (tmp_path / "copy").exists()


@pytest.mark.slow
def test_one_refusal_names_all_changes_that_an_export_needs(tiny_recipe, tmp_path):
    model = {"positions": "rotary", "attention_start": "local", "pooling": "mean", "norm_placement": "pre"}
    file = tiny_recipe(model=model, budget={"steps": 1}, finetuning={"length": 64})

    def export(*changes):
        export_model(finetuned(train(file, *changes), tmp_path / "runs", keep_weights=True), tmp_path / "copy")

    export(*re.findall(r"[\w.]+=\w+", refusal(export)))
