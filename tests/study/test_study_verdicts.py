"""`study run` ends with a table of verdicts, and the study `reproduce` is planned so that it can give them."""

import json
import re
from pathlib import Path

import pytest

from actbench.analysis.claims import Claim, judge
from actbench.analysis.comparisons import PlannedComparison, compare_runs
from actbench.report.claims import claim_text
from actbench.report.page import StudyText, write_report
from actbench.study import load_study
from support import fake_runs
from support.commands import command
from support.faults import refusal
from support.studies import carry_out, experiment


def test_a_finished_study_prints_its_verdicts_and_json_keeps_its_keys(study_file, tiny_recipe, tmp_path):
    tiny_recipe("gpt", budget={"steps": 3}, model={"n_layers": 1})
    path = study_file(experiments=[experiment("gpt.yaml", ["gelu", "relu"])])
    carry_out(path)
    arguments = ("study", "run", path, "--runs", tmp_path / "runs")
    printed = command(*arguments, check=0).stdout
    assert re.search(r"validation loss +relu +gelu +1 .* too few seeds", printed)
    assert set(json.loads(command(*arguments, "--json", check=0).stdout)) == {"report", "finished", "failed"}


def test_a_higher_loss_is_worse_and_a_higher_score_is_better(tmp_path, monkeypatch):
    monkeypatch.setattr("actbench.report.sections.Contents.sections", lambda *_: [])
    runs = fake_runs.pairs(tmp_path, shift=0.05)
    for parent in list(runs):
        score = 0.6 if parent.activation == "gelu" else 0.7 + parent.seed / 100
        runs.append(fake_runs.finetune(tmp_path, parent, "sst2", score=score))
    text = StudyText("Title", "", (Claim(text="RAF wins.", activation="raf"),))
    table = write_report(tmp_path / "report", text, runs, "gelu")
    verdicts = {row.values["result"]: row.values["verdict"] for row in table.rows}
    assert verdicts == {"validation loss": "worse", "sst2 (stand-in)": "better"}
    assert re.search(r"RAF wins\. .* nats +refuted", table.to_text())


@pytest.mark.slow
def test_a_models_verdicts_come_before_the_next_model_trains(study_file, tiny_recipe):
    for family in ("gpt", "bert"):
        tiny_recipe(family, name=family, budget={"steps": 2}, model={"n_layers": 1})
    path = study_file(experiments=[experiment(file, ["gelu", "relu"]) for file in ("gpt.yaml", "bert.yaml")])
    events = []
    outcome = carry_out(path, on_progress=lambda ended: events.append(ended.done), on_verdicts=events.append)
    early = events.pop(2)
    assert events == [1, 2, 3, 4]  # the last model's verdicts are the study's
    assert list(early.rows) == [row for row in outcome.verdicts.rows if row.values["model"] == "gpt"]


def test_a_claim_is_judged_against_its_rival(tmp_path):
    losses = {"gelu": [5.0] * 6, "swiglu": [4.8] * 6, "raf": [4.9 + noise for noise in fake_runs.NOISE[:6]]}
    runs = fake_runs.over_seeds(tmp_path, losses)
    stated = [PlannedComparison(activation="raf", against="swiglu")]
    family = compare_runs(runs, "gelu", stated=stated)
    claims = [Claim(text="RAF wins.", activation="raf", against=rival) for rival in (None, "gelu", "swiglu")]
    assert [judge(claim, family)[0] for claim in claims] == ["supported", "supported", "refuted"]
    without_rival = compare_runs([run for run in runs if run.activation != "swiglu"], "gelu", stated=stated)
    verdict, (finding,) = judge(claims[-1], without_rival)
    assert verdict == "cannot be judged" and "no finished run with swiglu" in finding.why


def test_a_card_says_that_not_supported_means_inconclusive(tmp_path):
    losses = {"gelu": [5.0] * 6, "raf": [4.9, 5.1] * 3}
    family = compare_runs(fake_runs.over_seeds(tmp_path, losses), "gelu")
    card = claim_text(Claim(text="RAF wins.", activation="raf"), family)
    assert card.verdict == "not supported" and card.word == "inconclusive"
    assert "nats. Measured at 434,856 parameters after 200 steps (1.9 tokens per parameter)." in card.brief
    tuned = [fake_runs.finetune(tmp_path, run, "cola") for cohort in family.cohorts for run in cohort.runs]
    on_task = claim_text(Claim(text="RAF wins.", activation="raf", task="cola"), compare_runs(tuned, "gelu"))
    assert "Measured at 434,856 parameters after 200 steps (1.9 tokens per parameter)." in on_task.brief
    very_short = compare_runs(fake_runs.over_seeds(tmp_path / "short", losses, steps=4), "gelu")
    assert "(0.038 tokens per parameter)." in claim_text(Claim(text="RAF wins.", activation="raf"), very_short).brief


def test_a_claims_rival_must_be_in_a_comparison(study_file, tiny_recipe):
    tiny_recipe("gpt")
    keys = {
        "experiments": [experiment("gpt.yaml", ["gelu", "relu", "raf"], range(6))],
        "claims": [{"text": "RAF wins.", "activation": "raf", "against": rival} for rival in (None, "relu")],
    }
    assert "add {activation: raf, against: relu} to comparisons" in refusal(load_study, study_file(**keys))
    assert load_study(study_file(**keys, comparisons=[{"activation": "raf", "against": "relu"}])).jobs


def test_the_first_screen_has_the_learned_functions_in_place_of_what_the_figure_shows(tmp_path, monkeypatch):
    monkeypatch.setattr("actbench.report.sections.Contents.sections", lambda *_: [])
    runs = [*fake_runs.pairs(tmp_path), fake_runs.pretrain(tmp_path, "relu")]
    write_report(tmp_path, StudyText("Title", ""), runs, "gelu")
    page = (tmp_path / "report.html").read_text()
    assert 'aria-label="Learned activations"' in page and "better than gelu" not in page
    assert page.index("relu against gelu has no verdict") < page.index("<svg")
    assert "better than gelu" in (tmp_path / "report.md").read_text()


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
