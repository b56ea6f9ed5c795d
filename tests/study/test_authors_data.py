"""An imported study is trained again on its author's data, or not at all."""

import json
import random
import shutil
from contextlib import chdir
from pathlib import Path
from unittest import mock

import pytest
import yaml

from actbench.store import list_runs
from actbench.study import follow_ups, open_study
from actbench.study.authors_data import check_authors_data
from support import request_files
from support.commands import command
from support.faults import refusal
from support.nli_files import mnli
from support.studies import Here, experiment
from support.tiny import write_recipe

pytestmark = pytest.mark.slow

STUDY = Path("runs/paper/study.yaml")


def made_up(seed):
    return " ".join(random.Random(seed).choices(request_files.WORDS, k=100))


@pytest.fixture(scope="module", autouse=True)
def _in_this_process_without_a_report():
    with (
        mock.patch("actbench.study.launchers.open_launcher", lambda name, runs, folder, options: Here(runs)),
        mock.patch("actbench.study.run.write_report_of", lambda record, folder: (None, 0)),
    ):
        yield


@pytest.fixture(autouse=True)
def _forget_the_data():
    """A command reads each task once. These tests change the files between commands."""
    for cached in (follow_ups._load, follow_ups.zero_shot_tasks):
        cached.cache_clear()


@pytest.fixture(scope="module")
def author(tmp_path_factory, _in_this_process_without_a_report):
    """The folder of an exported study. Its two corpora lie outside it, and their patterns end alike."""
    root = tmp_path_factory.mktemp("author")
    for seed, name in enumerate(("news", "code")):
        (root / name).mkdir()
        rows = (json.dumps({"text": made_up(100 * seed + n)}) + "\n" for n in range(60))
        (root / name / f"{name}.jsonl").write_text("".join(rows))
    (project := root / "project").mkdir()
    with chdir(project):
        data = Path("data")
        dev = mnli(data / "GLUE") / "MNLI" / "dev_matched.tsv"
        shutil.copy(dev, data / "test.tsv")
        rows = [request_files.row(0, i, "the river", answer, gold=0) for i, answer in enumerate((" one", " old"))]
        request_files.lines(data / "eval" / "pick" / "requests.jsonl", rows)
        for seed, name in enumerate(("essay.txt", "poem.txt")):
            (data / name).write_text(made_up(500 + seed))
        file = write_recipe(project, "unused", "gpt", model={"n_layers": 1}, budget={"steps": 1})
        recipe = yaml.safe_load(file.read_text())
        parts = [{"source": "files", "weight": 1, "files": [f"../{name}/*.jsonl"]} for name in ("news", "code")]
        recipe["corpus"] = {"source": "mixture", "parts": parts}
        recipe["validation"]["sets"] = {"poem": ["data/poem.txt"]}
        file.write_text(yaml.safe_dump(recipe))
        tuning = {"finetune": "glue", "tasks": ["mnli"], "data": "data/GLUE", "seeds": [0], "settings": {"epochs": 1}}
        jobs = [
            tuning | {"transfer": [{"task": "nli", "data": "data/test.tsv"}]},
            {"eval": "perplexity", "corpus": "data/essay.txt"},
            {"eval": "zero-shot", "tasks": ["pick"], "data": "data/eval"},
        ]
        study = {
            "name": "paper",
            "title": "A paper",
            "experiments": [experiment("gpt.yaml", ["gelu"], follow_ups=jobs)],
        }
        Path("study.yaml").write_text(yaml.safe_dump(study))
        command("study", "run", "study.yaml")
        command("study", "export", "paper", "-o", "paper.tar", "--no-weights")
    return project


@pytest.fixture
def as_reviewer(author, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    command("runs", "import", author / "paper.tar")
    shutil.copytree(author / "data", "data")
    shutil.copytree(author.parent / "news", "folder-1")
    shutil.copytree(author.parent / "code", "folder-2")


def test_with_the_same_data_the_reviewer_gets_the_same_runs(author, as_reviewer):
    command("study", "run", STUDY.parent, "--runs", "again")
    again, first = ({run.id for run in list_runs(folder)} for folder in (Path("again"), author / "runs"))
    assert again == first and len(again) == 5


@pytest.mark.parametrize(
    ("pattern", "dataset"),
    [
        ("folder-2/*.jsonl", "the corpus or tokenizer"),
        ("data/poem.txt", "the validation set poem"),
        ("data/GLUE/MNLI/train.tsv", "the task mnli"),
        ("data/test.tsv", "the test set nli"),
        ("data/essay.txt", "an evaluation corpus"),
        ("data/eval/pick/*.jsonl", "the zero-shot task pick"),
    ],
)
def test_other_data_is_refused_before_anything_is_trained(as_reviewer, pattern, dataset):
    for file in Path().glob(pattern):
        file.write_text(file.read_text().replace("river", "stream").replace("stone", "rock"))
    assert f"{dataset} of tiny-gpt differs" in command("study", "run", STUDY, "--runs", "again", check=2).stderr
    assert not list_runs(Path("again"))


def test_the_data_is_still_compared_after_the_study_has_run_in_its_own_folder(as_reviewer):
    record = json.loads(STUDY.with_suffix(".json").read_text())
    study = yaml.safe_load(STUDY.read_text())
    del study["experiments"][0]["follow_ups"]  # the archive lacks their weights
    STUDY.write_text(yaml.safe_dump(study))
    command("study", "run", "paper")
    assert json.loads(STUDY.with_suffix(".json").read_text()) != record
    shutil.copy("folder-1/news.jsonl", "folder-2")
    assert "differs from the author's" in refusal(check_authors_data, open_study(STUDY, Path("again")))

    copy = shutil.copytree(STUDY.parent, "mine", ignore=shutil.ignore_patterns("study.json"))
    check_authors_data(open_study(Path(copy, "study.yaml"), Path("again")))
