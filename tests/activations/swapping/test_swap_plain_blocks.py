"""A gated model gets the block that `try` has judged, and keeps it through training, saving, loading and generating."""

import pytest
import torch
from torch import nn
from torch.nn import functional as F
from transformers import AutoConfig, AutoModel, AutoModelForCausalLM

import actbench
from actbench.activations import create
from support.faults import refusal

pytestmark = pytest.mark.filterwarnings("error::UserWarning")

IDS = torch.arange(3, 11)[None]
PLAIN = {"from_scratch": True, "plain_blocks": True}


def decoder(kind="llama", seed=0):
    sizes = {"vocab_size": 40, "hidden_size": 16, "intermediate_size": 40, "num_hidden_layers": 2}
    heads = {"num_attention_heads": 2, "num_key_value_heads": 2}
    torch.manual_seed(seed)
    config = AutoConfig.for_model(kind, **sizes, **heads, pad_token_id=0, eos_token_id=1)
    return AutoModelForCausalLM.from_config(config).eval()


def n_weights(model):
    return sum(weight.numel() for weight in model.parameters() if weight.ndim > 1)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["llama", "phi3"])  # the second has gate and value in one matrix
def test_a_gated_model_is_trained_saved_loaded_and_generates_with_plain_blocks(kind, tmp_path):
    model = decoder(kind)
    size, generator = n_weights(model), torch.get_rng_state()
    actbench.swap(model, "poly_norm", **PLAIN)
    assert n_weights(model) == size and torch.equal(torch.get_rng_state(), generator)
    up, _, down = block = model.model.layers[0].mlp
    x = torch.randn(3, 16)
    torch.testing.assert_close(block(x), down(create("poly_norm", width=60)(up(x))))
    assert [up.weight.std().item(), down.weight.std().item()] == pytest.approx([0.02, 0.02], rel=0.1)

    optimizer = torch.optim.AdamW(actbench.parameter_groups(model, lr=0.01))
    before = [parameter.clone() for parameter in block.parameters()]
    model(IDS, labels=IDS).loss.backward()
    optimizer.step()
    assert not any(map(torch.equal, before, block.parameters(), strict=True))

    model.save_pretrained(tmp_path)
    loaded = actbench.restore(AutoModelForCausalLM.from_pretrained(tmp_path), tmp_path)
    assert torch.equal(loaded(IDS).logits, model(IDS).logits)
    assert torch.equal(*(each.generate(IDS, max_new_tokens=4, do_sample=False) for each in (loaded, model)))
    headless = actbench.restore(AutoModel.from_pretrained(tmp_path), tmp_path)
    assert torch.equal(headless(IDS)[0], model.model(IDS)[0])
    state = model.state_dict()
    actbench.restore(decoder(kind, seed=1), state).load_state_dict(state)


def test_a_refusal_leaves_the_gated_blocks(tmp_path):
    model = decoder()
    blocks = [layer.mlp for layer in model.model.layers]
    assert "add from_scratch" in refusal(actbench.swap, model, "raf", plain_blocks=True)
    assert "leave it out" in refusal(actbench.swap, model, "geglu", **PLAIN)
    assert "fails on it" in refusal(actbench.swap, model, "raf", sample=torch.ones(2), **PLAIN)
    assert [layer.mlp for layer in model.model.layers] == blocks


def test_blocks_that_are_built_after_the_loading_are_not_left_random_in_silence(tmp_path):
    saved, rebuilt = decoder(), decoder(seed=1)
    actbench.swap(saved, "prelu", **PLAIN)
    saved.save_pretrained(tmp_path)
    actbench.swap(rebuilt, "gelu", **PLAIN)
    assert "mlp.0.weight differs from the saved weights" in refusal(actbench.restore, rebuilt, tmp_path)


class Matrix(nn.Module):
    """A linear layer that does not state its widths, and stores its weight as (inputs, outputs)."""

    def __init__(self, inputs, outputs):
        super().__init__()
        self.weight = nn.Parameter(torch.randn(inputs, outputs))

    def forward(self, x):
        return torch.einsum("...i,io->...o", x, self.weight)


class ByHand(nn.Module):
    def __init__(self, is_gated, then=lambda hidden: hidden, adds_input=False):
        super().__init__()
        self.gate = Matrix(8, 20) if is_gated else None
        self.up, self.down, self.act = Matrix(8, 20), Matrix(20, 8), nn.ReLU()
        self._then, self.adds_input = then, adds_input

    def forward(self, x):
        hidden = self._then(self.act((self.gate or self.up)(x)))
        return self.down(hidden * self.up(x) if self.gate else hidden) + self.adds_input * x


class WithResidual(ByHand):
    def forward(self, x, residual):
        return super().forward(x) + residual


def test_a_block_that_cannot_be_checked_without_a_sample_asks_for_one():
    block, x = WithResidual(False, torch.square), torch.randn(3, 8)
    assert "give sample=" in refusal(actbench.swap, block, "relu2", from_scratch=True)
    assert "changes the output" in refusal(actbench.swap, block, "relu2", from_scratch=True, sample=(x, x))


def two(*arguments, **options):
    return nn.Sequential(*(ByHand(*arguments, **options) for _ in range(2)))


def test_linear_layers_of_ones_own_are_known_by_what_they_do():
    assert [each.width for each in actbench.swap(two(True), "geglu", from_scratch=True).replaced] == [20, 20]
    assert [each.width for each in actbench.swap(two(True), "raf", **PLAIN).replaced] == [30, 30]


def test_a_gated_block_with_a_further_step_is_not_made_plain():
    steps = [lambda h: F.layer_norm(h, [20]), lambda h: F.dropout(h, 0.1)]
    for model in (two(True, adds_input=True), *(two(True, step) for step in steps)):
        assert "build it as nn.Sequential" in refusal(actbench.swap, model, "raf", **PLAIN)


def test_a_scale_for_each_channel_is_no_linear_layer():
    scale = Matrix(1, 20)
    scale.forward = lambda x: x * scale.weight
    model = nn.Sequential(nn.Embedding(5, 8), nn.Sequential(nn.Linear(8, 20), scale, nn.GELU(), nn.Linear(20, 8)))
    assert [each.width for each in actbench.swap(model, "raf").replaced] == [20]


def test_rounding_in_fp16_is_not_taken_for_a_further_step():
    model = two(True)
    nn.init.normal_(model[0].up.weight, std=1e-5)
    assert actbench.swap(model.half(), "geglu", from_scratch=True).replaced


@pytest.mark.parametrize("sample", [None, torch.ones(2, 8)])
@pytest.mark.parametrize(
    ("name", "then"),
    [
        ("raf", torch.square),
        ("raf", lambda h: 2 * h),
        ("raf", lambda h: F.normalize(h, dim=-1)),
        ("geglu", torch.square),
    ],
)
def test_a_block_that_changes_the_activations_output_is_refused_unless_it_is_named(name, then, sample):
    actbench.swap(two(name == "geglu"), name, from_scratch=True, sample=sample)
    model, options = two(name == "geglu", then), {"from_scratch": True, "sample": sample}
    assert "ByHand changes the output of 0.act" in refusal(actbench.swap, model, name, **options)
    assert len(actbench.swap(model, name, where="*.act", **options).replaced) == 2
