"""One set of runs gets one answer from `try`, a study's table, its claim, `runs test` and `verdict`."""

import csv
import json
from pathlib import Path

import pytest

from actbench.study import open_study, run_study
from actbench.training.pretrain import Pretraining
from support.commands import command
from support.studies import Here, experiment

NOISE = (1.0, -1.2, 0.8, -0.9, 1.1, -0.8, 0.0)
NAN = float("nan")


def json_of(*words):
    return json.loads(command(*words, "--json").stdout)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("differences", "verdict", "is_below_margin", "on_claim"),
    [
        ([-0.0012 + noise / 2000 for noise in NOISE], "better", True, "supported"),
        ([-0.02 + noise / 2000 for noise in NOISE], "better", False, "supported"),
        ([noise / 2000 for noise in NOISE], "level", False, "not supported"),
        ([-0.02 + noise / 2000 for noise in NOISE[:6]] + [NAN], "runs failed", False, "cannot be judged"),
    ],
    ids=["a tiny gain", "a gain", "no difference", "a divergence"],
)
def test_every_command_gives_the_same_answer(
    tiny_recipe, study_file, monkeypatch, tmp_path, differences, verdict, is_below_margin, on_claim
):
    def loss(self, **_):
        return 3.0 + (differences[self.recipe.seed] if self.recipe.model.activation.name == "raf" else 0.0)

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(Pretraining, "_validation_loss", loss)
    monkeypatch.setattr("actbench.study.launchers.open_launcher", lambda name, runs, folder, options: Here(runs))
    monkeypatch.setattr("actbench.trial.results.summary.measure_units", lambda *_: {})
    monkeypatch.setattr("actbench.report.sections.Contents.sections", lambda *_: [])
    recipe = tiny_recipe("gpt", budget={"steps": 1}, model={"n_layers": 1})
    words = ["try", "raf", "--against", "gelu", "--recipe", recipe, "--seeds", len(NOISE), "--json"]
    tried = json.loads(command(*words, check=1 if verdict == "runs failed" else 0).stdout)

    claim = {"text": "RAF is better.", "activation": "raf"}
    path = study_file(claim=claim, experiments=[experiment("gpt.yaml", seeds=range(len(NOISE)))])
    graph, launcher = open_study(path, Path("runs")), Here(Path("runs"))
    table = run_study(graph, launcher).verdicts
    assert not launcher.tasks, "the study has the trial's runs"

    with Path("results.csv").open("w", newline="") as file:
        writer = csv.writer(file)
        writer.writerow(["activation", "seed", "val_loss"])
        for run in graph.known():
            writer.writerow([run.activation, run.seed, run.summary["validation_loss"] if run.manifest else NAN])

    rows = [
        tried["results"][1],
        table.rows[0].values,
        json_of("runs", "test")["tables"][-1]["rows"][0],
        json_of("verdict", "results.csv")["results"][1],
    ]
    for row in rows:
        assert (row["activation"], row["verdict"], row["below_margin"]) == ("raf", verdict, is_below_margin)
        assert (row["p"], row["reason"]) == (pytest.approx(rows[0]["p"]), rows[0]["reason"])
    assert json.loads((graph.folder / "tables.json").read_text("utf-8"))["claim"]["verdict"] == on_claim
    assert bool(tried["training_lines"]) == (verdict == "better" and not is_below_margin)
