"""The names of torch.nn and transformers are known, and an installed activation is found by its import path."""

import sys
from importlib.metadata import EntryPoint, EntryPoints

import pytest
import torch
from torch import nn

from actbench.activations import code_hash, create
from actbench.activations.custom.fingerprint import _cached_fingerprint
from actbench.analysis.curves import slot_curves
from actbench.config.placement import find_copy, short_name
from actbench.evaluation.load import load
from actbench.nn.build import activation_slots
from actbench.store import Run
from actbench.store.archive import export, import_archive
from support.commands import command
from support.faults import refusal
from support.pretraining import train

X = torch.linspace(-12, 12, 97)
NOT_ELEMENT_WISE = {"GLU", "LogSoftmax", "MultiheadAttention", "Softmax", "Softmax2d", "Softmin"}


@pytest.mark.parametrize("name", sorted(set(nn.modules.activation.__all__) - NOT_ELEMENT_WISE))
def test_torchs_activations_are_known_in_either_case(name):
    options = {"threshold": 0.5, "value": -1.0} if name == "Threshold" else {}
    expected = getattr(nn, name)(**options).eval()(X)
    for spelling in (name, name.lower(), f"torch.nn.{name}", f"torch.nn:{name}"):
        torch.testing.assert_close(create(spelling, **options).eval()(X), expected)


def test_the_names_of_transformers_give_its_functions():
    from transformers.activations import ACT2CLS, ACT2FN

    for name in ACT2CLS:
        expected = ACT2CLS[name](dtype=torch.float32) if name == "xielu" else ACT2FN[name]
        torch.testing.assert_close(create(name)(X), expected(X), msg=name)
        assert code_hash(name) is None


def test_library_names_take_options_go_inside_others_and_are_suggested():
    assert create("hardtanh", max_val=2.0)(X).max() == 2
    torch.testing.assert_close(create("glu", inner="log_sigmoid")(X, X), X.sigmoid().log() * X)
    assert create("rrelu").draws
    assert "did you mean 'hardswish'?" in refusal(create, "hardswsh")
    torch.testing.assert_close(create("torch.nn.functional.softplus")(X), create("softplus")(X))


@pytest.fixture
def package(tmp_path, monkeypatch):
    """An importable module `theirs`, which has not been imported."""
    (tmp_path / "site-packages").mkdir()
    file = tmp_path / "site-packages" / "theirs.py"
    file.write_text("def double(x):\n    return 2 * x\n")
    monkeypatch.syspath_prepend(file.parent)
    yield file
    sys.modules.pop("theirs", None)


def test_a_run_by_import_path_needs_trust_like_any_other_code(package, tiny_recipe, tmp_path):
    run = train(tiny_recipe("gpt"), "model.activation.name=theirs.double", "budget.steps=1")
    assert short_name(run.activation) == short_name("theirs.double") == "double"
    assert activation_slots(load(run))["layers.0"](torch.ones(1)) == 2
    export([run], tmp_path / "runs.tar")
    import_archive(tmp_path / "runs.tar", tmp_path / "imported")
    del sys.modules["theirs"]
    assert "not allowed to run" in refusal(load, Run(tmp_path / "imported" / run.id))
    assert "theirs" not in sys.modules


def test_another_version_of_the_installed_code_makes_a_new_run(package):
    before = code_hash("theirs:double")
    package.write_text("def double(x):\n    return x + x\n")
    assert code_hash("theirs:double") != before


@pytest.mark.slow
@pytest.mark.parametrize("name", ["theirs:double", "plugged"])
def test_a_run_opens_with_changed_installed_code_only_once_that_is_accepted(package, tiny_recipe, monkeypatch, name):
    plug_in = EntryPoint("plugged", "theirs:double", "actbench.activations")
    monkeypatch.setattr("actbench.activations.registry.plugins", lambda: EntryPoints([plug_in]))
    run = train(tiny_recipe("gpt"), f"model.activation.name={name}", "budget.steps=1")
    assert slot_curves(run)
    package.write_text("def double(x):\n    return x + x\n")
    assert "has changed since" in refusal(load, run) == refusal(slot_curves, run)
    command("runs", "trust", "--updated-code", run.folder)
    assert slot_curves(run) and load(run)
    package.write_text("def double(x):\n    return 3 * x\n")
    assert "has changed since" in refusal(slot_curves, run)


@pytest.mark.slow
def test_a_run_is_neither_reused_nor_loaded_after_a_package_has_changed_its_function(package, tiny_recipe, write):
    def install(code):
        package.write_text(f"def double(x):\n    return {code}\n")
        sys.modules.pop("theirs", None)
        _cached_fingerprint.cache_clear()  # as in a new process

    write("def mine(x):\n    import theirs\n    return theirs.double(x).relu()\n", "mine.py")
    arguments = tiny_recipe("gpt"), "model.activation.name=mine.py:mine", "budget.steps=1"
    run = train(*arguments)
    install("x + x")
    assert train(*arguments).id == run.id and load(run)
    install("2.1 * x  # a longer file")
    assert "computes other values than when" in refusal(load, run) == refusal(train, *arguments)
    command("runs", "trust", "--updated-code", run.folder)
    assert load(run)


@pytest.mark.parametrize("name", ["nn.SELU", "F.selu"])
def test_a_name_as_code_spells_it_gets_the_known_name_as_a_hint(name):
    assert "did you mean 'selu'?" in refusal(create, name)


def test_an_import_path_in_a_runs_record_is_never_imported(package, tmp_path):
    assert "neither installed as a plug-in nor kept" in refusal(find_copy, "theirs:double", tmp_path.joinpath)
    for name, option in (("glu", "inner"), ("polycom", "inner"), ("raf", "init"), ("rbf", "init")):
        assert "cannot name an activation by its import path" in refusal(create, name, **{option: "theirs:double"})
    assert "theirs" not in sys.modules
    assert find_copy("activation-12345678/../../a.py:f", tmp_path.joinpath) == f"{tmp_path / 'a.py'}:f"
