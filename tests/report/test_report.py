"""The report: a page that needs nothing else, the same as Markdown and files, traceable to runs, safe and stable."""

import base64
import csv
import hashlib
import html
import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from actbench.analysis.plan import Claim, StudyPlan
from actbench.report.spelling import slug
from actbench.store import list_runs
from support import fake_runs
from support.paths import TESTS
from support.rows import reported

pytestmark = pytest.mark.figures

PARTS = ["Results", "Training", "Methods"]
TEXT = StudyPlan(
    title="A <b>bold</b> title\x1b",
    about="<script>alert(1)</script>\n\nA & B",
    claims=(Claim(text="t", activation="raf"),),
)


@pytest.fixture(scope="module")
def report(tmp_path_factory):
    """A report on three seeds of GELU and RAF, each fine-tuned on two tasks, and one interrupted run."""
    root = tmp_path_factory.mktemp("runs")
    for run in fake_runs.pairs(root, seeds=3, layers=1, steps=40):
        for task in ("sst2", "rte"):
            fake_runs.finetune(root, run, task)
    fake_runs.pretrain(root, "relu", layers=1, steps=40, finished=False)
    reported(root / "report", list_runs(root), TEXT)
    return root / "report"


def files(folder):
    return {path.relative_to(folder): path.read_bytes() for path in folder.rglob("*.*")}


@pytest.mark.slow
def test_the_page_stands_alone_escapes_what_users_write_and_runs_only_its_own_scripts(report):
    page = (report / "report.html").read_text(encoding="utf-8")
    assert re.findall(r"<h2>(.*)</h2>", page)[-len(PARTS) :] == PARTS
    order = ["Supported", '<table id="table-main', '<table id="table-tasks', "<svg", '<table id="table-setup']
    assert sorted(order, key=page.index) == order
    assert "A &lt;b&gt;bold" in page and not any(text in page for text in ("<script>alert", "<b>bold", "\x1b"))
    assert not re.search(r'(?:src|href)="(?!#)', page) and "url(http" not in page and "@import" not in page
    scripts = re.findall(r"<script>(.*?)</script>", page, re.DOTALL)
    allowed = re.findall(r"'sha256-([^']+)'", html.unescape(page))
    assert allowed == [base64.b64encode(hashlib.sha256(script.encode()).digest()).decode() for script in scripts]
    assert len(scripts) == 1 and "default-src 'none'" in page


@pytest.mark.slow
def test_inlined_figures_do_not_share_ids(report):
    page, used = (report / "report.html").read_text(encoding="utf-8"), set()
    for figure in re.findall(r"<svg.*?</svg>", page, re.DOTALL):
        own = set(re.findall(r'href="#([^"]+)"', figure)) | set(re.findall(r"url\(#([^)]+)\)", figure))
        assert own and own <= set(re.findall(r'\bid="([^"]+)"', figure)) and not own & used
        used |= own


@pytest.mark.slow
def test_the_report_of_one_function_in_one_model_is_short(tmp_path):
    """It is what `try` writes with a tuned learning rate: at most 800 words before the appendix, and 16 files."""
    losses = {"gelu": [5.0] * 6, "relu": [4.9 + noise for noise in fake_runs.NOISE]}
    runs = fake_runs.over_seeds(tmp_path, losses, layers=1, steps=40)
    grid = {5e-4: 5.1, 1e-3: 5.0, 2e-3: 5.1}
    tuning = [run for name in losses for run in fake_runs.grid(tmp_path, name, grid, layers=1, steps=40)]
    reported(tmp_path / "report", runs, chosen=["optimizer.lr"], tuning_runs=tuning)
    short, _ = (tmp_path / "report/report.md").read_text(encoding="utf-8").split("\n## Appendix\n")
    assert len(short.replace("|", "").split()) <= 800
    assert len({file.with_suffix("") for file in files(tmp_path / "report")}) <= 16


def test_each_name_has_a_file_of_its_own():
    assert len({slug(name) for name in ("gpt (a=1)", "gpt (a=-1)", "gpt-a-1", "\u6fc0", "\u6d3b")}) == 5


@pytest.mark.slow
def test_a_model_with_a_long_name_is_reported(tmp_path):
    """A model's name joins those of its recipes, and a file name has at most 255 bytes."""
    runs = [fake_runs.pretrain(tmp_path, "raf", i, name=f"bert-base-openwebtext-seed-{i}", layers=1) for i in range(9)]
    reported(tmp_path, runs, TEXT, "raf")
    assert len([*tmp_path.glob("figures/*.svg")]) == 2 and slug("a" * 300) != slug("a" * 301)


def test_the_markdown_has_its_details_in_an_appendix_and_links_every_figure(report):
    text = (report / "report.md").read_text(encoding="utf-8")
    short, appendix = text.split("\n## Appendix\n")
    assert re.findall(r"^## (.*)$", short, re.MULTILINE) == PARTS
    assert "Hyperparameters" in appendix and "Hyperparameters" not in short
    linked = re.findall(r"\]\((figures/[^)]+)\)", text)
    assert {*linked} == {f"figures/{path.name}" for path in report.glob("figures/*.svg")}


def test_every_table_is_a_file_and_traces_its_numbers_to_runs(report):
    data = json.loads((report / "tables.json").read_text(encoding="utf-8"))
    assert (data["title"], data["baseline"], data["claim"]["verdict"]) == (TEXT.title, "gelu", "supported")
    tables = [*data["tables"], *data["setup"]]
    as_csv, as_latex = ({file.stem for file in report.glob(f"tables/*.{suffix}")} for suffix in ("csv", "tex"))
    assert len(as_csv) == len(tables) and as_csv ^ as_latex == {"runs"}
    rows, runs = [row for table in tables for row in table["rows"]], list_runs(report.parent)
    assert all(set(row["runs"]) <= {run.id for run in runs} for row in rows)
    assert {row["run"]: row["status"] for row in rows if "status" in row} == {run.id: run.status for run in runs}


@pytest.mark.slow
def test_the_same_runs_give_the_same_report_in_another_process_and_order(report, tmp_path):
    script = (
        "from pathlib import Path; from report.test_report import TEXT, list_runs, reported\n"
        f"reported(Path({str(tmp_path)!r}), list_runs(Path({str(report.parent)!r}))[::-1], TEXT)"
    )
    environment = {**os.environ, "PYTHONHASHSEED": "12345"}
    subprocess.run([sys.executable, "-c", script], check=True, cwd=TESTS, env=environment)
    assert files(tmp_path) == files(report)


@pytest.mark.slow
def test_a_new_report_removes_the_files_of_the_former_and_none_of_the_users(report, tmp_path):
    folder = shutil.copytree(report, tmp_path / "report")
    mine = {Path("tables/finetuning-edited.tex"), Path("figures/mine.svg")}
    for file in mine:
        (folder / file).touch()
    with (folder / "report.md").open("a") as markdown:
        markdown.write("**My figure**\n\n![mine](figures/mine.svg)")
    reported(folder, [fake_runs.pretrain(tmp_path)], TEXT)
    assert {file for file in files(folder) if re.search("finetuning|mine|learned", file.name)} == mine


@pytest.mark.slow
def test_a_run_that_cannot_be_drawn_costs_its_figures_only(tmp_path):
    run = fake_runs.pretrain(tmp_path, "raf")
    (run.folder / "activation_inputs.safetensors").write_bytes(b"broken")
    reported(tmp_path, [run], TEXT, "raf")
    page = (tmp_path / "report.html").read_text(encoding="utf-8")
    assert page.count("Not drawn:") == 1 and 'aria-label="Loss over training"' in page


@pytest.mark.slow
def test_runs_with_their_own_rates_are_one_model(tmp_path):
    rates = {"gelu": 1e-3, "relu": 1e-2, "silu": 1e-2, "mish": 1e-2}
    runs = [fake_runs.pretrain(tmp_path, name, recipe={"optimizer": {"lr": lr}}) for name, lr in rates.items()]
    runs += [fake_runs.similarity(tmp_path, run) for run in runs[:2]]
    reported(tmp_path, runs, TEXT, chosen=["optimizer.lr"])
    assert len([*tmp_path.glob("tables/analysis-*.csv")]) == 1
    rows = csv.DictReader((tmp_path / "tables/main.csv").read_text(encoding="utf-8").splitlines())
    assert {row["activation"]: float(row["lr"]) for row in rows} == rates
