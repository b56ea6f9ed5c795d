"""Initial weights: alike in a pair of models, different in every layer, spread as in the papers."""

import math

import pytest
import torch

from actbench.nn.build import build
from actbench.training.finetuning.trainable import count_tunable
from support.model_sections import LENGTH, VOCABULARY, act, bert_section, gpt_section

BENT = """
import torch
from torch import nn
from actbench.activations import Activation

class Bent(Activation):
    def __init__(self):
        super().__init__()
        self.hidden = nn.utils.skip_init(nn.Linear, 1, 3)
        with torch.no_grad():
            self.hidden.weight.copy_(torch.tensor([[1.0], [2.0], [3.0]]))
            self.hidden.bias.fill_(0.5)
        self.started = self.hidden.weight.sum().item()

    def compute(self, x):
        return torch.tanh(self.hidden(x[..., None])).mean(-1)
"""


def test_a_layer_within_an_activation_keeps_its_authors_weights(tmp_path):
    (tmp_path / "bent.py").write_text(BENT)
    section = bert_section(activation=act(f"{tmp_path}/bent.py:Bent"))
    state = build(section, VOCABULARY, LENGTH, seed=5).state_dict()
    assert state["layers.1.feed_forward.activation.hidden.weight"].flatten().tolist() == [1, 2, 3]
    assert state["layers.1.feed_forward.activation.hidden.bias"].tolist() == [0.5] * 3
    assert count_tunable(section, pools=False)["activation"] == 6 * section.n_layers, "counted without any numbers"


def test_no_two_weights_start_alike():
    for section in (bert_section(norm_placement="deepnet"), bert_section(), gpt_section()):
        firsts = [p.flatten()[:8] / p.std() for p in build(section, VOCABULARY, LENGTH, 0).parameters() if p.ndim == 2]
        for i, first in enumerate(firsts):
            assert not any(torch.allclose(first, other, rtol=1e-3) for other in firsts[:i])


def test_initial_spreads_are_those_of_the_papers():
    wide = {"n_layers": 2, "d_model": 256, "n_heads": 4, "d_ff": 1024}
    gpt = build(gpt_section(**wide, init_std="small"), 500, LENGTH, 0).state_dict()
    bert = build(bert_section(**wide), 500, LENGTH, 0).state_dict()
    deep = build(bert_section(**wide, norm_placement="deepnet"), 500, LENGTH, 0).state_dict()
    q, k, v = deep["layers.0.attention.qkv.weight"].chunk(3)
    small, gain, square, oblong = math.sqrt(2 / (5 * 256)), 16**-0.25, math.sqrt(2 / 512), math.sqrt(2 / (256 + 1024))
    for tensor, expected in (
        (gpt["tokens.weight"], small),
        (gpt["layers.0.feed_forward.up.weight"], small),
        (gpt["layers.1.attention.output.weight"], small / 2),  # sqrt(2N) = 2
        (gpt["layers.1.feed_forward.down.weight"], small / 2),
        (bert["tokens.weight"], 0.02),
        (bert["layers.0.feed_forward.down.weight"], 0.02),
        (bert["layers.0.attention.qkv.weight"], 0.02),
        *((q, square), (k, square), (v, square * gain)),
        (deep["layers.0.attention.output.weight"], square * gain),
        (deep["layers.0.feed_forward.up.weight"], oblong * gain),
        (deep["layers.0.feed_forward.down.weight"], oblong * gain),
    ):
        assert tensor.std().item() == pytest.approx(expected, rel=0.02)


@pytest.mark.slow
@pytest.mark.parametrize(("name", "std"), [("raf", 0.0073), ("gelu", 0.0208), ("swiglu", 0.0208)])
def test_weights_can_start_as_in_rafts_released_code(name, std):
    """At BERT-base's width and with the gain of 12 layers, which that code has for any number of them."""
    wide = {"n_layers": 1, "d_model": 768, "n_heads": 4, "d_ff": 3072, "norm_placement": "deepnet"}
    matched, released, fixed = (
        build(bert_section(**wide, activation=act(name), **changes), 100, LENGTH, 0).state_dict()
        for changes in ({}, {"ffn_in_std": "as_released"}, {"ffn_in_std": 0.1})
    )
    ffn_in = {f"layers.0.feed_forward.{part}.weight" for part in (("up", "gate") if name == "swiglu" else ("up",))}
    assert {key for key in matched if not torch.equal(matched[key], fixed[key])} == ffn_in
    assert all(fixed[key].std().item() == pytest.approx(0.1, rel=0.02) for key in ffn_in)
    fused = {"pooler.dense.weight": 0.0208, "head.transform.weight": 0.0208, **dict.fromkeys(ffn_in, std)}
    for key, weight in released.items():
        if weight.ndim == 2 and "activation" not in key:
            assert weight.std().item() == pytest.approx(fused.get(key, 0.02), rel=0.03), key


def test_rafts_released_model_has_no_norm_after_its_embeddings():
    plain, without = (build(bert_section(embedding_norm=norm), VOCABULARY, LENGTH, 0) for norm in (True, False))
    assert set(plain.state_dict()) - set(without.state_dict()) == {"norm.weight", "norm.bias"}


@pytest.mark.parametrize("section", [bert_section, gpt_section])
@pytest.mark.parametrize("name", ["raf", "poly_norm", "swiglu"])
def test_a_pair_differs_only_in_the_shape_of_gated_blocks(section, name):
    plain, other = (build(section(activation=act(n)), VOCABULARY, LENGTH, 0).state_dict() for n in ("gelu", name))
    changed = {key for key in plain if not torch.equal(plain[key], other[key])}
    assert changed == {key for key in plain if plain[key].shape != other[key].shape}
    assert bool(changed) == (name == "swiglu") and all(".feed_forward." in key for key in changed)


def test_weights_depend_on_the_seed_and_not_on_the_global_generator():
    first, again, other = (build(bert_section(), VOCABULARY, LENGTH, seed).state_dict() for seed in (0, 0, 1))
    assert all(torch.equal(first[name], again[name]) for name in first)
    assert not any(torch.equal(first[name], other[name]) for name in first if first[name].ndim == 2)
