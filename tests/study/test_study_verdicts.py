"""`study run` ends with a table of verdicts, and the study `reproduce` is planned so that it can give them."""

import json
import re
from pathlib import Path

import pytest

from actbench.analysis.plan import PlannedComparison
from actbench.analysis.results import compare_runs
from actbench.study import load_study
from support import fake_runs
from support.commands import command
from support.faults import refusal
from support.rows import judged, preregistered, screen
from support.studies import carry_out, experiment


def test_a_finished_study_prints_its_verdicts_and_json_keeps_its_keys(study_file, tiny_recipe, tmp_path):
    tiny_recipe("gpt", budget={"steps": 3}, model={"n_layers": 1})
    path = study_file(experiments=[experiment("gpt.yaml", ["gelu", "relu"])])
    carry_out(path)
    arguments = ("study", "run", path, "--runs", tmp_path / "runs")
    printed = command(*arguments, check=0).stdout
    assert re.search(r"relu .* too few seeds", printed)
    assert set(json.loads(command(*arguments, "--json", check=0).stdout)) == {"report", "finished", "failed"}


def test_a_higher_loss_is_worse_and_a_higher_score_is_better(tmp_path):
    runs = fake_runs.pairs(tmp_path, shift=0.05)
    for parent in list(runs):
        score = 0.6 if parent.activation == "gelu" else 0.7 + parent.seed / 100
        runs.append(fake_runs.finetune(tmp_path, parent, "sst2", score=score))
    results = compare_runs(runs, "gelu", preregistered({"text": "RAF wins.", "activation": "raf"}))
    assert [each.verdict for each in results.comparisons] == ["worse", "better"]
    assert re.search(r"RAF wins\. .* nats +refuted", screen(results))


@pytest.mark.slow
def test_a_models_verdicts_come_before_the_next_model_trains(study_file, tiny_recipe):
    for family in ("gpt", "bert"):
        tiny_recipe(family, name=family, budget={"steps": 2}, model={"n_layers": 1})
    path = study_file(experiments=[experiment(file, ["gelu", "relu"]) for file in ("gpt.yaml", "bert.yaml")])
    events = []
    outcome = carry_out(path, on_progress=lambda ended: events.append(ended.done), on_verdicts=events.append)
    early = events.pop(2)
    assert events == [1, 2, 3, 4]  # the last model's verdicts are the study's
    final = [each.mean for each in outcome.results.comparisons if each.setup.model == "gpt"]
    assert [row.values["difference"]["mean"] for row in early.rows] == final


def test_a_claim_is_judged_against_its_rival(tmp_path):
    losses = {"gelu": [5.0] * 6, "swiglu": [4.8] * 6, "raf": [4.9 + noise for noise in fake_runs.NOISE[:6]]}
    runs = fake_runs.over_seeds(tmp_path, losses)
    extra = (PlannedComparison(activation="raf", against="swiglu"),)
    verdicts = [judged(runs, comparisons=extra, against=rival).verdict for rival in (None, "gelu", "swiglu")]
    assert verdicts == ["supported", "supported", "refuted"]
    without_rival = judged([run for run in runs if run.activation != "swiglu"], comparisons=extra, against="swiglu")
    assert without_rival.verdict == "cannot be judged" and "no finished run with swiglu" in without_rival.sentences[0]


def test_a_claims_rival_must_be_in_a_comparison(study_file, tiny_recipe):
    tiny_recipe("gpt")
    keys = {
        "experiments": [experiment("gpt.yaml", ["gelu", "relu", "raf"], range(6))],
        "claims": [{"text": "RAF wins.", "activation": "raf", "against": rival} for rival in (None, "relu")],
    }
    assert "add {activation: raf, against: relu} to comparisons" in refusal(load_study, study_file(**keys))
    assert load_study(study_file(**keys, comparisons=[{"activation": "raf", "against": "relu"}])).jobs


def test_reproduce_has_six_fresh_pairs_for_each_claim():
    loaded = load_study(Path("reproduce"))
    seeds = {}
    for job in loaded.jobs:
        seeds.setdefault((job.recipe.name, job.recipe.model.activation.name), []).append(job.recipe.seed)
    assert {(claim.model, claim.activation, claim.against) for claim in loaded.study.claims} == {
        ("bert-femto-local", "raf", None),
        ("gpt-femto", "poly_relu", None),
        ("gpt-femto", "poly_norm", None),
        ("gpt-femto", "poly_relu", "swiglu"),
        ("gpt-femto", "poly_norm", "swiglu"),
        ("moe-femto", "poly_norm", "swiglu"),
    }
    first_seeds = {"gpt-femto": 10, "bert-femto-local": 50, "moe-femto": 80}
    for claim in loaded.study.claims:
        fresh = [first_seeds[claim.model] + pair for pair in range(6)]
        assert seeds[claim.model, claim.activation] == seeds[claim.model, claim.against or "gelu"] == fresh
