"""NAME(option=...) means the same wherever a user names an activation."""

import json
from pathlib import Path

import pytest

import actbench
from actbench.activations import canonical, create, expand, get, has_coefficients, option_problems
from actbench.activations.notation import name_and_options
from actbench.activations.swapping.record import SwapRecord
from actbench.analysis.approximation import check_request, fit_once
from actbench.cli import activations, bench
from actbench.config import load_recipe
from actbench.config.approximation import ApproximationSection
from actbench.config.placement import activation_spec, find_copy
from actbench.study import load_study
from support import fake_runs
from support.faults import refusal
from support.rows import found

STUDY = """
name: orders
title: Two orders
baseline: poly_norm(order=2)
experiments:
  - recipe: femto/gpt
    axes: {model.activation.name: [poly_norm(order=2), poly_norm(order=4)]}
"""


@pytest.mark.parametrize(
    ("text", "name", "options"),
    [
        ("raf()", "raf", {}),
        ("raf(degrees=(3, 2), init='a (1).py:f')", "raf", {"degrees": [3, 2], "init": "a (1).py:f"}),
        ("a (1).py:f", "a (1).py:f", {}),
        ("a (1).py:f(p=-2)", "a (1).py:f", {"p": -2}),
        ("a.py:f(p=true, q=False, r=null, s='true')", "a.py:f", {"p": True, "q": False, "r": None, "s": "true"}),
    ],
)
def test_a_name_is_parted_from_its_options(text, name, options):
    assert name_and_options(text) == (name, options)


@pytest.mark.parametrize("text", ["raf(3)", "raf(init=relu)", "raf(a=1", "raf(a=1, a=2)", "raf(**{})", "raf(a={1})"])
def test_anything_but_literal_options_is_refused(text):
    assert "options are given as in" in refusal(create, text)


def test_an_option_is_given_once():
    assert create("poly_norm(order=2)", norm="l2").weight.shape == (2,)
    assert "'order' is given twice" in refusal(create, "poly_norm(order=2)", order=4)


@pytest.mark.parametrize("function", [canonical, expand, has_coefficients, option_problems])
def test_functions_of_a_name_and_options_take_them_in_parentheses(function):
    assert function("poly_norm(order=2)", {"norm": "l2"}) == function("poly_norm", {"order": 2, "norm": "l2"})


def test_wrong_parentheses_are_a_problem_of_the_name():
    ((key, message, _),) = option_problems("raf(3)", {})
    assert key == "name" and "options are given as in" in message


def test_a_class_is_found_without_options(write):
    assert "give only the name here" in refusal(get, f"{write('def f(x, p=2): return x**p', 'mine.py')}:f(p=3)")


@pytest.mark.parametrize("outer", ["glu", "polycom"])
def test_an_inner_activation_takes_parentheses_too(outer):
    apart = {"inner": "poly_norm", "inner_options": {"order": 2}}
    assert name_and_options(f"{outer}(inner='poly_norm(order=2)')") == (outer, apart)
    assert create(outer, inner="poly_norm(order=2)").inner.weight.shape == (2,)
    changes = [f"model.activation.name={outer}", "model.activation.inner=poly_norm(order=2)"]
    assert load_recipe(Path("femto/gpt"), changes).model.activation.options == apart
    assert "given twice" in refusal(create, outer, inner="poly_norm(order=2)", inner_options={"order": 4})


def test_a_recipe_has_the_options_as_keys(write):
    file = write("extends: femto/gpt\nmodel:\n  activation:\n    name: poly_norm(order=2, norm='l2')", "r.yaml")
    changes = ["model.activation.order=4", "model.activation_overrides=[{layers: 1, name: poly_relu(order=2)}]"]
    model = load_recipe(file, changes).model
    assert model.activation == activation_spec("poly_norm(order=4, norm='l2')")
    assert model.activation_overrides[0].spec.model_dump() == {"name": "poly_relu", "order": 2}
    for wrong in ("model.activation.name=raf(degree=3)", "model.activation.name=raf(3)"):
        assert refusal(load_recipe, file, [wrong]).startswith(f"--set {wrong}: ")


def test_a_study_and_a_comparison_find_their_baseline(write, tmp_path):
    jobs = load_study(write(STUDY, "study.yaml")).jobs
    assert [job.recipe.model.activation.options for job in jobs] == [{"order": 2}, {"order": 4}]
    runs = [fake_runs.pretrain(tmp_path, "raf", options={"init": init}) for init in ("relu", "silu")]
    assert found(runs, "raf(init='silu')") == "raf (init=silu)"


def test_an_option_at_its_default_names_the_same_runs(tmp_path):
    runs = [fake_runs.pretrain(tmp_path, "poly_norm", options=each) for each in ({}, {"order": 2})]
    assert found(runs, "poly_norm(order=3)") == "poly_norm"
    assert found(runs, "poly_norm(order=2, norm='rms')") == "poly_norm (order=2)"


def test_a_filter_does_not_mistake_parentheses_for_another_name(tmp_path):
    fake_runs.pretrain(tmp_path, "poly_norm", options={"order": 2})
    assert "model.activation.order=2" in refusal(actbench.runs, "activation!='poly_norm(order=2)'", tmp_path)


@pytest.mark.slow
def test_commands_pass_a_required_option_on(write, capsys, tmp_path, monkeypatch):
    def printed(command, *arguments, **options):
        command(*arguments, **options, as_json=True)
        return json.loads(capsys.readouterr().out)

    name = f"{write('def steep(x, slope: float): return (slope * x).tanh()', 'steep.py')}:steep"
    text = f"{name}(slope=2)"
    assert printed(activations.show, text) == printed(activations.show, name, ["slope=2"])
    assert printed(activations.fit, text, degrees="1,1")["numerator"][1] > 2
    assert text in str(printed(bench.activations, [text], dtypes="fp32", modes="eager", shapes="4x8", rounds=2))
    check_request(ApproximationSection(activations=(text,)))
    assert fit_once("square", text, 4, [0], tmp_path).activation == text

    checked = []
    monkeypatch.setattr("actbench.activations.custom.check.check", lambda *given: checked.append(given) or [])
    assert printed(activations.check, [text])["activations"][0]["name"] == text
    assert checked == [(name, {"slope": 2})]


def test_parentheses_do_not_hide_an_import_path_in_what_is_stored():
    name = "torch.nn:Softsign()"
    assert "nor kept in the run" in refusal(find_copy, name, Path)
    assert "unknown activation" in refusal(SwapRecord(slot="act", name=name, options={}, fitted={}, width=4).build)
    record = SwapRecord(slot="act", name="glu", options={"inner": name}, fitted={}, width=4)
    assert "unknown activation" in refusal(record.build)
