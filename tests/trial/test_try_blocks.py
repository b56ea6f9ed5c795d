"""Before training, `actbench try` says how it builds a block, or refuses it and says what to type."""

import pytest

from actbench import try_activations
from actbench.messages import sent_to
from actbench.trial.checks import check_trial
from actbench.trial.request import Trial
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
def test_a_function_that_returns_a_block_is_sized_as_a_class_is():
    said = said_first(Trial((f"{FILE}:sequential",), block=True))
    assert "expansion=4" in said and "warning" not in said


@pytest.mark.slow
def test_a_field_that_a_config_would_derive_is_named():
    option = 'config={"cells": "d_ff"}'
    assert option in refusal(lambda: check_trial(Trial((f"{FILE}:Derived",), block=True)))
    assert "warning" not in said_first(Trial((f"{FILE}:Derived({option})",), block=True))


@pytest.mark.slow
def test_a_block_of_another_size_gets_a_remedy_first_and_no_verdict_last(tiny_recipe, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("actbench.study.launchers.open_launcher", lambda name, runs, folder, options: Here(runs))
    options = {"against": "gelu", "block": True, "recipe": tiny_recipe("gpt", budget={"steps": 1}), "seeds": 2}
    with sent_to((messages := []).append):
        summary = try_activations(f"{FILE}:Growth(growth=4.0)", **options)
    assert "to choose growth" in "\n".join(map(str, messages))
    assert summary.results[1].standing == "no verdict" and "more parameters" in summary.advice[0]
