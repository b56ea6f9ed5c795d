"""Dropout masks depend only on seed, step and position, and are statistically sound."""

import math
from functools import partial

import pytest
import torch
from torch import nn
from torch.nn import functional as F

from actbench.nn.attention import use_fused_dropout
from actbench.nn.build import build
from actbench.nn.dropout import Dropout, set_keys
from support.model_sections import LENGTH, VOCABULARY, act, bert_section, gpt_section, ids

KEYS = [0, 1, 2, 1000, -1, 2**31 - 1, -(2**31), 0x5BD1E995]


def keyed(p, key):
    dropout = Dropout(p)
    dropout.key.fill_(key)
    return dropout


@pytest.mark.parametrize("p", [0.01, 0.1, 0.5, 0.9])
def test_elements_are_dropped_with_probability_p_independently_of_neighbours_and_keys(p):
    n = 512**2
    masks = torch.stack([keyed(p, key)(torch.ones(n)) == 0 for key in KEYS]).double()
    assert (masks.mean(1) - p).abs().max() < 5 * math.sqrt(p * (1 - p) / n)
    shifted = torch.stack([masks[-1].roll(lag) for lag in (0, 1, 2, 7, 64, 512, 4096)])
    for rows in (masks, shifted):
        assert torch.corrcoef(rows).fill_diagonal_(0).abs().max() < 5 / math.sqrt(n)


def test_the_rest_is_scaled_in_training_only():
    x, dropout = torch.rand(50, 40) + 1, keyed(0.2, 11)
    y = dropout(x)
    torch.testing.assert_close(y[y != 0], x[y != 0] / 0.8)
    assert dropout(x.bfloat16()).dtype == torch.bfloat16
    assert dropout.eval()(x) is x


def test_every_step_seed_and_place_has_its_mask_and_the_same_again():
    model, x = nn.ModuleDict({"a": Dropout(0.5), "b": Dropout(0.5)}), torch.ones(64, 64)

    def masks(seed, step):
        set_keys(model, seed, step)
        return [model["a"](x), model["b"](x)]

    state = torch.get_rng_state()
    distinct = [*masks(0, 0), *masks(0, 1), *masks(1, 0), *masks(0, 2**40)]
    for i, mask in enumerate(distinct):
        assert not any(torch.equal(mask, other) for other in distinct[:i])
    assert all(map(torch.equal, masks(0, 0), distinct[:2], strict=True))
    assert torch.equal(torch.get_rng_state(), state) and model.state_dict() == {}


def test_the_mask_of_a_key_never_changes():
    """A stopped run must resume identically in a later version."""
    dropped = keyed(0.3, 5)(torch.ones(40)) == 0
    assert dropped.nonzero()[:, 0].tolist() == [2, 3, 9, 11, 15, 19, 24, 25, 35, 38, 39]


@pytest.mark.parametrize("rank", [1, 3, 2**31 + 3])  # the last one's indices wrap around
def test_a_process_drops_its_slice_of_the_global_batchs_mask(rank):
    x, dropout = torch.ones(4, 3, 10), Dropout(0.5)
    set_keys(dropout, 0, 1)
    expected = dropout(x)[rank % 4]
    set_keys(dropout, 0, 1, rank)
    assert torch.equal(dropout(x[0]), expected)


def test_a_pair_of_models_drops_the_same_elements():
    def masks(name):
        model = build(bert_section(dropout=0.3, activation=act(name)), VOCABULARY, LENGTH, 0).train()
        set_keys(model, 0, 7)
        zeros = []
        for module in model.modules():
            if isinstance(module, Dropout):
                module.register_forward_hook(lambda _, inputs, output: zeros.append((output == 0) & (inputs[0] != 0)))
        model.encode(ids())
        return zeros

    pairs = list(zip(masks("gelu"), masks("raf"), strict=True))
    assert len(pairs) == 1 + 2 * 3
    assert all(mask.any() and torch.equal(mask, other) for mask, other in pairs)


def fused_masks(monkeypatch, family, activation=None, step=7, rank=0):
    """What torch's fused attention is given in each layer: the dropout rate, and the state of its generator."""
    calls, attention = [], F.scaled_dot_product_attention

    def watched(*inputs, dropout_p, **options):
        calls.append((dropout_p, torch.get_rng_state().numpy().tobytes()))
        return attention(*inputs, dropout_p=dropout_p, **options)

    model = build(family(dropout=0.3, activation=activation or act("gelu")), VOCABULARY, LENGTH, 0).train()
    use_fused_dropout(model, True)
    set_keys(model, 0, step, rank)
    with monkeypatch.context() as patched:
        patched.setattr(F, "scaled_dot_product_attention", watched)
        model.encode(ids())
    return calls


@pytest.mark.parametrize("family", [bert_section, gpt_section])
def test_fused_dropout_is_seeded_by_step_layer_and_process_even_beside_a_random_activation(monkeypatch, family):
    masks = partial(fused_masks, monkeypatch, family)
    assert [rate for rate, _ in masks()] == [0.3, 0.3]
    assert masks() == masks(act("raf", version="D"))
    assert len({*masks(), *masks(step=8), *masks(rank=1)}) == 6
