"""What a study does with a user's own function and options: its ending, a rehearsal, and what it remembers."""

import json
import re
from pathlib import Path

import pytest

from actbench.analysis.plan import StudyPlan
from actbench.analysis.results import compare_runs
from actbench.config.shipped import find_file
from actbench.store import list_runs
from actbench.study import Changes, load_study, open_study, run_study
from actbench.study.reading.remembered import remember
from support import fake_runs
from support.commands import command
from support.paths import ROOT
from support.rows import reported, screen
from support.studies import Here, carry_out, experiment, finetuning

RUNS = Path("runs")


@pytest.fixture(autouse=True)
def _files(tiny_recipe, write):
    tiny_recipe("bert", budget={"steps": 2})
    write("def act(x):\n    return x.relu()\n", "monday.py")
    write("def act(x):\n    return x.tanh()\n", "friday.py")


@pytest.mark.slow
def test_the_added_function_has_the_last_sentence_and_the_paper_keeps_its_claim(study_file):
    claim = {"text": "RAF wins.", "activation": "raf", "paper": -0.1}
    claims = load_study(study_file(claim=claim, experiments=[experiment(seeds=range(6))])).study.all_claims
    runs = fake_runs.pairs(RUNS) + fake_runs.over_seeds(RUNS, {"relu": [5.2 + noise for noise in fake_runs.NOISE]})
    ending = screen(reported(Path("report"), runs, StudyPlan(claims=tuple(claims), added=("relu",))))
    assert "relu is worse than gelu" in ending.splitlines()[-1] and re.search(r"RAF wins\. +−0.1 .* supported", ending)
    assert "relu is worse than gelu" in Path("report/report.html").read_text()


@pytest.mark.slow
def test_namesakes_are_told_apart_by_their_files_and_the_report_remembers_them(study_file):
    path = study_file(experiments=[experiment(activations=["gelu"])])
    changes = Changes(keys=("budget.steps=3",), activations=("monday.py:act", "friday.py:act"))
    remember(changes, path, RUNS / "small")
    ending = screen(run_study(open_study(path, RUNS, changes=changes), Here(RUNS)).results)
    (monday,) = [run.name for run in RUNS.glob("*-act-*") if "relu" in next(run.glob("*.py")).read_text()]
    tables = json.loads((RUNS / "small/tables.json").read_text())["tables"]
    rows = next(table["rows"] for table in tables if table["title"].startswith("Mean validation loss"))
    (label,) = [row["activation"] for row in rows if monday in row["runs"]]
    assert f"{label} is monday.py:act." in ending and "is friday.py:act." in ending

    assert json.loads(command("study", "report", path, "--json").stdout)["finished"] == 3
    done = command("study", "status", path, "--json")
    assert json.loads(done.stdout)["counts"] == {"finished": 3}
    assert "--set budget.steps=3 --add monday.py:act --add friday" in done.stderr
    command("study", "report", path, "--set", "budget.steps=4", check=2)


@pytest.mark.slow
def test_a_run_without_the_last_set_is_refused_unless_it_retries(study_file, monkeypatch):
    path = study_file(experiments=[experiment(activations=["gelu"])])
    monkeypatch.setattr("actbench.study.launchers.open_launcher", lambda name, runs, folder, options: Here(runs))
    command("study", "run", path, "--set", "budget.steps=3")
    command("study", "run", path, "--set", "budget.steps=4", "--only", "typo", check=2)
    assert "--set budget.steps=3" in command("study", "run", path, check=2).stderr
    command("study", "run", path, "--retry")
    assert [run.summary["steps"] for run in list_runs(RUNS)] == [3]
    (RUNS / "small/options-study.json").unlink()
    command("study", "run", path)
    assert sorted(run.summary["steps"] for run in list_runs(RUNS)) == [2, 3]


@pytest.mark.slow
def test_a_run_keeps_the_last_add_and_data(study_file, monkeypatch, tmp_path):
    (glue := tmp_path / "glue").mkdir()
    follow_up = finetuning(glue) | {"data": "elsewhere"}
    path = study_file(experiments=[experiment(activations=["gelu"], follow_ups=[follow_up])])
    monkeypatch.setattr("actbench.study.launchers.open_launcher", lambda name, runs, folder, options: Here(runs))
    monkeypatch.setattr("actbench.report.page.write_report", lambda *arguments: None)
    for words, n_runs in ((["--add", "monday.py:act", "--data", "glue=glue"], 4), ([], 4), (["--add", "relu"], 6)):
        assert json.loads(command("study", "run", path, *words, "--json").stdout)["finished"] == n_runs


@pytest.mark.slow
def test_a_rehearsal_trains_the_first_seeds_and_the_whole_study_reuses_them(study_file, tmp_path):
    path = study_file(experiments=[experiment(activations=["gelu"], seeds=[7, 3, 5])])
    rehearsal, rest = Here(tmp_path / "runs"), Here(tmp_path / "runs")
    assert json.loads(command("study", "plan", path, "--seeds", 2, "--json").stdout)["runs"] == 2
    carry_out(path, rehearsal, seeds=2)
    carry_out(path, rest)
    assert [[task.recipe.seed for task in each.tasks] for each in (rehearsal, rest)] == [[7, 3], [5]]


def test_a_plan_says_which_setting_has_a_finished_run_trained_again(study_file):
    path = study_file(experiments=[experiment(activations=["gelu"])])
    carry_out(path)
    assert "trained again" not in command("study", "plan", path, "--add", "raf").stdout
    text = command("study", "plan", path, "--add", "raf", "--set", "optimizer.activation.lr=0.02").stdout
    assert "gelu is trained again, in 1 run: the finished runs differ in optimizer.activation.lr." in text
    assert "gelu has no coefficients" in text and "raf is trained again" not in text
    assert "no coefficients" not in command("study", "plan", path, "--set", "optimizer.lr=0.02").stdout


@pytest.mark.slow
def test_a_text_goes_by_its_name_unless_another_has_that_too():
    parents = fake_runs.pairs(RUNS)
    texts = ["data/corpora/news.txt", "a/valid.txt", "b/valid.tokens"]
    runs = [fake_runs.perplexity(RUNS, parent, text) for parent in parents for text in texts]
    tasks = {setup.task for setup in compare_runs(parents + runs, "gelu").sides}
    assert tasks >= {"news", "a/valid.txt", "b/valid.tokens"}


def test_a_study_in_the_record_is_found_by_its_name_and_by_its_path():
    file = ROOT / "recipes/studies/record/league.yaml"
    for name in ("league", "recipes/studies/record/league.yaml"):
        assert find_file(name).samefile(file), name
