"""One set of runs gets one answer from `try`, a study's table, its claim, `runs test`, `compare` and `verdict`."""

import csv
import json
from pathlib import Path

import numpy as np
import pytest
from safetensors.numpy import save_file

from actbench.analysis import reasons
from actbench.analysis.grids import GRID_SEED
from actbench.analysis.results import compare_runs
from actbench.report.ending import ending
from actbench.store import claim as claim_folder
from actbench.store import list_runs
from actbench.study import open_study, run_study
from actbench.training.pretrain import Pretraining
from support import fake_runs
from support.commands import command
from support.rows import preregistered, reported, screen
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
        ([-0.02, -0.0201], "better", False, "supported"),
    ],
    ids=["a tiny gain", "a gain", "no difference", "a divergence", "two seeds"],
)
def test_every_command_gives_the_same_answer(
    tiny_recipe, study_file, monkeypatch, tmp_path, differences, verdict, is_below_margin, on_claim
):
    def loss(self, **_):
        return 3.0 + (differences[self.recipe.seed] if self.recipe.model.activation.name == "raf" else 0.0)

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(Pretraining, "_validation_loss", loss)
    monkeypatch.setattr("actbench.study.launchers.open_launcher", lambda name, runs, folder, options: Here(runs))
    monkeypatch.setattr("actbench.report.page.sections", lambda *_: [])
    recipe = tiny_recipe("gpt", budget={"steps": 1}, model={"n_layers": 1})
    words = ["try", "raf", "--against", "gelu", "--recipe", recipe, "--seeds", len(differences), "--json"]
    tried = json.loads(command(*words, check=1 if verdict == "runs failed" else 0).stdout)

    claim = {"text": "RAF is better.", "activation": "raf"}
    path = study_file(claim=claim, experiments=[experiment("gpt.yaml", seeds=range(len(differences)))])
    graph, launcher = open_study(path, Path("runs")), Here(Path("runs"))
    table, *_ = ending(run_study(graph, launcher).results)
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
        json_of("compare")["tables"][0]["rows"][1],
        json_of("verdict", "results.csv")["results"][1],
    ]
    for row in rows:
        assert (row["activation"], row["verdict"], row["below_margin"]) == ("raf", verdict, is_below_margin)
        assert (row["p"], row["reason"]) == (pytest.approx(rows[0]["p"]), rows[0]["reason"])
    assert json.loads((graph.folder / "tables.json").read_text("utf-8"))["claim"]["verdict"] == on_claim
    assert bool(tried["training_lines"]) == (verdict == "better" and not is_below_margin)


SMALL = {"layers": 1, "steps": 20}
RUNS = Path("runs")


def rewrite(run, info=None, summary=None):
    """Replaces keys in a finished run's files."""
    (run.folder / "run.json").write_text(json.dumps(run.info | (info or {})), encoding="utf-8")
    with claim_folder(run.folder) as writer:
        writer.commit(run.summary | (summary or {}))


def pairs(**more):
    return fake_runs.pairs(RUNS, **SMALL, **more)


def failed_runs():
    fake_runs.failed_copy(fake_runs.pretrain(RUNS, "raf", 6, finished=False, **SMALL))
    pairs()


def constant_answers():
    tuned = [fake_runs.finetune(RUNS, parent) for parent in pairs()]
    rewrite(tuned[-1], summary={"constant_answer": {"dev": True}})


def outdated_runs():
    """A recipe without the key `start` is from a version that initialised this model wrongly."""
    for run in pairs():
        model = run.info["recipe"]["model"] | {"ffn_in_std": "as_released"}
        rewrite(run, {"recipe": run.info["recipe"] | {"model": model}})


def unequal_sizes():
    for run in pairs()[6:]:
        rewrite(run, {"model": run.info["model"] | {"parameters": 500_000}})


def unequal_conditions():
    pairs()
    fake_runs.grid(RUNS, "raf", {5e-4: 5.1, 1e-3: 5.0, 2e-3: 5.1}, **SMALL)


def one_pretrained_model():
    for parent in pairs(seeds=1):
        for seed in range(3):
            fake_runs.finetune(RUNS, parent, finetune_seed=seed)


def trained_on_evaluation_data():
    on_text = [fake_runs.perplexity(RUNS, parent) for parent in pairs()]
    rewrite(on_text[0], summary={"trained_share": 0.5})


def gain_from_biases():
    """The user's block has biases, which a GPT's own block lacks."""
    weights = {"layers.0.feed_forward.up.weight": np.zeros((2, 2)), "layers.0.feed_forward.up.bias": np.zeros(2)}
    for run in pairs(family="gpt")[6:]:
        save_file(weights, run.folder / "model.safetensors")
        model = run.info["recipe"]["model"] | {"activation": BLOCK}
        rewrite(run, {"recipe": run.info["recipe"] | {"model": model}})


def overfitted():
    for run in pairs():
        data = run.info["data"] | {"splits": {"train": {"tokens": run.summary["tokens"] // 10}}}
        rewrite(run, {"data": data}, {"train_loss": 1.0})


def lr_at_edge_of_grid():
    pairs()
    for name in ("gelu", "raf"):
        fake_runs.grid(RUNS, name, {1e-3: 5.0, 2e-3: 5.1}, **SMALL)


def too_few_seeds():
    pairs(seeds=1)


BLOCK = {"name": f"{fake_runs.OWN}:Mine", "replaces_block": True}
CASES = [failed_runs, constant_answers, outdated_runs, unequal_sizes, unequal_conditions, one_pretrained_model]
CASES += [trained_on_evaluation_data, gain_from_biases, overfitted, lr_at_edge_of_grid, too_few_seeds]
# Only a study has controls and planned seeds, and only other trainers' logs can have unequal budgets.
ELSEWHERE = {"failed_control", "seeds_to_come", "unequal_budgets"}


def test_each_reason_for_no_verdict_has_a_case():
    assert {check.__name__ for _, check in reasons.REASONS} == {case.__name__ for case in CASES} | ELSEWHERE


@pytest.mark.slow
@pytest.mark.parametrize("write_runs", CASES)
def test_every_view_of_stored_runs_gives_the_same_reason_for_no_verdict(write_runs, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    write_runs()
    runs = [run for run in list_runs(RUNS) if run.seed != GRID_SEED]
    tuning_runs = [run for run in list_runs(RUNS) if run.seed == GRID_SEED]
    last = compare_runs(runs, "gelu", tuning_runs=tuning_runs).comparisons[-1]
    reason = getattr(reasons, write_runs.__name__)(last)

    claim = {"activation": last.activation, "measure": last.setup.metric.name, "task": last.setup.task or None}
    results = reported(Path("report"), runs, preregistered(claim), tuning_runs=tuning_runs)
    (finding,) = json.loads(Path("report/tables.json").read_text("utf-8"))["claim"]["findings"]
    assert reason and (finding["verdict"], finding["why"]) == ("cannot be judged", reason)
    assert reason in screen(results) and reason in Path("report/report.md").read_text("utf-8").replace("\\", "")
    assert json_of("runs", "test")["tables"][-1]["rows"][-1]["reason"] == reason
    if last.setup.is_pretraining:
        assert json_of("compare")["tables"][0]["rows"][-1]["reason"] == reason
