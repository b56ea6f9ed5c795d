"""A reviewer gets the author's tables from one archive, and a report keeps the runs that its study has made."""

import json
import shutil
import tarfile
from contextlib import chdir
from pathlib import Path
from unittest import mock

import pytest
import yaml

from actbench.activations.custom.loading import UNTRUSTED_MARKER
from actbench.report import sections
from actbench.store import list_runs
from actbench.store.private_paths import PublicRun, public_records
from actbench.training.pretrain import Pretraining
from support import fake_runs
from support.commands import command
from support.fake_runs import NOISE
from support.studies import Here, experiment
from support.tiny import write_recipe

pytestmark = pytest.mark.slow

RUNS, STUDY = Path("runs"), Path("runs/paper")
N_RUNS = 3 * (6 + 3)  # with the tuning runs
MINE = """from pathlib import Path

import torch

Path("executed").touch()


class Mine(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.slope = torch.nn.Parameter(torch.ones(()))

    def forward(self, x):
        return x * torch.sigmoid(self.slope * x)
"""


def made_up_loss(self, **_):
    """Mine is better than GELU, and the added function diverges with one seed."""
    name, seed = self.recipe.model.activation.name.rpartition(":")[2], self.recipe.seed
    if (name, seed) == ("added", 5):
        return float("nan")
    return (
        3
        + abs(self.recipe.optimizer.lr - 2e-3)
        + {"Mine": -0.02 + NOISE[seed % 6], "added": NOISE[seed % 5]}.get(name, 0)
    )


@pytest.fixture(scope="module", autouse=True)
def _in_this_process():
    """Also leaves figures blank, because drawing them would take most of the time."""

    def draw_blank(folder, name, title, caption, plot, draw=sections.draw):
        def blank(path):
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text("<svg></svg>")

        return draw(folder, name, title, caption, blank)

    with (
        mock.patch("actbench.study.launchers.open_launcher", lambda name, runs, folder, options: Here(runs)),
        mock.patch.object(Pretraining, "_validation_loss", made_up_loss),
        mock.patch.object(sections, "draw", draw_blank),
    ):
        yield


@pytest.fixture(scope="module")
def author(tmp_path_factory, corpus_file, _in_this_process):
    """The folder of a study that has run and was exported. Its corpus lay elsewhere, and is gone."""
    folder, private = tmp_path_factory.mktemp("author"), tmp_path_factory.mktemp("private")
    corpus = Path(shutil.copy(corpus_file, private))
    write_recipe(folder, corpus, "gpt", model={"n_layers": 1})
    (folder / "mine.py").write_text(MINE)
    (folder / "more.py").write_text("def added(x):\n    return x * x.tanh()\n")
    tuned = experiment("gpt.yaml", ["gelu", "mine.py:Mine"], range(6), grid={"optimizer.lr": [1e-3, 2e-3, 4e-3]})
    claim = {"text": "Mine is better.", "activation": "Mine"}
    study = {"name": "paper", "title": "A paper", "claim": claim, "experiments": [tuned]}
    (folder / "study.yaml").write_text(yaml.safe_dump(study))
    with chdir(folder):
        command("study", "run", "study.yaml", "--set", "budget.steps=1", "--add", "more.py:added", check=1)
        command("study", "export", "study.yaml", "-o", "paper.tar")
    corpus.unlink()
    return folder


@pytest.fixture
def as_reviewer(author, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    command("runs", "import", author / "paper.tar")


@pytest.fixture
def as_author(author, tmp_path, monkeypatch):
    """Works in a copy of the author's folder."""
    monkeypatch.chdir(shutil.copytree(author, tmp_path / "project"))


def for_the_paper(folder):
    """The tables and the methods of the study in this working folder."""
    files = [*(folder / STUDY).glob("tables/*"), *(folder / STUDY / f"methods.{suffix}" for suffix in ("md", "tex"))]
    return {file.name: file.read_text(encoding="utf-8") for file in files}


def test_the_reviewer_gets_the_same_tables_without_the_corpus_or_running_the_code(author, as_reviewer, installed):
    installed("study", "report", "paper", check=0)
    assert for_the_paper(Path()) == for_the_paper(author)
    assert (author / "executed").exists() and not Path("executed").exists()
    facts = json.loads((STUDY / "tables.json").read_text(encoding="utf-8"))
    assert facts["claim"] == json.loads((author / STUDY / "tables.json").read_text(encoding="utf-8"))["claim"]
    (main,) = (table for table in facts["tables"] if "seconds_per_step" in table["rows"][0])
    verdicts = {row["activation"]: row.get("verdict") for row in main["rows"]}
    assert verdicts == {"gelu": None, "Mine": "better", "added": "runs failed"}
    assert facts["claim"]["verdict"] == "supported" and not (STUDY / "figures/learned.svg").exists()
    trusted = json.loads(command("runs", "trust", "paper", "--json").stdout)["trusted"]
    assert trusted and not list(Path("runs").glob(f"*/{UNTRUSTED_MARKER}"))
    installed("study", "report", "paper", check=0)
    assert Path("executed").exists() and (STUDY / "figures/learned.svg").exists()
    assert for_the_paper(Path()) == for_the_paper(author)


def test_the_archive_names_none_of_the_authors_folders(author):
    with tarfile.open(author / "paper.tar") as archive:
        for member in archive:
            assert str(author.parent).encode() not in archive.extractfile(member).read(), member.name


def test_with_the_corpus_and_trust_the_same_runs_are_trained_again(author, as_reviewer, corpus_file):
    shutil.copy(corpus_file, ".")
    words = ["study", "run", STUDY, "--runs", "again"]
    assert "runs trust" in command(*words, check=2).stderr and not Path("executed").exists()
    command("runs", "trust", "paper")
    assert not list(RUNS.rglob(UNTRUSTED_MARKER))
    command(*words, check=1)
    again, first = ({run.id: run.status for run in list_runs(folder)} for folder in (Path("again"), author / RUNS))
    assert again == first and len(again) == N_RUNS


def test_an_export_of_all_its_runs_carries_the_study_and_one_of_some_does_not(author, as_author):
    ids = [run.id for run in list_runs(RUNS)]
    finished = [run.id for run in list_runs(RUNS) if run.manifest]
    for name, chosen, studies in (("all", ids, {"paper": True}), ("some", finished[:2], {})):
        command("runs", "export", *chosen, "-o", f"{name}.tar")
        imported = json.loads(command("runs", "import", f"{name}.tar", "--runs", f"{name}/runs", "--json").stdout)
        assert imported["studies"] == studies
    with chdir("all"):
        command("study", "report", "paper")
        assert for_the_paper(Path()) == for_the_paper(author)


def test_an_import_replaces_an_earlier_import(author, as_reviewer):
    imported = json.loads(command("runs", "import", author / "paper.tar", "--json").stdout)
    assert (imported["imported"], imported["studies"]) == ([], {"paper": True})


def test_an_import_does_not_replace_the_users_own_study(author, as_author):
    before = {file: file.read_bytes() for file in STUDY.rglob("*.*")}
    assert json.loads(command("runs", "import", "paper.tar", "--json").stdout)["studies"] == {"paper": False}
    assert {file: file.read_bytes() for file in STUDY.rglob("*.*")} == before


def test_the_report_keeps_the_runs_of_a_function_that_was_edited_or_deleted(author, as_author):
    Path("mine.py").write_text(MINE.replace("sigmoid", "tanh"))
    Path("more.py").unlink()
    shutil.rmtree(STUDY / "tables")
    assert json.loads(command("study", "report", "study.yaml", "--json").stdout)["finished"] == N_RUNS - 1
    assert for_the_paper(Path()) == for_the_paper(author)


def test_an_edited_study_is_exported_only_after_its_report(as_author):
    Path("study.yaml").write_text(Path("study.yaml").read_text().replace("A paper", "Another title"))
    command("study", "export", "paper", "-o", "new.tar", check=2)
    assert json.loads(command("study", "report", "paper", "--json").stdout)["finished"] == N_RUNS - 1
    assert json.loads((STUDY / "tables.json").read_text(encoding="utf-8"))["title"] == "Another title"
    command("study", "export", "paper", "-o", "new.tar")


def test_a_new_title_needs_no_code_and_reaches_the_archive(as_author):
    file = Path("study.yaml")
    file.write_text(yaml.safe_dump(yaml.safe_load(file.read_text()) | {"title": "Second thoughts"}))
    Path("more.py").unlink()
    command("study", "report", file)
    command("study", "export", file, "-o", "new.tar")
    with tarfile.open("new.tar") as archive:
        study = yaml.safe_load(archive.extractfile("paper/study.yaml"))
    assert study["title"] == "Second thoughts" and study["experiments"][0]["recipe"] == "recipe-1.yaml"


def test_another_file_of_the_same_name_does_not_replace_the_report(as_author):
    record = (STUDY / "study.json").read_bytes()
    Path("other.yaml").write_text(
        yaml.safe_dump({"name": "paper", "title": "Other", "experiments": [experiment("femto/gpt", ["gelu"], [0])]})
    )
    assert "has the report of study.yaml" in command("study", "run", "other.yaml", check=2).stderr
    assert (STUDY / "study.json").read_bytes() == record


def test_the_message_of_a_failure_is_exported_without_folders(tmp_path):
    run = fake_runs.pretrain(tmp_path, finished=False)
    (run.folder / "failure.json").write_text(json.dumps({"reason": "1/2 of '/srv/secret/bad.py' and a/b, line 3"}))
    exported = json.loads(public_records(run, None)["failure.json"])
    assert exported["reason"] == PublicRun(run.folder, None).failure == "1/2 of 'bad.py' and a/b, line 3"


def test_status_and_report_find_the_runs_from_another_folder(tmp_path, corpus_file, monkeypatch):
    (project := tmp_path / "project").mkdir()
    monkeypatch.chdir(project)
    write_recipe(project, Path(shutil.copy(corpus_file, ".")), "gpt", model={"n_layers": 1}, budget={"steps": 1})
    Path("mine.py").write_text(MINE)
    study = {"name": "paper", "title": "A paper", "experiments": [experiment("gpt.yaml", ["gelu"])]}
    Path("study.yaml").write_text(yaml.safe_dump(study))
    command("study", "run", "study.yaml", "--add", "mine.py:Mine")
    for name in ("project/study.yaml", "paper"):
        words = [name, "--runs", "project/runs", "--json"]
        with chdir(tmp_path):
            assert json.loads(command("study", "status", *words).stdout)["counts"] == {"finished": 2}
        with chdir(tmp_path):
            assert json.loads(command("study", "report", *words).stdout)["finished"] == 2
