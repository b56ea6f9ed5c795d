"""Named validation sets are recorded beside the held-out loss, and change nothing else."""

import json
import math
import re
import textwrap
from pathlib import Path

import pytest

from actbench.analysis.results import compare_runs
from actbench.analysis.two_runs import side_by_side
from actbench.data.corpus.split import split_hash
from actbench.report.tables.by_task import suite_tables
from actbench.store import Run
from support import fake_runs
from support.faults import refusal
from support.pretraining import plan_run


@pytest.fixture
def texts(tmp_path, corpus_file):
    """A named list of files, and a named corpus."""
    rows = map(json.loads, corpus_file.read_text().splitlines()[:40])
    backwards = [{"text": " ".join(row["text"].split()[::-1])} for row in rows]  # the corpus' words, and not its text
    (tmp_path / "prose.jsonl").write_text("\n".join(map(json.dumps, backwards)))
    (tmp_path / "sums.txt").write_text(" ".join(f"{n} + {n} = {2 * n}." for n in range(300)))
    return {
        "prose": [str(tmp_path / "prose.jsonl")],
        "sums": {"source": "files", "files": [str(tmp_path / "sums.txt")]},
    }


@pytest.mark.slow
def test_sets_are_recorded_and_change_no_weight(actbench, tiny_recipe, texts, tmp_path):
    with_sets = {"fraction": 0.1, "sequences": 16, "every_steps": 5, "sets": texts}
    runs = []
    for validation in ({}, with_sets):
        done = actbench("pretrain", "-r", tiny_recipe("gpt", validation=validation), "--json", check=0)
        runs.append(Run(tmp_path / "runs" / json.loads(done.stdout)["run"]))
    plain, named = runs
    assert plain.id != named.id, "what is recorded is part of a run's identity"
    assert plain.manifest["files"]["model.safetensors"] == named.manifest["files"]["model.safetensors"]
    rows = [row for row in named.metrics() if row["kind"] == "validation_set"]
    assert [(row["step"], row["set"]) for row in rows] == [(s, n) for s in (5, 10, 12) for n in ("prose", "sums")]
    losses = named.summary["validation_sets"]
    assert losses["sums"] == {"loss": rows[-1]["loss"], "perplexity": pytest.approx(math.exp(rows[-1]["loss"]))}
    assert losses["sums"]["loss"] > losses["prose"]["loss"]
    assert named.info["data"]["validation_sets"]["prose"]["documents"] == 40
    assert "prose loss" in done.stderr
    shown = actbench("runs", "show", named.id, check=0).stdout
    assert "validation sets" in shown and "sums loss" in " ".join(shown.split())
    by_set = actbench("runs", "list", "--columns", "run,validation_sets.sums.loss", "--json", check=0).stdout
    assert losses["sums"]["loss"] in [row["validation_sets.sums.loss"] for row in json.loads(by_set)["runs"]]
    (table,) = suite_tables(compare_runs([named], "gelu"))
    assert table.rows[0].values["tasks"] == {name: losses[name]["loss"] for name in ("prose", "sums")}


def test_a_sets_text_counts_and_its_path_does_not(tiny_recipe, texts, tmp_path):
    def folder(**sets):
        return plan_run(tiny_recipe("gpt", validation={"sets": sets})).folder.name

    first = folder(prose=texts["prose"])
    moved = tmp_path / "moved.jsonl"
    moved.write_bytes(Path(texts["prose"][0]).read_bytes())
    assert folder(prose=[str(moved)]) == first
    assert folder(other=texts["prose"]) != first
    moved.write_text(json.dumps({"text": "a river and a stone " * 30}))
    assert folder(prose=[str(moved)]) != first


def test_a_set_that_is_too_short_or_missing_is_named(actbench, tiny_recipe, tmp_path):
    """A missing one before the corpus is packed."""
    (tmp_path / "short.txt").write_text("A river.")
    recipe = tiny_recipe("gpt", validation={"sets": {"short": [str(tmp_path / "short.txt")]}})
    message = actbench("pretrain", "-r", recipe, "--dry-run", check=2).stderr
    assert "validation.sets.short: the validation set is shorter than one sequence" in message
    recipe = tiny_recipe("gpt", validation={"sets": {"gone": [str(tmp_path / "shorter.txt")]}})
    message = actbench("data", "prepare", "-r", recipe, check=2).stderr
    assert "shorter.txt: validation.sets.gone: no such file" in message and "short.txt" in message
    assert "preparing" not in message


def with_set(root, seed, loss, text="a", activation="gelu"):
    """A made-up run; no loss: one that was not validated on the set."""
    run = fake_runs.pretrain(root, activation, seed)
    if loss is not None:
        run.info["data"]["validation_sets"] = {"q": {"hash": text}}
        run.manifest["summary"]["validation_sets"] = {"q": {"loss": loss, "perplexity": math.exp(loss)}}
    return run


def test_a_sets_loss_is_the_mean_of_the_runs_that_were_measured_on_it(tmp_path):
    runs = [with_set(tmp_path, seed, loss) for seed, loss in enumerate((None, 3.0, 3.5))]
    assert suite_tables(compare_runs(runs[:1], "gelu")) == []
    assert suite_tables(compare_runs(runs, "gelu"))[0].rows[0].values["tasks"] == {"q": 3.25}


def test_two_texts_under_one_name_are_not_compared(tmp_path):
    runs = with_set(tmp_path, 0, 3.0, "aaaa1"), with_set(tmp_path, 0, 5.0, "bbbb2", "relu")
    assert compare_runs(runs, "gelu").comparisons[-1].reason == "the runs also differ in the text of the set q"
    assert "validation_sets" not in str(side_by_side(*runs)["results"])


@pytest.mark.parametrize("family", ["gpt", "bert"])
def test_a_set_that_the_corpus_trains_on_is_refused(tiny_recipe, corpus_file, write, family):
    texts = [json.loads(line)["text"] for line in corpus_file.read_text().splitlines()[:40]]
    file = write(textwrap.fill(" ".join(text for text in texts if split_hash(text) >= 0.1), 60), "wrapped.txt")
    message = refusal(plan_run, tiny_recipe(family, validation={"sets": {"seen": [str(file)]}}))
    assert re.match(r"validation.sets.seen: the model would be trained on (9\d|100)% of the validation data", message)
