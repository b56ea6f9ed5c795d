"""Attention that prefers recent tokens, and output matrices that start at zero."""

import math
from pathlib import Path

import pytest
import torch

from actbench.config import load_recipe
from actbench.nn.build import build
from support.faults import refusal
from support.pretraining import plan_run

TOKENS = torch.randint(300, (2, 12), generator=torch.Generator().manual_seed(0))


def decoder(*changes):
    recipe = load_recipe(Path("femto/gpt"), ["model.n_heads=4", "model.recency_bias=true", *changes])
    return build(recipe.model, 300, 16, seed=0)


@pytest.mark.parametrize("is_fused", [False, True])
def test_each_head_forgets_half_as_fast_as_the_one_before(monkeypatch, is_fused):
    monkeypatch.setattr("actbench.nn.attention.FUSED_FROM_INFERENCE", 1)
    queries_and_keys = torch.zeros(1, 3, 128)
    values = torch.eye(3, 16).repeat(1, 4)[None]  # so a head's output is its attention probabilities
    with torch.set_grad_enabled(not is_fused):
        output = decoder().layers[0].attention.attend(torch.cat([queries_and_keys, values], dim=-1))
    of_second_token = output[0, 1].view(4, 16)[:, :3]
    for probabilities, slope in zip(of_second_token.tolist(), (1, 0.5, 0.25, 0.125), strict=True):
        previous = 1 / (1 + math.exp(slope))
        assert probabilities == pytest.approx([previous, 1 - previous, 0], abs=1e-6)


@pytest.mark.parametrize("documents", [None, torch.tensor([[0] * 5 + [1] * 7, [0] * 12])])
def test_the_fused_kernel_agrees_with_the_plain_one(monkeypatch, documents):
    monkeypatch.setattr("actbench.nn.attention.FUSED_FROM_INFERENCE", 1)
    model = decoder("model.n_kv_heads=2")
    plain = model.logits(TOKENS, documents)
    with torch.no_grad():
        torch.testing.assert_close(model.logits(TOKENS, documents), plain)


@torch.no_grad()
def test_a_prefix_has_the_logits_that_it_has_in_the_whole_sequence():
    model = decoder()
    for length in (1, 7):
        torch.testing.assert_close(model.logits(TOKENS[:, :length]), model.logits(TOKENS)[:, :length])


def test_with_outputs_at_zero_every_block_starts_as_the_identity_and_still_learns():
    model, usual = decoder("model.init_outputs=zero"), decoder()
    assert torch.equal(model.encode(TOKENS), model.final_norm(model.tokens(TOKENS)))
    assert torch.equal(model.layers[0].feed_forward.up.weight, usual.layers[0].feed_forward.up.weight)
    model(TOKENS[:, :-1], TOKENS[:, 1:]).backward()
    assert all(layer.feed_forward.down.weight.grad.any() for layer in model.layers)


def test_it_is_refused_where_it_would_do_nothing():
    assert "needs attention softmax" in refusal(decoder, "model.attention=based")
    assert "only with layout llama" in refusal(decoder, "model.layout=gpt2")


def test_a_function_that_starts_at_zero_is_refused_before_a_matrix_that_does(tiny_recipe):
    recipe = tiny_recipe("gpt", model={"activation": {"name": "raf", "numerator": [0.0] * 6, "denominator": [1.0] * 4}})
    assert "--set model.init_outputs=scaled" in refusal(plan_run, recipe, "model.init_outputs=zero")
    assert plan_run(recipe, "model.init_outputs=scaled").model["activation_parameters"]


def test_long_sequences_get_the_same_gradients_from_the_fused_kernel(monkeypatch):
    def gradient():
        model = decoder()
        model(TOKENS[:, :-1], TOKENS[:, 1:]).backward()
        return model.layers[0].attention.qkv.weight.grad

    plain = gradient()
    monkeypatch.setattr("actbench.nn.attention.FUSED_FROM_TRAINING", 8)
    monkeypatch.delattr("actbench.nn.attention.attention")
    torch.testing.assert_close(gradient(), plain)
