"""A recipe can match scale: every c f(k x) becomes one function, at GELU's scale."""

import itertools
from pathlib import Path

import numpy as np
import pytest
import torch
import transformers
from torch.nn import functional as F

import actbench
from actbench.activations import Activation, create
from actbench.activations.base import UNSCALED, Scale
from actbench.activations.scale import (
    DISTANT_BEND,
    LARGE_INPUTS,
    LEAVES_CONSTANT,
    NO_INPUT_SCALE,
    NO_OUTPUT_SCALE,
    OWN_FORWARD,
    are_same_function,
    match,
)
from actbench.analysis.curves import X, slot_curves
from actbench.analysis.results import compare_runs
from actbench.config import dump, load_recipe
from actbench.config.scale import input_std
from actbench.messages import sent_to
from actbench.nn.build import activation_slots, build
from actbench.training.activation_record import sample_inputs
from actbench.training.hf.export_model import export_model
from actbench.training.warm_start import warm_start_recipe
from support.faults import refusal
from support.pretraining import plan_run, train

WIDTH, MATCHED = 64, "model.activation_scale=matched"


class Disguise(Activation):
    def __init__(self, name, c, k):
        super().__init__()
        self.original, self.c, self.k = create(name, width=WIDTH), c, k
        self.gated, self.whole_row = self.original.gated, self.original.whole_row

    def compute(self, x, *value):
        return self.c * self.original.compute(self.k * x, *value)


def matched(activation, std):
    activation.matched_scale = match(activation, WIDTH, std).scale
    return activation


@pytest.mark.parametrize("std", [0.23, 0.63, 1.3])
@pytest.mark.parametrize("name", ["gelu", "relu", "silu", "swiglu", "tanh", "relu2", "glu", "xielu", "poly_norm"])
def test_every_disguise_is_matched_to_one_function_of_gelus_size(name, std):
    original = matched(create(name, width=WIDTH), std)
    inputs = (std * torch.randn(2, 512, WIDTH, generator=torch.Generator().manual_seed(0)))[: 1 + original.gated]
    expected = original(*inputs)
    assert (expected.norm() / F.gelu(inputs[0]).norm()).item() == pytest.approx(1, abs=0.06)
    input_scales = (0.7, 4) if name == "poly_norm" else (0.25, 0.7, 4)  # smaller cubes would vanish in its epsilon
    for c, k in itertools.product((0.25, 4), input_scales):
        outputs = matched(Disguise(name, c, k), std)(*inputs)
        assert (outputs - expected).norm() < 5e-3 * expected.norm(), (c, k)


def test_gelu_stays_and_silu_becomes_its_known_approximation():
    assert [match(create(name), WIDTH, 0.63).scale for name in ("gelu", "raf")] == [UNSCALED] * 2
    assert match(Disguise("gelu", 0.25, 1), WIDTH, 0.63).scale == (1, 4)
    assert match(create("silu"), WIDTH, 0.63).scale == pytest.approx((1.702, 1 / 1.702), rel=0.02)


def test_where_the_rule_does_not_apply_it_says_so(tiny_recipe):
    assert [match(create(name), WIDTH, 0.63).caveat for name in ("relu", "bilinear", "poly_norm")] == [""] * 3
    assert match(Disguise("gelu", 0, 1), WIDTH, 0.63) == (UNSCALED, NO_OUTPUT_SCALE)
    own_forward = type("Own", (Disguise,), {"forward": lambda self, x: self.compute(x)})
    assert match(own_forward("gelu", 0.25, 1), WIDTH, 0.63) == (UNSCALED, OWN_FORWARD)
    messages = []
    planned = plan_run(tiny_recipe("gpt"), "model.activation.name=poly_relu", MATCHED, say=messages.append)
    assert f"warning: poly_relu: {NO_INPUT_SCALE}" in messages
    assert planned.recipe.model.activation.matched_scale.input == 1


def match_of(function, std=0.63):
    return match(type("Own", (Activation,), {"compute": staticmethod(function)})(), WIDTH, std)


def test_a_function_is_not_shrunk_to_its_constant():
    def parabola(x):
        return 0.5 * x**2 + 0.3 * x

    assert match_of(parabola).scale.input < 0.5 and match_of(parabola).caveat == ""
    lowered = match_of(lambda x: parabola(x) - 0.25)
    assert (lowered.scale.input, lowered.caveat) == (1, LEAVES_CONSTANT)
    assert match_of(lambda x: torch.sigmoid(16 * x)).scale.input < 1, "a smaller constant is part of the shape"
    assert match_of(F.softplus, std=0.16).scale.input > 1, "a larger k makes the constant matter less"


def test_a_clamp_that_no_input_reaches_does_not_choose_the_scale():
    plain = match_of(lambda x: F.leaky_relu(x, 0.4))
    assert match_of(lambda x: F.leaky_relu(x, 0.4).clamp(-12, 12)) == (plain.scale, DISTANT_BEND)
    assert match_of(lambda x: F.silu(x).clamp(-12, 12)) == match_of(F.silu)
    assert match_of(lambda x: x.clamp(-3, 3)).scale.input > 1, "this clamp is the function"
    assert match_of(lambda x: (x + 0.3 * F.gelu(x)).clamp(-12, 12)).caveat == LARGE_INPUTS
    assert match_of(lambda x: F.gelu(x / 30)).caveat == ""


def test_functions_are_the_same_only_with_equal_tails_and_gradients_and_nothing_to_learn():
    class Leaking(Activation):
        def compute(self, x):
            return x + (F.relu(x) - x).detach()

    class Capped(Activation):
        def compute(self, x):
            return F.relu6(x)

    relu = create("relu")
    assert are_same_function(matched(Disguise("relu", 3, 0.5), 0.6), matched(create("relu"), 0.6), WIDTH)
    for other in (Leaking(), Capped(), create("reglu"), create("apl"), Disguise("relu", 1.01, 1)):
        assert not are_same_function(other, relu, WIDTH)
    assert are_same_function(create("swiglu"), create("glu", inner="silu"), WIDTH)
    assert not are_same_function(create("swiglu"), create("geglu"), WIDTH)


@pytest.mark.parametrize(
    ("name", "changes"),
    [
        ("nano/gpt", []),
        ("nano/gpt", ["model.layout=gpt2", "model.init_std=0.02"]),
        ("nano/bert", ["model.norm_placement=deepnet"]),
        ("nano/bert", ["model.norm_placement=post", "model.ffn_in_std=0.05"]),
    ],
)
def test_the_inputs_are_those_that_a_new_model_has(name, changes):
    section = load_recipe(Path(name), changes).model
    tokens = torch.randint(300, (8, 16), generator=torch.Generator().manual_seed(0))
    samples = sample_inputs(build(section, 300, 16, seed=0), {"tokens": tokens}, torch.no_grad())
    assert samples["layers.1"].std().item() == pytest.approx(input_std(section), rel=0.08)


def test_matching_gives_a_new_run_only_where_it_changes_the_function(tiny_recipe):
    recipe = tiny_recipe("gpt")
    for name, is_new in {"gelu": False, "silu": True}.items():
        written, scaled = (plan_run(recipe, f"model.activation.name={name}", *more) for more in ([], [MATCHED]))
        assert (written.folder != scaled.folder) == is_new


def test_overrides_and_experts_are_matched_and_the_pooler_is_not():
    overrides = "model.activation_overrides=[{layers: 1, name: relu}, {slot: pooler, name: silu}]"
    bert = load_recipe(Path("nano/bert"), [overrides, MATCHED]).model
    scales = {slot: each.matched_scale for slot, each in activation_slots(build(bert, 300, 16, 0)).items()}
    assert scales["layers.0"] == scales["pooler"] == UNSCALED and scales["layers.1"].output < 0.9
    changes = ["model.activation.name=swish_beta", "model.moe.activation_sharing=expert", MATCHED]
    experts = activation_slots(build(load_recipe(Path("polycom/moe-nano"), changes).model, 300, 16, 0))
    assert len(experts) > 2 and all(each.matched_scale.input > 1.5 for each in experts.values())


def test_constants_follow_the_activation_and_are_not_set_by_hand(write):
    saved = write(dump(load_recipe(Path("nano/gpt"), ["model.activation.name=silu", MATCHED])), "saved.yaml")
    assert load_recipe(saved, ["model.activation.name=gelu"]).model.activation.matched_scale is None
    assert "an activation has a matched_scale" in refusal(load_recipe, saved, ["model.activation_scale=as_written"])
    assert "cannot be matched" in refusal(load_recipe, Path("nano/bert"), ["model.ffn_in_std=as_released", MATCHED])


def test_a_run_that_goes_on_from_a_matched_one_keeps_its_constants(tiny_recipe):
    model = {"d_ff": 256, "activation": {"name": "glu", "inner": "raf"}, "activation_scale": "matched"}
    recipe, messages = tiny_recipe("gpt", budget={"steps": 1}, model=model), []
    parent = train(recipe)
    with sent_to(messages.append):
        child = warm_start_recipe(recipe, ["model.dropout=0.05", "seed=1"], parent)
    assert child.model.activation == parent.recipe.model.activation and "another activation" not in str(messages)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["silu", "swiglu"])
def test_a_run_records_its_constants_and_is_loaded_drawn_exported_and_paired_with_them(tiny_recipe, tmp_path, name):
    recipe = tiny_recipe("gpt", budget={"steps": 2}, model={"init_std": 0.1})
    run, gelu = train(recipe, f"model.activation.name={name}", MATCHED), train(recipe, MATCHED)
    k, c = scale = Scale(**run.info["recipe"]["model"]["activation"]["matched_scale"])
    model, _ = actbench.load(run.folder)
    assert model.layers[0].feed_forward.activation.matched_scale == scale != UNSCALED
    np.testing.assert_allclose(slot_curves(run)[0].final, c * F.silu(k * torch.tensor(X)), atol=1e-5)
    export_model(run, tmp_path / "exported")
    exported = transformers.AutoModelForCausalLM.from_pretrained(tmp_path / "exported", trust_remote_code=True)
    tokens = torch.arange(20)[None]
    torch.testing.assert_close(exported(tokens).logits, model(tokens), atol=1e-4, rtol=1e-4)
    (comparison,) = compare_runs([run, gelu], "gelu").pretraining
    assert (comparison.activation, comparison.pairs) == (f"{name} (matched scale)", 1)
    assert gelu.recipe.model.activation_scale == "as_written", "it is GELU's own run"
