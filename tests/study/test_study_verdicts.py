"""`study run` ends with a table of verdicts, and `make reproduce` is planned so that it can give them."""

import json
import re
from pathlib import Path

from actbench.analysis.claims import Claim
from actbench.report.page import StudyText, write_report
from actbench.study import load_study
from support import fake_runs
from support.commands import command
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
    monkeypatch.setattr("actbench.report.sections.Contents._draw", lambda *_, **__: None)
    monkeypatch.setattr("actbench.report.sections.Contents.sections", lambda *_: [])
    runs = fake_runs.pairs(tmp_path, shift=0.05)
    for parent in list(runs):
        score = 0.6 if parent.activation == "gelu" else 0.7 + parent.seed / 100
        runs.append(fake_runs.finetune(tmp_path, parent, "sst2", score=score))
    text = StudyText("Title", "", (Claim(text="RAF wins.", activation="raf"),))
    table = write_report(tmp_path / "report", text, runs, "gelu")
    verdicts = {row.values["result"]: row.values["verdict"] for row in table.rows}
    assert verdicts == {"validation loss": "worse", "sst2 (stand-in)": "better"}
    assert "Claim: RAF wins. Refuted." in table.to_text()


def test_reproduce_has_six_fresh_pairs_for_each_claim():
    loaded = load_study(Path("reproduce"))
    seeds = {}
    for job in loaded.jobs:
        seeds.setdefault((job.recipe.name, job.recipe.model.activation.name), []).append(job.recipe.seed)
    assert {claim.activation for claim in loaded.study.claims} == {"raf", "poly_relu", "poly_norm"}
    fresh = {"gpt-femto": [10, 11, 12, 13, 14, 15], "bert-femto-local": [50, 51, 52, 53, 54, 55]}
    for claim in loaded.study.claims:
        assert seeds[claim.model, claim.activation] == seeds[claim.model, "gelu"] == fresh[claim.model]
