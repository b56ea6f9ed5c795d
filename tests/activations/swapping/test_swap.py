"""`actbench.swap` finds the feed-forward blocks of any model, and leaves what the model computes as it was."""

import copy
import subprocess
import sys

import pytest
import torch
from torch import nn
from torch.nn import functional as F
from transformers import BatchEncoding

import actbench
from actbench.activations import Activation
from actbench.errors import BadInput
from support.faults import refusal
from support.foreign_models import INNER, TRANSFORMERS, WIDTH, Gpt, build, logits, token_ids, train


def names(result):
    return [each.name for each in result.replaced]


def change(after, before):
    return ((after - before).square().mean().sqrt() / before.std(correction=0)).item()


def activations(model):
    return [module for module in model.modules() if isinstance(module, Activation)]


@pytest.mark.parametrize("kind", [*TRANSFORMERS, "by_hand"])
def test_the_blocks_are_found_without_a_sample(kind):
    result = actbench.swap(build(kind)[0], "relu")
    assert [each.width for each in result.replaced] == [INNER] * 2 and result.moved is None


@pytest.mark.slow
@pytest.mark.parametrize("kind", [*TRANSFORMERS, "by_hand"])
def test_each_block_gets_a_function_that_starts_equal_and_learns(kind):
    model, batch = build(kind)
    before = logits(model, batch)
    result = actbench.swap(model, "raf", sample=batch)

    ending = TRANSFORMERS[kind][2] if kind in TRANSFORMERS else "mlp.1"
    assert [(each.name.endswith(ending), each.width) for each in result.replaced] == [(True, INNER)] * 2
    moved = change(logits(model, batch), before)
    assert 0 < moved < 0.02
    assert result.moved == pytest.approx(moved, rel=0.01)

    starts = [raf.numerator.clone() for raf in activations(model)]
    losses = train(model, batch, torch.optim.AdamW(actbench.parameter_groups(model, lr=1e-3)))
    assert losses[-1] < losses[0] and len(starts) == 2
    assert not any(torch.equal(raf.numerator, start) for raf, start in zip(activations(model), starts, strict=True))


@pytest.mark.parametrize(
    ("kind", "kept"),
    [
        ("bert", ["bert.pooler.activation", "cls.predictions.transform.transform_act_fn"]),
        ("modernbert", ["head.act"]),
        ("by_hand", ["head.1"]),
    ],
)
def test_poolers_and_heads_keep_their_activation(kind, kept):
    model, _ = build(kind)
    before = [model.get_submodule(name) for name in kept]
    assert actbench.swap(model, "relu").kept == kept
    assert [model.get_submodule(name) for name in kept] == before


def test_the_result_prints_what_was_replaced_and_how_far_the_outputs_moved():
    model, batch = build("by_hand")
    lines = repr(actbench.swap(model, "gelu", sample=batch)).splitlines()
    assert lines[0] == "gelu replaced 2 of 3 activations:"
    assert lines[2].split()[:3] == ["blocks.0.mlp.1", "GELU", str(INNER)]
    assert lines[-2:] == ["Kept: head.1.", "The outputs changed by 0.00% of their standard deviation."]


@pytest.mark.parametrize("pack", [lambda ids: ids, lambda ids: (ids,), lambda ids: BatchEncoding({"input_ids": ids})])
def test_a_sample_is_whatever_the_model_is_called_with(pack):
    assert actbench.swap(Gpt(), "relu", sample=pack(token_ids())).moved > 0


def test_where_chooses_by_name():
    assert names(actbench.swap(Gpt(), "relu", where=["blocks.1.*", "head.1"])) == ["blocks.1.mlp.1", "head.1"]


def test_a_plain_mlp_has_its_hidden_activations_replaced():
    relu = nn.ReLU(inplace=True)
    model = nn.Sequential(nn.Linear(3, 8), relu, nn.Linear(8, 6), relu, nn.Linear(6, 1), nn.Sigmoid())
    result = actbench.swap(model, "prelu", sharing="channel", sample=torch.randn(32, 3))
    assert [(each.name, each.width) for each in result.replaced] == [("1", 8), ("3", 6)]
    assert result.moved < 0.01


def test_torchs_own_layers_call_the_new_function_on_their_fast_path_and_as_copies():
    def transformer(activation):
        torch.manual_seed(0)
        return nn.Transformer(WIDTH, 2, 1, 1, INNER, activation=activation, batch_first=True).eval()

    model, expected = transformer("relu"), transformer(lambda x: F.silu(x))
    x = torch.randn(2, 5, WIDTH)
    padding = torch.arange(5) >= torch.tensor([[5], [3]])
    batch = {"src": x, "tgt": x, "src_key_padding_mask": padding}
    result = actbench.swap(model, "silu", sample=batch)
    assert names(result) == ["encoder.layers.0.activation", "decoder.layers.0.activation"]
    with torch.no_grad():
        torch.testing.assert_close(model(**batch), expected(**batch))
        torch.testing.assert_close(copy.deepcopy(model)(**batch), expected(**batch))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new", "limit"),
    [
        (nn.ReLU(), "prelu", 1e-3),
        (nn.GELU(), "swish_beta", 0.02),
        (nn.Mish(), "raf", 0.01),
        (nn.PReLU(), "splash", 0.01),
    ],
)
def test_a_function_starts_as_near_to_the_old_one_as_it_can(old, new, limit):
    assert max(each.error for each in actbench.swap(Gpt(old), new, sample=token_ids()).replaced) < limit
    assert min(each.error for each in actbench.swap(Gpt(old), new, sample=token_ids(), fit=False).replaced) > limit


@pytest.mark.slow
@pytest.mark.parametrize("old", [nn.GELU(), nn.ReLU()])
def test_a_raf_follows_the_old_function_on_inputs_as_large_as_those_of_trained_models(old):
    torch.manual_seed(0)
    model, batch = Gpt(old), token_ids()
    model.tokens.weight.data *= 30
    first, _ = actbench.swap(model, "raf", sample=batch).replaced
    x = torch.linspace(*first.inputs, 1001)
    assert x[0] < -50 and (model.blocks[0].mlp[1](x) - old(x)).abs().max() < 0.1


def test_options_are_the_activations():
    model = Gpt()
    actbench.swap(model, "raf", degrees=(3, 2), sharing=4, range=(-5, 5))
    assert [(raf.numerator.shape, raf.range) for raf in activations(model)] == [((4, 4), (-5, 5))] * 2
    actbench.swap(model, "raf", init="relu")
    assert torch.equal(model.blocks[0].mlp[1].numerator, actbench.activations.create("raf", init="relu").numerator)


def test_a_second_swap_starts_as_what_the_first_has_learned():
    model, batch = build("by_hand")
    actbench.swap(model, "swish_beta", sample=batch)
    train(model, batch, torch.optim.AdamW(actbench.parameter_groups(model, lr=0, activation_lr=0.03)))
    learned = model.blocks[0].mlp[1].beta.item()
    result = actbench.swap(model, "swish_beta", sample=batch)
    assert [each.old for each in result.replaced] == ["swish_beta"] * 2 and len(activations(model)) == 2
    assert model.blocks[0].mlp[1].beta.item() == pytest.approx(learned, rel=0.01)


@pytest.mark.slow
def test_modes_and_random_generators_are_left_as_found():
    model = Gpt().train()
    model.blocks[1].eval()
    state = torch.get_rng_state()
    assert actbench.swap(model, "raf", sample=token_ids()).moved < 0.01  # without dropout
    assert torch.equal(torch.get_rng_state(), state)
    assert all(module.training for module in model.blocks[0].modules())
    assert not any(module.training for module in model.blocks[1].modules())
    assert all(parameter.grad is None for parameter in model.parameters())


@pytest.mark.slow
@pytest.mark.parametrize("cast_first", [True, False])
def test_coefficients_stay_in_fp32_in_a_model_in_bf16(cast_first):
    model, batch = build("llama")
    actbench.swap(model.to(torch.bfloat16 if cast_first else torch.float32), "raf", sample=batch)
    raf = activations(model)[0]
    start = raf.numerator.clone()
    if not cast_first:
        model.bfloat16()
    with torch.autocast("cpu"):
        assert raf.numerator.dtype == torch.float32 and torch.equal(raf.numerator, start)
    assert logits(model, batch).dtype == torch.bfloat16
    offset = raf.swap_coordinates.offset
    optimizer = torch.optim.SGD([offset], lr=1.0)
    for step in (1.0, 1e-4):  # bf16 would round the second step away
        offset.grad = torch.full_like(offset, -step)
        optimizer.step()
    assert offset[0].item() == pytest.approx(1.0001, abs=1e-6)


@pytest.mark.slow
def test_a_program_may_have_bf16_as_its_default_type():
    model, batch = build("t5")
    torch.set_default_dtype(torch.bfloat16)
    try:
        assert actbench.swap(model, "raf", sample=batch).moved < 0.05
        assert torch.get_default_dtype() == torch.bfloat16
    finally:
        torch.set_default_dtype(torch.float32)
    assert activations(model)[0].numerator.dtype == torch.float32


@pytest.mark.slow
def test_a_swapped_block_compiles_as_one_graph():
    block, x = nn.Sequential(nn.Linear(4, 16), nn.GELU(), nn.Linear(16, 4)), torch.ones(3, 4)
    actbench.swap(block, "raf")
    compiled = torch.compile(block, backend="eager", fullgraph=True)
    compiled(x).sum().backward()
    torch.optim.SGD(block[1].parameters(), lr=0.1).step()
    assert block[1].swap_coordinates.offset.any()
    torch.testing.assert_close(compiled(x), block(x))


UNUSUAL = """
import torch

class Clamped(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.a = torch.nn.Parameter(torch.tensor(0.5))

    def forward(self, x):
        self.a.data.clamp_(0, 1)
        return self.a * x.relu()

class OnlyInTraining(Clamped):
    def forward(self, x):
        return self.a * x.relu() if self.training else x.relu()
"""


@pytest.mark.parametrize(("name", "slope"), [("Clamped", 1.0), ("OnlyInTraining", 5.5)])
def test_coefficients_that_cannot_be_whitened_learn_as_they_are_written(write, name, slope):
    model = Gpt().train()
    actbench.swap(model, f"{write(UNUSUAL, 'unusual.py')}:{name}")
    activation, x = activations(model)[0], torch.ones(1, 1)
    activation(x).sum().backward()
    torch.optim.SGD(activation.parameters(), lr=5, maximize=True).step()
    assert activation(x).item() == slope
    assert activations(actbench.restore(Gpt().train(), model.state_dict(), trust_code=True))[0](x).item() == slope


def test_an_empty_choice_of_blocks_is_refused():
    assert "has no pattern" in refusal(actbench.swap, Gpt(), "raf", where=[])


@pytest.mark.slow
@pytest.mark.parametrize("name", ["raf", "xielu", "poly_norm"])
def test_an_activation_from_the_meta_device_starts_as_it_would_elsewhere(name):
    on_meta, on_cpu, x = Gpt().to("meta"), Gpt(), torch.randn(3, Gpt().blocks[0].mlp[0].out_features)
    for model in (on_meta, on_cpu):
        actbench.swap(model, name)
    copied = copy.deepcopy(on_meta).to_empty(device="cpu")
    assert torch.equal(activations(copied)[0](x), activations(on_cpu)[0](x))
    with torch.no_grad():
        next(activations(copied)[0].parameters()).add_(0.1)
    assert not torch.equal(activations(copied.float())[0](x), activations(on_cpu)[0](x)), "it is filled in only once"


def test_a_dict_is_the_one_argument_of_a_model_that_takes_it_so():
    class Encoder(nn.Sequential):
        def forward(self, features, **others):
            return super().forward(features["vectors"])

    model = Encoder(nn.Linear(4, 12), nn.GELU(), nn.Linear(12, 4))
    assert actbench.swap(model, "silu", sample={"vectors": torch.randn(5, 4)}).moved > 0


def test_between_convolutions_nothing_takes_the_last_axis_for_the_channels():
    model, sample = nn.Sequential(nn.Conv1d(4, 12, 1), nn.GELU(), nn.Conv1d(12, 4, 1)), torch.randn(2, 4, 5)
    for name, options in {"prelu": {"sharing": "channel"}, "poly_norm": {}}.items():
        assert "between convolutions" in refusal(actbench.swap, model, name, where="1", sample=sample, **options)
    assert actbench.swap(model, "prelu", where="1", sample=sample).moved > 0


def test_a_swap_on_the_meta_device_takes_a_checkpoint():
    model = Gpt().to("meta")
    actbench.swap(model, "poly_norm")
    assert all(parameter.is_meta for parameter in model.parameters())
    saved = Gpt()
    actbench.swap(saved, "poly_norm", fit=False)
    model.to_empty(device="cpu").load_state_dict(saved.state_dict())
    assert torch.equal(model.blocks[0].mlp[1].weight, saved.blocks[0].mlp[1].weight)


def test_an_activation_without_coefficients_loses_nothing_on_the_meta_device():
    model = Gpt().to("meta")
    actbench.swap(model, "relu2")
    assert len(activations(actbench.restore(Gpt(), model.to_empty(device="cpu").state_dict()))) == 2


class Cubed(nn.Sequential):
    def forward(self, x):
        return super().forward(x) ** 3


@pytest.mark.parametrize("where", [None, "blocks.*"])
def test_an_activation_that_holds_a_module_is_replaced_as_a_whole(where):
    result = actbench.swap(Gpt(Cubed(nn.ReLU())), "silu", where=where)
    assert names(result) == ["blocks.0.mlp.1", "blocks.1.mlp.1"] and result.kept == ["head.1"]


@pytest.mark.parametrize("other", [nn.Dropout(0.01), nn.BatchNorm1d(INNER)])
def test_a_dropout_or_a_norm_is_not_replaced_with_the_function_beside_it(other):
    assert "blocks.0.mlp.1.0" in refusal(actbench.swap, Gpt(nn.Sequential(nn.ReLU(), other)), "silu")


WITH_A_START = """
import torch

class Act(torch.nn.Module):
    def __init__(self, sharpness: float = 3.0, shift: float = 0.0):
        super().__init__()
        self.log_k = torch.nn.Parameter(torch.tensor(sharpness).log())
        self.gain = torch.nn.Parameter(torch.tensor(2.0))
        self.shift = shift

    def forward(self, x):
        return self.gain * x * torch.sigmoid(self.log_k.exp() * x + self.shift)
"""


@pytest.mark.slow
@pytest.mark.parametrize(("options", "k"), [({"sharpness": 2}, 2), ({"sharpness": 3.0}, 3), ({"shift": 1e-3}, 1)])
def test_a_start_that_an_option_sets_is_kept_and_the_rest_is_fitted(write, options, k):
    model = Gpt(nn.SiLU())
    actbench.swap(model, f"{write(WITH_A_START, 'start.py')}:Act", **options)
    assert activations(model)[0].log_k.exp().item() == pytest.approx(k, rel=0.01)
    assert activations(model)[0].gain.item() == pytest.approx(1, abs=0.1)


def test_a_step_of_an_unmodified_optimiser_is_whitened():
    """Adam's first step is the rate in every coordinate. In the formula's own, it would move the function far more."""
    model, batch = build("by_hand")
    model.tokens.weight.data *= 5
    actbench.swap(model, "raf", sample=batch)
    raf, x = model.blocks[0].mlp[1], torch.linspace(-6, 6, 101)
    before = raf(x)
    train(model, batch, torch.optim.AdamW(actbench.parameter_groups(model, lr=0, activation_lr=1e-3)), steps=1)
    assert 1e-4 < (raf(x) - before).square().mean().sqrt() < 3e-2


def test_groups_hold_each_parameter_that_learns_once():
    model, batch = build("gpt2")
    actbench.swap(model, "poly_norm", sample=batch)
    model.transformer.wpe.requires_grad_(False)
    groups = torch.optim.AdamW(actbench.parameter_groups(model, lr=5e-5), weight_decay=0.1).param_groups
    settings = [(group["name"], group["lr"], group["weight_decay"]) for group in groups]
    assert settings == [("matrices", 5e-5, 0.1), ("vectors", 5e-5, 0), ("activation", 1e-3, 0)]
    assert sum(len(group["params"]) for group in groups) == len(list(model.parameters())) - 1


class Functional(nn.Module):
    """Its feed-forward block calls F.gelu, and has a module that it does not call."""

    def __init__(self, unused):
        super().__init__()
        self.up, self.down, self.act = nn.Linear(4, 8), nn.Linear(8, 4), unused

    def forward(self, x):
        return self.down(F.gelu(self.up(x)))


class Squaring(Functional):
    def forward(self, x):
        hidden = F.leaky_relu(self.up(x), 0.5).square()
        return self.down(hidden)


@pytest.mark.parametrize("head", [nn.Identity(), nn.Tanh()])
def test_the_error_for_an_inline_function_shows_the_two_lines_to_change(head):
    first, added, changed, _ = refusal(actbench.swap, nn.Sequential(Squaring(None), head), "silu").splitlines()
    assert f"test_swap.py:{Squaring.forward.__code__.co_firstlineno + 1} " in first
    assert added == "  in Squaring.__init__, add:  self.act = lambda x: F.leaky_relu(x, 0.5).square()"
    assert changed == "  in Squaring.forward, write: hidden = self.act(self.up(x))"
    assert names(actbench.swap(Squaring(lambda x: F.leaky_relu(x, 0.5).square()), "silu")) == ["act"]


@pytest.mark.parametrize(
    ("model", "name", "arguments", "message"),
    [
        (Functional(nn.Dropout()), "raf", {}, r"nothing to replace.*F\.gelu"),
        (Functional(nn.GELU()), "raf", {"sample": torch.ones(1, 4)}, "nothing to replace: the model has act, but"),
        (nn.Sequential(nn.Conv1d(1, 2, 1), nn.Tanh()), "raf", {}, "nothing to replace.*where='PATTERN'.*: 1"),
        (Gpt(), "swiglu", {}, "'swiglu' is gated, but no gate is found.*'silu'"),
        (Gpt(), "rafe", {}, "did you mean 'raf'"),
        (Gpt(), nn.GELU(), {}, "give the activation's name"),
        (Gpt(), "raf", {"degree": 3}, "did you mean 'degrees'"),
        (Gpt(), "raf", {"where": "head.2"}, "did you mean 'head.1'"),
        (Gpt(), "raf", {"sample": {"ids": token_ids()}}, "sample: the model fails on it: TypeError"),
        (Gpt(), "poly_norm", {"where": "*.1"}, "needs the width of head.1"),
    ],
)
def test_bad_input_gets_a_clear_error_and_changes_nothing(model, name, arguments, message):
    before = list(model.modules())
    with pytest.raises(BadInput, match=message):
        actbench.swap(model, name, **arguments)
    assert list(model.modules()) == before and model.training


def test_the_functions_are_there_without_torch():
    code = "import sys, actbench; actbench.swap, actbench.parameter_groups; assert 'torch' not in sys.modules"
    subprocess.run([sys.executable, "-c", code], check=True)
