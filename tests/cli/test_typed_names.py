"""An activation may be typed as a paper spells it, and by its name alone. A formula gets a true message."""

import json
from pathlib import Path

import pytest
import torch
from torch import nn

import actbench
from actbench.activations import Activation, available, create, get, register, registry
from actbench.activations.spelling import is_formula
from actbench.activations.swapping.record import SwapRecord
from actbench.config import load_recipe
from actbench.config.approximation import ApproximationSection
from actbench.config.placement import find_copy
from actbench.report.spelling import SPELLINGS
from actbench.study import Changes, load_study, open_study
from actbench.study.selection import select
from actbench.trial import run as trials
from actbench.verdict.summary import summarise
from support import fake_runs
from support.commands import command
from support.faults import refusal
from support.rows import found

GPT = Path("femto/gpt")
STUDY = """
name: spelt
title: As in the papers
baseline: GELU
comparisons: [{activation: PolyNorm, against: SwiGLU}]
claims: [{text: It is better., activation: PolyNorm, against: SwiGLU}]
experiments:
  - recipe: femto/gpt
    axes: {seed: [0, 1, 2, 3, 4, 5], model.activation: [gelu, SwiGLU, PolyNorm]}
"""


def activation(recipe, *changes):
    return load_recipe(recipe, changes).model.activation.model_dump()


@pytest.mark.parametrize(
    ("typed", "plain"),
    [
        ("RAF", "raf"),
        ("PolyReLU", "poly_relu"),
        ("polynorm(order=2)", "poly_norm(order=2)"),
        ("ReLU²", "relu2"),
        ("Swish-β", "swish_beta"),
        ("GLU(inner='PolyReLU(order=2)')", "glu(inner='poly_relu(order=2)')"),
        ("RBF(init='ReLU2')", "rbf(init='relu2')"),
    ],
)
def test_every_way_to_type_a_name_gives_the_same_recipe(write, typed, plain):
    expected = load_recipe(GPT, [f"model.activation.name={plain}"])
    assert load_recipe(GPT, [f"model.activation.name={typed}"]) == expected
    assert load_recipe(GPT, [f"model.activation={typed}"]) == expected
    assert load_recipe(write(f"extends: femto/gpt\nmodel:\n  activation: {typed}", "r.yaml")).model == expected.model
    assert type(create(typed)) is type(create(plain))


def test_inherited_options_stay_with_their_activation_in_any_spelling(write):
    base = write("extends: femto/gpt\nmodel:\n  activation: {name: PolyNorm, order: 2}", "base.yaml")
    assert activation(write("extends: base.yaml\nmodel:\n  activation: raf", "r.yaml")) == {"name": "raf"}
    assert activation(base, "model.activation=poly_norm") == {"name": "poly_norm", "order": 2}
    assert activation(base, "model.activation=PolyReLU", "model.activation.order=4") == {
        "name": "poly_relu",
        "order": 4,
    }
    changes = ["model.activation_overrides=[{layers: 0, name: RAF}]"]
    assert load_recipe(base, changes).model.activation_overrides[0].name == "raf"
    wrong = write("extends: base.yaml\nmodel:\n  activation: raff", "wrong.yaml")
    assert refusal(load_recipe, wrong).startswith("wrong.yaml:3: ")


@pytest.mark.parametrize("key", ["activation", "activation.name", "Activations"])
def test_a_key_without_its_section_is_found(key):
    assert "did you mean 'model.activation'?" in refusal(load_recipe, GPT, [f"{key}=swiglu"])


def test_a_study_takes_the_spellings_in_all_its_parts(write):
    loaded = load_study(write(STUDY, "study.yaml"))
    (claim,), (pair,) = loaded.study.claims, loaded.study.comparisons
    assert [job.recipe.model.activation.name for job in loaded.jobs[:3]] == ["gelu", "swiglu", "poly_norm"]
    assert loaded.study.baseline == "gelu"
    assert (claim.activation, claim.against) == (pair.activation, pair.against) == ("poly_norm", "swiglu")
    assert "lists its own values" in refusal(load_study, Path("study.yaml"), Changes(("model.activation=raf",)))
    assert ApproximationSection(activations=("PolyReLU(order=2)",)).activations == ("poly_relu(order=2)",)


def test_only_takes_the_spellings(write, tmp_path, tiny_recipe):
    study = STUDY.replace("femto/gpt", str(tiny_recipe("gpt")))
    graph = open_study(write(study, "study.yaml"), tmp_path / "runs")
    assert {node.activation for node in select(graph, ["SwiGLU"]).nodes} == {"gelu", "swiglu"}


def test_a_verdict_finds_its_baseline_in_any_spelling(write):
    rows = [f"{name},{seed},{3 + seed / 10 + len(name) / 100}" for name in ("raf", "poly_norm") for seed in range(3)]
    table = write("\n".join(["function,seed,val_loss", *rows]), "runs.csv")
    summary = summarise([table], baseline="PolyNorm", metric=None, better=None, by=None)
    assert {each.against for each in summary.comparisons} == {"poly_norm"}


def test_what_a_figure_calls_an_activation_can_be_typed():
    for name, spelling in SPELLINGS.items():
        assert get(spelling) is get(name) or hasattr(nn, spelling), spelling


def test_a_trial_is_the_same_in_any_spelling(monkeypatch, tmp_path):
    def stop(trial, machine):
        raise StopIteration(trial.name)

    monkeypatch.setattr(trials, "plan_trial", stop)
    names = set()
    for typed, against in (("PolyNorm", "SwiGLU"), ("poly_norm", "swiglu")):
        with pytest.raises(StopIteration) as stopped:
            trials.try_activations(typed, against=against, recipe=GPT, folder=tmp_path)
        names.add(stopped.value.value)
    assert len(names) == 1


def test_stored_runs_are_found_in_any_spelling(tmp_path):
    def selected(where):
        return sorted(actbench.runs(where, tmp_path)["activation"])

    runs = [fake_runs.pretrain(tmp_path, name) for name in ("gelu", "poly_norm", "raf")]
    assert found(runs, "PolyNorm(order=3)") == found(runs, "PolyNorm") == "poly_norm"
    assert selected("activation=PolyNorm or activation=GELU") == ["gelu", "poly_norm"]
    assert selected("activation!=RAF") == ["gelu", "poly_norm"]

    runs.append(fake_runs.pretrain(tmp_path, f"{fake_runs.OWN}:RAF", finished=False))
    assert (selected("activation=RAF"), selected("activation=raf")) == (["RAF"], ["raf"]), "the exact name wins"


def test_a_name_that_is_known_as_typed_keeps_its_meaning(write, monkeypatch):
    available()
    monkeypatch.setattr(registry, "_registered", dict(registry._registered))

    @register("PolyNorm")
    class Mine(Activation):
        def compute(self, x):
            return x.tanh()

    assert get("PolyNorm") is Mine and get("poly_norm") is not Mine
    base = write("extends: femto/gpt\nmodel:\n  activation: poly_norm(order=2)", "base.yaml")
    assert activation(base, "model.activation=PolyNorm") == {"name": "PolyNorm"}
    assert "unknown activation" in refusal(get, "POLYNORM"), "it could be either"
    assert isinstance(create("PReLU"), nn.PReLU) and not isinstance(create("prelu"), nn.PReLU)


def test_a_missing_plug_in_of_a_saved_model_is_not_taken_for_a_built_in_one():
    assert "neither installed as a plug-in" in refusal(find_copy, "PolyNorm", Path)
    assert "install the plug-in" in refusal(SwapRecord(slot="a", name="PolyNorm", options={}, fitted={}, width=4).build)


def test_commands_and_swap_take_the_spellings():
    assert json.loads(command("activations", "show", "PolyNorm", "--json").stdout)["name"] == "poly_norm"
    model = nn.Sequential(nn.Linear(2, 8), nn.GELU(), nn.Linear(8, 2))
    actbench.swap(model, "PolyReLU", where="1", sample=torch.ones(3, 2), from_scratch=True)
    assert model[1].name == "poly_relu"


def test_formulas_are_told_from_names():
    formulas = (
        "x**3 | x² | 2x | -x | max(0, x) | F.gelu(x) | x/(1+exp(-x)) | lambda t: t.relu() | gelu*relu | y = sin(u)"
        " | x.sigmoid() | gelu(X)"
    )
    names = "gellu | my-x | a.py:f | a b/c.py:f(p=2) | m:f | m.f | raf(init=x) | raf(3) | raf(range=[-2*3, 6]) | runs/a"
    assert [text for text in formulas.split(" | ") if not is_formula(text)] == []
    assert [text for text in names.split(" | ") if is_formula(text)] == []


@pytest.mark.parametrize("formula", ["x * tanh(x)", "x^2"])
@pytest.mark.parametrize(
    "words",
    [
        "try {} --recipe femto/gpt",
        "try raf --against {} --recipe femto/gpt",
        "recipe check femto/gpt --set model.activation={}",
        "recipe check femto/gpt --set model.activation=glu --set model.activation.inner={}",
        "recipe check femto/gpt --set model.activation=raf --set model.activation.init={}",
        "activations show {}",
        "activations check {}",
        "activations fit --target {}",
        "analyze approximation --activations {}",
        "bench activations {}",
        "plot activations gelu {}",
    ],
)
def test_a_formula_gets_the_way_to_a_file(words, formula, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    error = command(*(word.format(formula) for word in words.split()), check=2).stderr
    assert f"'{formula}' is a formula" in error and "mine.py:f" in error


@pytest.mark.parametrize("words", ["", "try", "pretrain", "eval", "finetune glue", "plot activations"])
def test_h_is_help(words):
    assert command(*words.split(), "-h").stdout == command(*words.split(), "--help").stdout != ""
