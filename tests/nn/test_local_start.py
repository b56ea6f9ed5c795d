"""`model.attention_start: local`: where heads look at first, what stays as it was, and what is refused."""

from pathlib import Path

import pytest
import torch

from actbench.config import load_recipe
from actbench.data.tasks.glue import TASKS
from actbench.evaluation.load import load, with_head
from actbench.nn.build import build
from actbench.training.warm_start import load_initial_weights, warm_start_recipe
from support.faults import refusal
from support.model_sections import LENGTH, VOCABULARY, bert_section
from support.pretraining import train

LOCAL = {"positions": "rotary", "attention_start": "local"}


@pytest.mark.parametrize(("d_head", "length"), [(8, 16), (16, 128), (64, 512)])
def test_each_head_of_each_layer_looks_most_at_its_neighbour(d_head, length):
    offsets = [-1, 1, -2, 2, -3]
    width, middle = len(offsets) * d_head, length // 2
    model = build(bert_section(d_model=width, n_heads=len(offsets), **LOCAL), VOCABULARY, length, seed=0)
    for layer in model.layers:
        qkv = layer.attention.qkv.bias.detach().repeat(1, length, 1)
        qkv[0, middle, 2 * width :] = 1.0  # the only value, so that an output is the probability of this token
        probabilities = layer.attention.attend(qkv)[0, :, ::d_head]  # (T, H)
        highest, query = probabilities.max(0)
        assert (middle - query).tolist() == offsets and highest.min() > 0.3


def test_only_the_biases_of_queries_and_keys_differ():
    local = build(bert_section(**LOCAL), VOCABULARY, LENGTH, seed=0).state_dict()
    usual = build(bert_section(positions="rotary"), VOCABULARY, LENGTH, seed=0).state_dict()
    changed = [name for name in local if not torch.equal(local[name], usual[name])]
    assert changed == [f"layers.{layer}.attention.qkv.bias" for layer in (0, 1)]
    assert not local[changed[0]].chunk(3)[2].any()


@pytest.mark.parametrize(
    ("recipe", "change", "need"),
    [
        ("nano/gpt", "seed=0", "a BERT"),
        ("nano/bert", "model.positions=learned", "positions: rotary"),
        ("nano/bert", "model.attention=based", "attention: softmax"),
        ("nano/bert", "model.n_heads=32", "heads of width 8"),
    ],
)
def test_where_it_cannot_apply_there_is_one_error(recipe, change, need):
    (message,) = refusal(load_recipe, Path(recipe), [change, "model.attention_start=local"]).splitlines()
    assert f"attention_start local needs {need}" in message


def test_the_biases_learn_and_neither_fine_tuning_nor_further_training_starts_them_again(tiny_recipe):
    file = tiny_recipe(model=LOCAL, budget={"steps": 2})
    run = train(file)
    learned = load(run).layers[0].attention.qkv.bias
    tuned = with_head(load(run), run.recipe, TASKS["sst2"], 0)
    assert torch.equal(tuned.encoder.layers[0].attention.qkv.bias, learned)

    further = warm_start_recipe(file, [], run)
    model = build(further.model, tuned.encoder.tokens.num_embeddings, further.batch.length, seed=0)
    queries = slice(further.model.d_model)
    assert not torch.equal(model.layers[0].attention.qkv.bias[queries], learned[queries])
    load_initial_weights(model, further)
    assert torch.equal(model.layers[0].attention.qkv.bias, learned)
    assert "has local, not random" in refusal(warm_start_recipe, file, ["model.attention_start=random"], run)
