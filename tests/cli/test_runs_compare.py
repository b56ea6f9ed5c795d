"""`runs compare` and `runs test`: whether two runs are a pair, and whether a difference over seeds is real."""

import json

import pytest
from scipy import stats

from actbench.analysis.two_runs import side_by_side
from actbench.cli.options import find_runs
from actbench.config.reading.resolve import read_recorded
from support import fake_runs
from support.commands import command
from support.fake_runs import finetune, pretrain
from support.faults import refusal


def test_a_pair_differs_in_the_activation_alone(tmp_path):
    older, newer = pretrain(tmp_path, "gelu", loss=4.0), pretrain(tmp_path, "raf", loss=3.75)
    newer.info["recipe"] = read_recorded(newer.info["recipe"], "").model_dump(mode="json")  # with all defaults
    result = side_by_side(older, newer)
    assert result["pair"] and result["recipe"] == [{"key": "model.activation.name", "a": "gelu", "b": "raf"}]
    assert result["why"] == "a pair: raf against gelu" and "the same run twice" in refusal(side_by_side, older, older)
    tuned = side_by_side(finetune(tmp_path, older, score=0.5), finetune(tmp_path, newer, score=0.75))
    assert tuned["pair"] and {r["key"]: r["difference"] for r in tuned["results"]}["scores.dev.accuracy"] == 0.25


def test_the_reason_why_runs_are_no_pair(tmp_path):
    for other, why in (
        ({"activation": "raf", "seed": 1}, "the seeds differ too"),
        ({"seed": 1}, "one activation, with other seeds"),
        ({"name": "twin"}, "one activation, trained twice"),
        ({"activation": "raf", "recipe": {"optimizer": {"lr": 2e-3}}}, "they also differ in optimizer.lr"),
    ):
        result = side_by_side(pretrain(tmp_path), pretrain(tmp_path, **other))
        assert (result["pair"], result["why"]) == (False, f"not a pair: {why}")


def test_the_rate_of_the_coefficients_is_not_called_another_activation(tmp_path):
    tuned = (finetune(tmp_path, pretrain(tmp_path, "raf"), settings={"activation_lr": lr}) for lr in (1e-4, 1e-2))
    assert side_by_side(*tuned)["why"] == "a pair: raf (activation_lr=0.01) against raf (activation_lr=0.0001)"


def test_a_run_of_the_same_id_in_another_folder_is_not_dropped_silently(tmp_path, capsys):
    here, there = (pretrain(tmp_path / machine) for machine in "ab")
    assert len(find_runs([str(here.folder), here.id, str(there.folder)], here.folder.parent)) == 1
    assert capsys.readouterr().err.count("left out") == 1


def test_machines_and_text_are_compared(tmp_path):
    a, b = pretrain(tmp_path, "gelu"), pretrain(tmp_path, "raf", finished=False)
    b.info["environment"]["libraries"]["torch"] = "2.13.0"
    b.info["hardware"]["precision"], b.info["data"]["hash"] = "bf16", "0ther"
    result = side_by_side(a, b)
    assert [row["key"] for row in result["environment"]] == ["hardware.precision", "environment.libraries.torch"]
    assert result["why"].startswith("not a pair: they also differ in data, hardware.precision; ")
    assert result["why"].endswith("is not finished (interrupted)") and not result["results"]


def test_compare_prints_tables_or_json(tmp_path):
    a, b = pretrain(tmp_path, "gelu", loss=4.0, steps=500), pretrain(tmp_path, "raf", loss=3.75)
    rows = [line.split() for line in command("runs", "compare", a.folder, b.folder).stdout.splitlines()]
    assert ["budget.steps", "500", "200"] in rows and ["validation_loss", "4.0000", "3.7500", "−0.2500"] in rows
    assert json.loads(command("runs", "compare", a.folder, b.folder, "--json").stdout)["pair"] is False


def test_runs_are_paired_by_seed_each_once_and_without_the_tuning_runs_of_a_grid(tmp_path):
    losses = {"gelu": (5.00, 5.02, 4.98), "raf": (4.94, 4.97, 4.93)}
    runs = fake_runs.over_seeds(tmp_path, losses) + [pretrain(tmp_path, name, 10**6) for name in losses]
    folders = [run.folder for run in (*runs, runs[0])]
    done = command("runs", "test", *folders, "--difference", "0.02", "--power", "0.9", "--json")
    _, differences = json.loads(done.stdout)["tables"]
    assert "tried the points of a grid" in done.stderr
    p_value = stats.ttest_rel(losses["raf"], losses["gelu"]).pvalue
    assert differences["rows"][0]["difference"]["p_value"] == pytest.approx(p_value)
    assert differences["rows"][0]["seeds_needed"]["difference"] == 0.02 and "90% power" in str(differences["notes"])


def test_an_expression_selects_what_is_tested_and_bad_options_are_refused(tmp_path):
    runs = fake_runs.pairs(tmp_path, seeds=2)
    for run in runs:
        finetune(tmp_path, run)
        fake_runs.perplexity(tmp_path, run)
    words = ["runs", "test", "--runs", tmp_path, "--difference", "0.02"]
    assert "some text" in command(*words, "--where", "kind=evaluate").stdout
    for options, message in {
        "": "both losses (nats) and task scores (points)",
        "--difference -1 --power 1.5": "-1 is not a positive number (as in 0.01)\n--power: 1.5",
        "--grid rate": "--grid: 'rate' cannot be chosen",
        "--baseline gleu": "did you mean 'gelu'?",
        "--where kind=finetun": "matches 'kind=finetun'",
        f"{runs[0].id} --where kind=pretrain": "not both",
    }.items():
        assert message in command(*words, *options.split(), check=2).stderr


def verdicts_of(folder, *words):
    """What `runs test` finds, by activation and baseline."""
    rows = json.loads(command("runs", "test", "--runs", folder, "--json", *words).stdout)["tables"][-1]["rows"]
    return {(row["activation"], row["against"]): row["verdict"] for row in rows}


def at_rate(folder, activation, lr, losses, first_seed=0):
    recipe = {"optimizer": {"lr": lr}}
    for seed, loss in enumerate(losses, start=first_seed):
        pretrain(folder, activation, seed, loss=loss, layers=1, steps=20, recipe=recipe)


def test_two_functions_are_compared_without_gelu(tmp_path):
    at_rate(tmp_path, "geglu", 1e-3, [4.9 + noise for noise in fake_runs.NOISE])
    at_rate(tmp_path, "swiglu", 1e-3, [5.0] * 6)
    assert verdicts_of(tmp_path) == {("geglu", "swiglu"): "better"}


@pytest.mark.slow
def test_runs_at_tuned_learning_rates_are_compared_and_no_others_join_them(tmp_path):
    at_rate(tmp_path, "gelu", 1e-3, [5.0] * 6)
    at_rate(tmp_path, "raf", 2e-3, [4.9 + noise for noise in fake_runs.NOISE])
    command("compare", "--runs", tmp_path, "-o", tmp_path / "a.svg", check=2)  # nothing says why the rates differ
    for activation, losses in {"gelu": (5.1, 5.0, 5.1, 5.2), "raf": (5.1, 5.0, 4.9, 5.0)}.items():
        for lr, loss in zip((5e-4, 1e-3, 2e-3, 8e-3), losses, strict=True):
            at_rate(tmp_path, activation, lr, [loss], first_seed=10**6)
    at_rate(tmp_path, "raf", 4e-3, [6.0] * 6)
    assert verdicts_of(tmp_path) == verdicts_of(tmp_path, "--where", "seed<6") == {("raf", "gelu"): "better"}
    (table,) = json.loads(command("compare", "--runs", tmp_path, "-o", tmp_path / "a.svg", "--json").stdout)["tables"]
    assert table["rows"][1]["difference"]["mean"] == pytest.approx(-0.1, abs=1e-3)


def test_a_function_that_alone_was_tuned_gets_no_verdict(tmp_path):
    fake_runs.pairs(tmp_path, layers=1, steps=20, recipe={"optimizer": {"lr": 1e-3}})
    for activation, verdict in (("raf", "no verdict"), ("gelu", "better")):
        fake_runs.grid(tmp_path, activation, {5e-4: 5.1, 1e-3: 5.0, 2e-3: 5.1}, layers=1, steps=20)
        assert verdicts_of(tmp_path) == {("raf", "gelu"): verdict}
