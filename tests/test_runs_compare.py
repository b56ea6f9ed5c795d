"""`runs compare` and `runs test`: whether two runs are a pair, and whether a difference over seeds is real."""

import json

import fake_runs
import pytest
from fake_runs import finetune, pretrain
from scipy import stats

from actbench.analysis.compare import compare
from actbench.config.resolve import read_recorded
from actbench.errors import BadInput
from actbench.report.caveats import caveats

GELU, RAF = (5.00, 5.02, 4.98, 5.01), (4.94, 4.97, 4.93, 4.94)


def test_a_pair_differs_in_the_activation_alone(tmp_path):
    older, newer = pretrain(tmp_path, "gelu", loss=4.0), pretrain(tmp_path, "raf", loss=3.75)
    newer.info["recipe"] = read_recorded(newer.info["recipe"], "").model_dump(mode="json")  # with all defaults
    result = compare(older, newer)
    assert result["pair"] and result["why"] == "a pair: they differ in the activation alone"
    assert result["recipe"] == [{"key": "model.activation.name", "a": "gelu", "b": "raf"}] and not result["environment"]
    assert {"key": "validation_loss", "a": 4.0, "b": 3.75, "difference": -0.25} in result["results"]
    assert [row["key"] for row in result["validation"]] == [str(step) for step in range(20, 201, 20)]
    with pytest.raises(BadInput, match="the same run twice"):
        compare(older, older)
    tuned = compare(finetune(tmp_path, older, score=0.5), finetune(tmp_path, newer, score=0.75))
    assert tuned["pair"] and {r["key"]: r["difference"] for r in tuned["results"]}["scores.dev.accuracy"] == 0.25


def test_the_reason_why_runs_are_no_pair(tmp_path):
    gelu = pretrain(tmp_path, "gelu")
    cases = [
        ({"activation": "raf", "seed": 1}, "other activations, but other seeds too"),
        ({"activation": "gelu", "seed": 1}, "one activation, with other seeds"),
        ({"activation": "gelu", "name": "twin"}, "one activation, trained twice"),
        ({"activation": "raf", "layers": 2}, "they also differ in model.n_layers"),
        ({"activation": "raf", "recipe": {"optimizer": {"lr": 2e-3}}}, "they also differ in optimizer.lr"),
    ]
    for other, why in cases:
        result = compare(gelu, pretrain(tmp_path, **other))
        assert (result["pair"], result["why"]) == (False, f"not a pair: {why}")
    runs = [pretrain(tmp_path, activation, seed=2) for activation in ("gelu", "raf")]
    for run in runs:
        run.info["recipe"]["model"]["ffn_in_std"] = "as_released"
    assert "start at other sizes, as RAFT released them" in compare(*runs)["why"]
    assert any(sentence.startswith("bert-nano: the weights into the feed") for sentence in caveats(runs, "gelu"))


def test_machines_and_text_are_compared(tmp_path):
    a, b = pretrain(tmp_path, "gelu"), pretrain(tmp_path, "raf", finished=False)
    b.info["environment"]["libraries"]["torch"] = "2.13.0"
    b.info["hardware"]["precision"], b.info["data"]["hash"] = "bf16", "0ther"
    result = compare(a, b)
    assert [row["key"] for row in result["environment"]] == ["hardware.precision", "environment.libraries.torch"]
    assert result["why"].startswith("not a pair: they also differ in data, hardware.precision; ")
    assert result["why"].endswith("is not finished (interrupted)") and not result["results"]


def test_the_command_prints_tables_or_one_object(actbench, tmp_path):
    a, b = pretrain(tmp_path / "runs", "gelu", loss=4.0, steps=500), pretrain(tmp_path / "runs", "raf", loss=3.75)
    text = actbench("runs", "compare", a.id, b.id, check=0).stdout
    assert "not a pair: they also differ in budget.steps\nthe same data\n" in text
    rows = [line.split() for line in text.splitlines()]
    assert ["budget.steps", "500", "200"] in rows and ["validation_loss", "4.0000", "3.7500", "−0.2500"] in rows
    facts = json.loads(actbench("runs", "compare", a.id, b.id, "--json", check=0).stdout)
    assert facts["data"] == {"a": "c0ffee12", "b": "c0ffee12", "same": True} and facts["pair"] is False


@pytest.fixture
def trained(tmp_path):
    """Four seeds of GELU and RAF each."""
    return fake_runs.over_seeds(tmp_path / "runs", {"gelu": GELU, "raf": RAF}, name="gpt-nano")


def test_the_named_runs_are_compared_with_the_baseline(actbench, trained):
    """Three seeds of each, by folder and by name, one of them twice."""
    named = [f"runs/{run.id}" for run in trained[:3]] + [run.id for run in trained[4:7]] + [trained[0].id]
    done = actbench("runs", "test", *named, "--difference", "0.02", "--power", "0.9", "--json", check=0)
    facts = json.loads(done.stdout)
    results, differences, seeds = facts["tables"]
    assert results["notes"] == []  # a run that is named twice counts once
    (row,) = differences["rows"]
    assert row["difference"]["p_value"] == pytest.approx(stats.ttest_rel(RAF[:3], GELU[:3]).pvalue)
    assert sorted(row["runs"]) == sorted(run.id for run in trained[4:7])
    (row,) = seeds["rows"]
    assert (row["power"], row["seeds_needed"]["difference"]) == (0.9, 0.02)
    assert facts["verdicts"] == {"gpt-nano": ["No difference to gelu is shown for raf (it takes 6 seeds to tell)."]}


def test_an_expression_names_runs_of_one_kind(actbench, tmp_path, trained):
    root = tmp_path / "runs"
    for run in trained:
        fake_runs.transfer(root, finetune(root, run, "mnli"), 0.5)
        fake_runs.perplexity(root, run)
    analysis = fake_runs.similarity(root, trained[0])
    words = ["runs", "test", "--difference", "0.02", "--json"]
    (trained[0].folder / "run.json").write_text("{")
    done = actbench(*words, "--where", "kind=evaluate and metric!=accuracy", check=0)
    assert f"left out: {trained[0].id}" in done.stderr
    (seeds,) = (table for table in json.loads(done.stdout)["tables"] if "How many seeds" in table["title"])
    assert "in nats" in seeds["title"] and [row["text"] for row in seeds["rows"]] == ["some text"]
    for options, message in {
        (): "both losses (nats) and task scores (points) (--where kind=pretrain",
        ("--difference", "-1", "--power", "1.5"): "-1 is not a positive number (as in 0.01)\n--power: 1.5",
        ("--runs", "nowhere"): "there are no runs in nowhere/",
        ("--baseline", "gleu"): "did you mean 'gelu'?",
        ("--where", "kind=finetun"): "no run in runs/ matches 'kind=finetun'",
        (trained[1].id, "--where", "kind=pretrain"): "not both",
        (analysis.id,): "imported models and analyses have no result to compare",
    }.items():
        assert message in actbench(*words, *options, check=2).stderr


def test_the_trials_of_a_grid_are_no_further_pair(actbench, tmp_path):
    for activation in ("gelu", "raf"):
        for seed in (0, 1, 10**6):
            fake_runs.pretrain(tmp_path / "runs", activation, seed)
    done = actbench("runs", "test", "--json", check=0)
    (row,) = json.loads(done.stdout)["tables"][1]["rows"]
    assert row["difference"]["pairs"] == 2 and "tried the points of a grid" in done.stderr
