"""One set of runs gets one answer from `try`, a study's table, its claim, `runs test`, `compare` and `verdict`."""

import csv
import json
from itertools import product
from pathlib import Path

import numpy as np
import pytest
from safetensors.numpy import save_file

from actbench import try_activations
from actbench.analysis import reasons
from actbench.analysis.compare import compare
from actbench.analysis.grids import GRID_SEED
from actbench.analysis.plan import PlannedRuns
from actbench.analysis.results import compare_runs
from actbench.analysis.rows import Comparison
from actbench.report.ending import ending
from actbench.store import claim as claim_folder
from actbench.store import list_runs
from actbench.study import open_study, run_study
from actbench.training.pretrain import Pretraining
from support import fake_runs
from support.commands import command
from support.rows import preregistered, reported, screen
from support.studies import Here, MadeUp, experiment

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
BLOCK = {"name": f"{fake_runs.OWN}:Mine", "replaces_block": True}

# The commands through which each reason can arise. Only a study has controls, and `try` has no downstream jobs. A
# study and `try` plan their seeds, and `try` needs two. A cohort's runs share a budget, which others' logs need not.
ON_PRETRAINING = {"study", "runs test", "compare", "try"}
COMMANDS = {
    "failed_runs": {*ON_PRETRAINING, "runs compare", "verdict"},
    "failed_control": {"study"},
    "constant_answers": {"study", "runs test", "runs compare"},
    "outdated_runs": {*ON_PRETRAINING, "runs compare"},
    "unequal_sizes": {*ON_PRETRAINING, "runs compare", "verdict"},
    "unequal_budgets": {"verdict"},
    "unequal_conditions": {*ON_PRETRAINING, "runs compare"},
    "one_pretrained_model": {"study", "runs test"},
    "trained_on_evaluation_data": {"study", "runs test", "runs compare"},
    "gain_from_biases": {*ON_PRETRAINING, "runs compare"},
    "overfitted": {*ON_PRETRAINING, "runs compare", "verdict"},
    "lr_at_edge_of_grid": ON_PRETRAINING,
    "seeds_to_come": {"study", "try"},
    "too_few_seeds": {"study", "runs test", "compare", "runs compare", "verdict"},
}


def reasons_of(command_name):
    return [name for name, commands in COMMANDS.items() if command_name in commands]


def rewrite(run, info=None, summary=None):
    """Replaces keys in a finished run's files."""
    (run.folder / "run.json").write_text(json.dumps(run.info | (info or {})), encoding="utf-8")
    with claim_folder(run.folder) as writer:
        writer.commit(run.summary | (summary or {}))


def spoil(run, name):
    """Changes a finished pre-training run of GELU or RAF, so that the reason with this name applies."""
    recipe, is_raf = dict(run.info["recipe"]), run.activation == "raf"
    if name == "failed_runs" and is_raf and run.seed == 0:
        (run.folder / "manifest.json").unlink()
        with claim_folder(run.folder) as writer:
            writer.fail("out of memory")
    elif name == "outdated_runs":  # a recipe without `start` is from a version that computed the z-loss wrongly
        recipe.pop("start", None)
        experts = {"experts": 4, "top_k": 2, "d_expert": 16, "router_z": 0.001}
        rewrite(run, {"recipe": recipe | {"model": recipe["model"] | {"moe": experts, "d_ff": None}}})
    elif name == "unequal_sizes" and is_raf:
        rewrite(run, {"model": run.info["model"] | {"parameters": 500_000}})
    elif name == "unequal_conditions":
        environment = run.info["environment"] | {"processor": f"the one of {run.activation}"}
        rewrite(run, {"recipe": recipe | {"budget": {"minutes": 1.0}}, "environment": environment})
    elif name == "gain_from_biases" and is_raf:  # a GPT's own block has no biases
        weights = {"layers.0.feed_forward.up.weight": np.zeros((2, 2)), "layers.0.feed_forward.up.bias": np.zeros(2)}
        save_file(weights, run.folder / "model.safetensors")
        block = recipe["model"]["activation"] | BLOCK
        rewrite(run, {"recipe": recipe | {"model": recipe["model"] | {"activation": block}}})
    elif name == "overfitted":
        row = {"kind": "validation", "step": 1, "tokens": 1, "seconds": 1.0, "loss": 4.0, "perplexity": 54.6}
        (run.folder / "metrics.jsonl").write_text(json.dumps(row) + "\n", encoding="utf-8")
        rewrite(run, {"data": run.info["data"] | {"splits": {"train": {"tokens": run.summary["tokens"] // 2}}}})


def family_for(name):
    return "gpt" if name in ("gain_from_biases", "outdated_runs") else "bert"


def results_with(name):
    """Writes runs to which the reason applies. Returns their results in a study that claims the last comparison."""
    n_seeds = 1 if name in ("one_pretrained_model", "too_few_seeds") else 3
    parents, plan = fake_runs.pairs(RUNS, seeds=n_seeds, family=family_for(name), **SMALL), {}
    for run in parents:
        spoil(run, name)
    if name == "failed_control":
        fake_runs.over_seeds(RUNS, {"gelu": [5.1, 4.9, 5.0]}, name="brief", layers=1, steps=5)
        plan = {"controls": {"bert-nano": "brief"}}
    elif name == "seeds_to_come":
        planned = tuple(PlannedRuns("bert-nano", label, False, tuple(range(6))) for label in ("gelu", "raf"))
        plan = {"planned_runs": planned, "not_begun": 6}
    elif name == "constant_answers":
        for parent in parents:
            rewrite(fake_runs.finetune(RUNS, parent), summary={"constant_answer": {"dev": parent.activation == "raf"}})
    elif name == "one_pretrained_model":
        for parent, seed in product(parents, range(3)):
            fake_runs.finetune(RUNS, parent, finetune_seed=seed)
    elif name == "trained_on_evaluation_data":
        for parent in parents:
            rewrite(fake_runs.perplexity(RUNS, parent), summary={"trained_share": 0.5})
    elif name == "lr_at_edge_of_grid":
        for activation in ("gelu", "raf"):
            fake_runs.grid(RUNS, activation, {1e-3: 5.0, 2e-3: 5.1}, **SMALL)

    runs = [run for run in list_runs(RUNS) if run.seed != GRID_SEED]
    tuning_runs = [run for run in list_runs(RUNS) if run.seed == GRID_SEED]
    last = last_of(compare_runs(runs, "gelu"))
    claim = {"activation": last.activation, "model": "bert-nano", "task": last.setup.task or None}
    study = preregistered({**claim, "measure": last.setup.metric.name}, **plan)
    return reported(Path("report"), runs, study, tuning_runs=tuning_runs)


def last_of(results):
    return [each for each in results.comparisons if each.role != "control"][-1]


def reason_in(name, comparison):
    reason = getattr(reasons, name)(comparison)
    assert reason
    return reason


def test_each_reason_for_no_verdict_has_its_commands():
    assert [check.__name__ for _, check in reasons.REASONS] == list(COMMANDS)


@pytest.mark.slow
@pytest.mark.parametrize("name", reasons_of("study"))
def test_every_view_of_stored_runs_gives_the_same_reason_for_no_verdict(name, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    results = results_with(name)
    last = last_of(results)
    reason = reason_in(name, last)

    (finding,) = json.loads(Path("report/tables.json").read_text("utf-8"))["claim"]["findings"]
    assert (finding["verdict"], finding["why"]) == ("cannot be judged", reason)
    assert reason in screen(results) and reason in Path("report/report.md").read_text("utf-8").replace("\\", "")
    if "runs test" in COMMANDS[name]:
        assert json_of("runs", "test")["tables"][-1]["rows"][-1]["reason"] == reason
    if "compare" in COMMANDS[name]:
        assert json_of("compare")["tables"][0]["rows"][-1]["reason"] == reason
    if "runs compare" in COMMANDS[name]:
        a, b = (side[0] for side in (last.baseline_observations, last.observations))
        (alone,) = compare([a, b], [Comparison(last.setup, b.activation, a.activation)])
        (row,) = json_of("runs", "compare", a.run.folder, b.run.folder)["comparisons"]
        assert row["reason"] == reason_in(name, alone)


@pytest.mark.slow
@pytest.mark.parametrize("name", reasons_of("try"))
def test_try_gives_the_reason_and_recommends_nothing(name, tiny_recipe, monkeypatch, tmp_path):
    def loss(recipe):
        gain = (0.5 + fake_runs.NOISE[recipe.seed % 6]) * (recipe.model.activation.name == "raf")
        return 5 - gain - recipe.optimizer.lr

    launcher = MadeUp(RUNS, loss, lambda run: spoil(run, name))
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("actbench.study.launchers.open_launcher", lambda *_: launcher)
    monkeypatch.setattr("actbench.report.page.write_report", lambda *_: None)
    monkeypatch.setattr("actbench.study.graph.MAX_EXTENSIONS", 1)
    monkeypatch.setattr("actbench.trial.stages.seconds_of_step", lambda *_: 1.0)
    recipe, live = tiny_recipe(family_for(name), model={"n_layers": 1}), []
    options = {"against": "gelu", "recipe": recipe, "seeds": 3, "thorough": name == "lr_at_edge_of_grid"}
    summary = try_activations("raf", **options, on_progress=live.append if name == "seeds_to_come" else None)

    if name == "seeds_to_come":  # it applies only to the table that is shown during training
        rows = [row.values for progress in live for table in progress.tables for row in table.rows]
        assert [row["reason"] for row in rows if row["pairs"] == 2][-1] == "only 2 of its 3 planned seeds are finished"
        return
    raf, facts = summary.results[-1], summary.facts()
    assert facts["results"][-1]["reason"] == reason_in(name, raf.as_written)
    assert reason_in(name, raf.deciding) in facts["advice"][0] and not facts["training_lines"]
    assert raf.as_written.reason in [row["reason"] for row in json_of("runs", "test")["tables"][-1]["rows"]]


@pytest.mark.slow
@pytest.mark.parametrize("name", reasons_of("verdict"))
def test_verdict_gives_the_reason_that_the_logs_show(name, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    results = results_with(name)
    last, paths = last_of(results), ["report/tables/runs.csv"]
    if name in ("overfitted", "unequal_budgets"):  # the table of runs has no curves and no steps
        paths = ["gelu", "raf"]
        for each in (*last.observations, *last.baseline_observations):
            first, epochs = (4.0, 2) if name == "overfitted" else (6.0, 2 + (each.activation == "raf"))
            Path(each.activation).mkdir(exist_ok=True)
            log = f"epoch 1 val_loss {first}\nepoch {epochs} val_loss {each.value}\n"
            Path(each.activation, f"seed{each.seed}.log").write_text(log)
    reason = json_of("verdict", *paths)["results"][-1]["reason"]
    if name == "unequal_budgets":
        assert reason.startswith("the budgets are unequal: 3 epochs against 2")
    else:  # with a single seed, it does not pair the runs
        assert reason.replace("on each side", "paired") == reason_in(name, last)
