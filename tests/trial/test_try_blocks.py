"""What can get no verdict is not trained without saying, first and last, what to type."""

from dataclasses import replace

import pytest

from actbench import try_activations
from actbench.messages import sent_to
from actbench.trial.checks import check_trial
from actbench.trial.request import Trial
from actbench.trial.results.advice import _gain_with_biases, _sizes_differ
from actbench.trial.settings import SHORT_RECIPES
from support.faults import refusal
from support.paths import ROOT
from support.studies import Here

FILE = ROOT / "tests/support/sized_blocks.py"


def said_first(trial):
    with sent_to((messages := []).append):
        check_trial(trial)
    return "\n".join(messages)


@pytest.mark.slow
def test_the_size_is_printed_for_each_width():
    said = said_first(Trial((f"{FILE}:Gated",), block=True, sizes=2))
    assert "width of 64: neurons=168" in said and "width of 128: neurons=344" in said
    assert "no verdict" not in said


@pytest.mark.slow
@pytest.mark.parametrize(
    ("trial", "change"),
    [
        (Trial((f"{FILE}:Fixed",), block=True), "model.d_ff=192"),
        (Trial(("relu",), (f"{FILE}:Fixed",), block=True), "model.d_ff=192"),
        (Trial(("swiglu",), changes=("model.ffn_width=fixed",)), "model.ffn_width=matched"),
    ],
)
def test_the_warning_ends_with_a_change_that_ends_it(trial, change):
    said = said_first(trial)
    assert "will get no verdict" in said and said.endswith(f"--set {change})")
    assert "no verdict" not in said_first(replace(trial, changes=(change,)))


@pytest.mark.slow
def test_a_ladder_is_not_told_to_set_what_it_refuses():
    said = said_first(Trial((f"{FILE}:Fixed",), recipe=SHORT_RECIPES["muon"], block=True, ladder=True))
    assert "take `d_ff`" in said and "--set" not in said


def test_too_few_seeds_are_named_before_the_training():
    assert said_first(Trial(("relu",), seeds=5)).endswith("give --seeds 6)")
    assert "--seeds" not in said_first(Trial(("relu",), seeds=6))


@pytest.mark.slow
def test_a_block_whose_default_is_another_width_is_told_the_option():
    option = 'n_in="d_model"'
    assert f"give {option})" in refusal(check_trial, Trial((f"{FILE}:OtherDefaults",), block=True))
    assert "warning" not in said_first(Trial((f"{FILE}:OtherDefaults({option})",), block=True))


@pytest.mark.slow
def test_a_block_that_cannot_learn_at_all_is_refused():
    assert "requires_grad=True" in refusal(check_trial, Trial((f"{FILE}:Frozen",), block=True))
    assert "warning" not in said_first(Trial((f"{FILE}:Frozen(in_part=True)",), block=True))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "remedy"),
    [("TwoSwitches", "give first_bias=False, last_bias=False)"), ("BiasedGate", "with biases in --against)")],
)
def test_the_remedy_for_biases_removes_all_of_them_and_nothing_else(name, remedy):
    assert said_first(Trial((f"{FILE}:{name}",), block=True)).endswith(remedy)


@pytest.mark.slow
def test_the_last_lines_repeat_the_remedies(tiny_recipe, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("actbench.study.launchers.open_launcher", lambda name, runs, folder, options: Here(runs))
    blocks = (f"{FILE}:Growth(growth=4.0)", f"{FILE}:Gated(with_bias=True)")
    recipe = tiny_recipe("gpt", budget={"steps": 1})
    first = said_first(Trial(blocks, recipe=recipe, block=True))
    summary = try_activations(blocks, against="gelu", block=True, recipe=recipe, seeds=2)
    too_large, biased = (next(result for result in summary.results if result.text == text) for text in blocks)
    assert too_large.standing == "other size"
    assert "to choose growth" in first and "to choose growth" in _sizes_differ(too_large, "gelu")
    assert "has biases that gelu lacks" in first and first.endswith("give with_bias=False)")
    assert "give with_bias=False" in _gain_with_biases(biased, "gelu")


@pytest.mark.slow
def test_a_function_that_returns_a_block_is_sized_as_a_class_is():
    said = said_first(Trial((f"{FILE}:sequential",), block=True))
    assert "expansion=4" in said and "warning" not in said


@pytest.mark.slow
def test_a_field_that_a_config_would_derive_is_named():
    option = 'config={"cells": "d_ff"}'
    assert option in refusal(lambda: check_trial(Trial((f"{FILE}:Derived",), block=True)))
    assert "warning" not in said_first(Trial((f"{FILE}:Derived({option})",), block=True))
