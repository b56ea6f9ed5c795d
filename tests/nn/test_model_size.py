"""Models are equally large, or equally costly, whatever the activation; and their sizes are counted right."""

import pytest

from actbench import activations
from actbench.activations.cost import flops_per_element
from actbench.config import load_recipe
from actbench.config.model import ActivationOverride
from actbench.errors import BadInput
from actbench.nn.build import activation_slots, build, slot_widths
from actbench.nn.size import size
from actbench.nn.width import excess_parameters, ffn_width, widths
from support.model_sections import LENGTH, VOCABULARY, act, bert_section, gpt_section
from support.paths import ROOT


@pytest.mark.parametrize("layout", ["gpt2", "llama"])
@pytest.mark.parametrize(("d_model", "d_ff", "gated"), [(128, 512, 344), (768, 3072, 2048), (2048, 8256, 5504)])
def test_gated_blocks_have_the_widths_in_use_and_as_many_parameters(layout, d_model, d_ff, gated):
    section = gpt_section(layout=layout, d_model=d_model, d_ff=d_ff, activation=act("swiglu"))
    facts = size(section, 1000, 64)
    assert facts["d_ff"] == gated and facts["parameters_ratio_to_gelu"] == pytest.approx(1, abs=0.01)
    assert {ffn_width(section, act(name)) for name in ("relu", "raf", "poly_norm")} == {d_ff}


def test_a_width_counts_coefficients_and_fits_their_groups_unless_it_is_fixed():
    assert ffn_width(gpt_section(d_model=64, d_ff=512), act("raf", sharing="channel")) == 472  # 138 a column, not 128
    section = gpt_section(d_model=512, d_ff=2048)
    assert ffn_width(section, act("raf", sharing=32)) == 2048 and ffn_width(section, act("raf", sharing=48)) == 2064
    assert ffn_width(section, act("glu", inner="raf", inner_options={"sharing": 7})) % 7 == 0
    assert ffn_width(gpt_section(ffn_width="fixed"), act("swiglu")) == 64


@pytest.mark.parametrize("name", ["raf", "poly_norm_glu"])
def test_flops_are_matched_as_nearly_as_a_multiple_of_8_can(name):
    section = gpt_section(d_model=64, d_ff=512, ffn_width="matched_flops")

    def cost(name, width):
        activation = activations.create(name, width=width)
        return (6 if activation.gated else 4) * 64 * width + flops_per_element(activation) * width

    width = ffn_width(section, act(name))
    missed = {w: abs(cost(name, w) - cost("gelu", 512)) for w in (width - 8, width, width + 8)}
    assert min(missed, key=lambda w: missed[w]) == width
    facts = size(section.model_copy(update={"activation": act(name)}), 100, 16)
    assert facts["ffn_flops_ratio_to_gelu"] == pytest.approx(cost(name, width) / cost("gelu", 512), rel=1e-12)


def test_layers_of_different_kinds_have_widths_of_their_own():
    kinds = (ActivationOverride(layers="1", name="swiglu"), ActivationOverride(slot="pooler", name="raf"))
    section = bert_section(n_layers=3, activation_overrides=kinds)
    model, facts = build(section, VOCABULARY, LENGTH, seed=0), size(section, VOCABULARY, LENGTH)
    assert facts["d_ff"] == [64, 40, 64] and facts["activation_parameters"] == 10
    assert slot_widths(model) == {"layers.0": 64, "layers.1": 40, "layers.2": 64, "pooler": 32}
    assert facts["parameters"] == sum(p.numel() for p in model.parameters())


def test_an_activation_knows_the_width_it_sees():
    overrides = (ActivationOverride(slot="pooler", name="raf", sharing="channel"),)
    section = bert_section(activation=act("raf", sharing=4), activation_overrides=overrides)
    slots = activation_slots(build(section, VOCABULARY, LENGTH, seed=0))
    assert [(slot.numerator.shape[0], slot.width) for slot in slots.values()] == [(4, 64), (4, 64), (32, 32)]


def test_an_activation_that_cannot_be_built_is_named_by_its_slot():
    with pytest.raises(BadInput, match=r"layers\.0, raf\.sharing: 7 groups do not divide a width of"):
        widths(gpt_section(activation=act("raf", sharing=7), ffn_width="fixed"))
    with pytest.raises(BadInput, match=r"the activation of layers\.0: no such file"):
        widths(gpt_section(activation=act("no.py:Mine")))


def test_flops_count_every_matrix_where_it_works():
    qkv, rest = 3 * 32 * 32, 32 * 32 + 2 * 32 * 64
    block, attention = 6 * (qkv + rest), 12 * LENGTH * 32
    facts = size(gpt_section(), VOCABULARY, LENGTH)["flops_per_token"]
    assert facts == 2 * (block + attention) + 6 * 32 * VOCABULARY
    last_block_and_head = 6 * (qkv + 0.25 * (rest + 32 * 32 + 32 * VOCABULARY)) + 0.25 * attention
    facts = size(bert_section(mask_fraction=0.25), VOCABULARY, LENGTH)["flops_per_token"]
    assert facts == block + attention + last_block_and_head


@pytest.mark.parametrize(
    ("recipe", "name", "total", "active"),
    [
        ("polycom/dense-paper-swiglu", "swiglu", 1_345_423_360, None),
        ("polycom/dense-paper", "poly_norm", 1_345_423_456, None),
        ("polycom/moe-paper", "swiglu", 6_919_161_856, 1_282_017_280),
        ("polycom/moe-paper", "poly_norm", 6_919_161_920, 1_282_017_344),
    ],
)
def test_the_papers_models_are_as_large_as_they_say(recipe, name, total, active):
    """OLMoE: 6.92 B parameters, 1.28 B of them active."""
    loaded = load_recipe(ROOT / "recipes" / f"{recipe}.yaml", [f"model.activation.name={name}"])
    facts = size(loaded.model, loaded.tokenizer.vocab_size, loaded.batch.length)
    assert (facts["parameters"], facts.get("active_parameters")) == (total, active)


def test_experts_are_matched_as_blocks_are_and_counted_without_memory():
    section = gpt_section(d_model=64, d_ff=None, moe={"experts": 64, "top_k": 8, "d_expert": 1536})
    assert ffn_width(section, act("swiglu")) == 1024
    assert ffn_width(section, act("poly_norm")) == ffn_width(section, act("relu2")) == 1536
    by_channel = act("raf", sharing="channel")
    separate = section.model_copy(update={"moe": section.moe.model_copy(update={"activation_sharing": "expert"})})
    assert ffn_width(section, by_channel) > ffn_width(separate, by_channel), "coefficients once a layer or an expert"
    moe = {"experts": 256, "top_k": 8, "d_expert": 3072}
    large = gpt_section(n_layers=61, d_model=7168, n_heads=128, moe=moe, d_ff=None)
    assert size(large, 130_000, 4096)["parameters"] > 6e11  # 2.6 TB


@pytest.mark.parametrize(("width", "excess"), [(512, 0), (516, 0), (520, 8 / 512), (640, 1 / 4)])
def test_a_block_has_too_many_parameters_only_beyond_what_rounding_explains(width, excess):
    matched = gpt_section(layout="llama", d_model=128, d_ff=512)  # without biases
    assert excess_parameters(matched, act("relu"), width) == pytest.approx(excess)
    assert excess_parameters(matched.model_copy(update={"ffn_width": "fixed"}), act("relu"), width) == 0
