"""The arguments that size a block get the values that match it, at each width. Nothing else of it changes."""

import pytest

from actbench.activations import canonical
from actbench.evaluation.load import load
from actbench.legacy.corrected import as_trained, correction_tags
from actbench.nn.build import skeleton
from actbench.nn.size import size
from actbench.nn.width import _refine_width
from actbench.store import Run
from actbench.training.block_notes import describe_blocks
from support.commands import command
from support.model_sections import act, gpt_section
from support.paths import ROOT

FILE = ROOT / "tests/support/sized_blocks.py"


def section(name, width=64, ffn_width="matched", **options):
    block = act(f"{FILE}:{name}", replaces_block=True, **options)
    return gpt_section(activation=block, d_model=width, d_ff=4 * width, ffn_width=ffn_width)


def inner_width(model):
    return model.layers[-1].feed_forward.block.module.wo.in_features


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "width", "values"),
    [
        ("Times", 64, "times=4"),
        ("ThreeTimes", 64, "times=4"),
        ("RoundedUp", 64, "multiple_of=8"),
        ("RoundedUp", 128, "multiple_of=8"),
        ("Gated", 64, "neurons=168"),
        ("Growth", 64, "growth=2.625"),
        ("Growth", 128, "growth=2.6875"),
        ("Tiled", 64, "tile=8, growth=2.625"),
        ("TwoThirds", 96, "tile=8, stretch=1"),
        ("RequiredField", 64, "config.times=4"),
        ("OptionalField", 64, "config.times=4"),
        ("Stacked", 64, "neurons=32"),
    ],
)
def test_the_values_that_match_it_are_used_and_printed(name, width, values):
    model = section(name, width)
    assert f"  chosen to match the parameter count at a width of {width}: {values}" in describe_blocks(model)
    facts = size(model, 512, 8)
    assert facts["parameters_ratio_to_gelu"] == pytest.approx(1, abs=0.01)
    assert facts["ffn_flops_ratio_to_gelu"] == pytest.approx(1, abs=0.1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "options", "expected"),
    [
        ("NearlyRight", {}, 170),
        ("Growth", {"growth": 4.0}, 256),
        ("Growth", {"resize_block": False}, 256),
        ("Growth", {"ffn_width": "fixed"}, 256),
        ("Tiled", {"growth": 2.6}, 256),
        ("Bypass", {}, 128),
    ],
)
def test_a_size_that_is_right_or_asked_for_stays_and_so_does_a_rank(name, options, expected):
    model = section(name, **options)
    assert inner_width(skeleton(model, 9, 9)) == expected
    assert "resized" not in correction_tags(model, model.activation)


@pytest.mark.parametrize(("code", "expected"), [("1f", 256), ("1f+corrected", 256), ("1f+corrected+resized", 168)])
def test_a_stored_run_keeps_its_size(code, expected):
    assert inner_width(skeleton(as_trained(section("Growth"), {"layers.0": code}), 9, 9)) == expected


def test_an_exponent_is_not_tried_at_values_that_would_fill_the_memory():
    model = skeleton(section("Tree"), 9, 9)
    assert inner_width(model) == 32 and model.layers[0].feed_forward.block.module.deepest <= 8


def test_an_option_for_a_required_size_is_recorded_in_its_annotated_type():
    assert repr(canonical(f"{FILE}:Times", {"replaces_block": True, "times": 2.0})["times"]) == "2"


@pytest.mark.slow
def test_a_resized_run_is_loaded_and_trained_further(tiny_recipe, tmp_path):
    recipe = tiny_recipe("gpt", budget={"steps": 1}, model={"activation": section("Growth").activation.model_dump()})
    command("pretrain", "-r", recipe, "--runs", tmp_path / "first")
    (parent,) = tmp_path.glob("first/*-growth-*")
    command("pretrain", "-r", recipe, "--runs", tmp_path / "second", "--from", parent, "--set", "model.dropout=0.2")
    (child,) = tmp_path.glob("second/*-growth-*")
    assert inner_width(load(Run(parent))) == inner_width(load(Run(child))) == 40


def test_the_search_in_finer_steps_finds_the_width_that_matches():
    assert _refine_width(96, lambda width: (width - 101) / 10, gpt_section()) == 101
