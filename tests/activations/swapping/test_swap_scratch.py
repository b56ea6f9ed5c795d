"""The lines that a win prints give another model the activation that `try` has trained."""

import json
from pathlib import Path

import pytest
import torch
from torch import nn

import actbench
from actbench.activations.notation import name_and_options
from actbench.activations.swapping.scratch import training_lines
from actbench.activations.swapping.slots import all_slots
from actbench.config import load_recipe
from actbench.errors import BadInput
from actbench.nn.build import build as build_ours
from actbench.training.optimization.optimizer import make_optimizer
from support.faults import refusal
from support.foreign_models import TRANSFORMERS, Gpt, build, logits, train

pytestmark = pytest.mark.filterwarnings("error::UserWarning")

MINE = """
import torch

class Deep(torch.nn.Module):
    lr_multiplier = 3.0

    def __init__(self, layer_idx=0):
        super().__init__()
        self.gain = torch.nn.Parameter(torch.tensor(1.0 + layer_idx))

    def forward(self, x):
        return self.gain * x.relu()

class Decaying(Deep):
    weight_decay = 0.5

    def forward(self, gate, value):
        return (self.gain * gate).tanh() * value

class Shifted(Deep):
    def forward(self, gate, value):
        return gate.relu() * (value + self.gain - 1)
"""


@pytest.fixture(autouse=True)
def users_file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("mine.py").write_text(MINE)


class Theirs(nn.Module):
    """Somebody's block with the matrices of one of ours, and SiLU."""

    def __init__(self, ours):
        super().__init__()
        self.gate, self.up, self.down, self.act = ours.gate, ours.up, ours.down, nn.SiLU()

    def forward(self, x):
        return self.down(self.act(self.gate(x)) * self.up(x) if self.gate else self.act(self.up(x)))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "scale"),
    [
        ("raf", "as_written"),
        ("poly_norm(order=2)", "matched"),
        ("silu", "matched"),
        ("geglu", "matched"),
        ("glu(inner='raf')", "as_written"),
        ("mine.py:Deep", "as_written"),
        ("mine.py:Decaying", "matched"),
        ("clamped_swiglu", "matched"),
        ("mine.py:Shifted", "as_written"),
    ],
)
def test_the_printed_lines_train_as_the_recipe_does(text, scale):
    name, options = name_and_options(text)
    changes = [f"model.activation={json.dumps({'name': name, **options})}", f"model.activation_scale={scale}"]
    changes += ["optimizer={betas: [0.9, 0.999], weight_decay: 0.01}"]  # torch's defaults
    recipe = load_recipe(Path("femto/gpt-quiet-adamw"), changes)
    ours, theirs, fresh = (build_ours(recipe.model, 20, 8, seed=0).eval() for _ in range(3))
    for layer in (*theirs.layers, *fresh.layers):
        layer.feed_forward = Theirs(layer.feed_forward)
    names = {"actbench": actbench, "torch": torch, "model": theirs, "lr": recipe.optimizer.lr}
    exec("\n".join(training_lines(text, ours.layers[0].feed_forward.activation.matched_scale)), names)

    tokens = torch.arange(16).view(2, 8)
    for model, optimizer in ((ours, make_optimizer(ours, recipe.optimizer)), (theirs, names["optimizer"])):
        model.double()  # Adam magnifies the rounding of small gradients
        for _ in range(4):
            nn.functional.cross_entropy(model(tokens).flatten(0, 1), tokens.flatten() + 1).backward()
            optimizer.step()
            optimizer.zero_grad()
    torch.testing.assert_close(theirs(tokens), ours(tokens), atol=1e-5, rtol=0)
    actbench.restore(fresh, theirs.state_dict(), trust_code=True).double().load_state_dict(theirs.state_dict())
    torch.testing.assert_close(fresh(tokens), theirs(tokens))


@pytest.mark.parametrize("kind", [*TRANSFORMERS, "by_hand"])
def test_gated_blocks_are_told_from_plain_ones(kind):
    is_gated = kind in ("llama", "qwen3", "modernbert", "gated_t5", "mixtral")
    assert [slot.is_gated for slot in all_slots(build(kind)[0]) if slot.width] == [is_gated] * 2


def test_a_function_of_one_input_goes_into_a_new_models_gates_only_on_request():
    (asked, batch), (named, _) = build("llama"), build("llama")
    assert "plain_blocks=False" in refusal(actbench.swap, asked, "poly_norm(order=2)", from_scratch=True)
    actbench.swap(asked, "poly_norm(order=2)", from_scratch=True, plain_blocks=False)
    actbench.swap(named, "glu(inner='poly_norm', inner_options={'order': 2})", from_scratch=True)
    for model in (asked, named):
        train(model, batch, torch.optim.SGD(actbench.parameter_groups(model, lr=0.01)))
    torch.testing.assert_close(logits(named, batch), logits(asked, batch))


def test_what_cannot_be_as_in_try_is_refused():
    assert "no gate is found at blocks.0" in refusal(actbench.swap, Gpt(), "swiglu", from_scratch=True)
    assert "add from_scratch" in refusal(actbench.swap, Gpt(), "silu", matched_scale={"input": 2, "output": 1})
    for scale in ((2, 1), {"input": 2}, {"input": 0, "output": 1}):
        assert "is not a scale" in refusal(actbench.swap, Gpt(), "silu", from_scratch=True, matched_scale=scale)


def test_a_swap_for_a_trained_model_names_the_other_way():
    model = Gpt()
    assert "from_scratch" not in repr(actbench.swap(model, "prelu", from_scratch=True))
    assert "from_scratch=True" in repr(actbench.swap(model, "prelu"))
    with pytest.raises(BadInput, match=r"suits a new model.*from_scratch=True"):
        actbench.parameter_groups(model, lr=0.01)


def test_a_new_model_is_not_trained_with_the_set_up_for_a_trained_one():
    model, other = build("gpt2")[0], Gpt()
    actbench.swap(model, "poly_norm")
    assert "is untrained" in refusal(actbench.parameter_groups, model, lr=6e-4)
    assert "from_scratch=True" in refusal(torch.optim.AdamW(model.parameters()).step)
    torch.optim.AdamW(other.parameters()).step()
    torch.nn.init.normal_(next(each for each in model.modules() if isinstance(each, torch.nn.LayerNorm)).weight)
    assert actbench.parameter_groups(model, lr=6e-4), "trained weights were loaded after the swap"


def test_a_trained_model_passes_each_layer_its_index_too():
    model = Gpt()
    actbench.swap(model, "mine.py:Deep", fit=False)
    assert [block.mlp[1](torch.ones(1, 1)).item() for block in model.blocks] == [1, 2]
