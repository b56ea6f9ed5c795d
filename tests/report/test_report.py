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

from actbench.analysis.claims import Claim
from actbench.analysis.comparisons import compare_runs
from actbench.report.page import StudyText, write_report
from actbench.report.sections import slug
from actbench.report.tables.costs import cost_table
from actbench.report.tables.ranking import ranking_table
from actbench.store import list_runs
from support import fake_runs
from support.paths import TESTS

pytestmark = pytest.mark.figures

PARTS = [
    "Losses",
    "Downstream evaluation",
    "Learned activations",
    "Speed and memory",
    "Set-up",
    "Runs, data and environment",
]
TEXT = StudyText("A <b>bold</b> title\x1b", "<script>alert(1)</script>\n\nA & B", (Claim(text="t", activation="raf"),))


@pytest.fixture(scope="module")
def reported(tmp_path_factory):
    """A report on three seeds of GELU and RAF, each fine-tuned on two tasks, and one interrupted run."""
    root = tmp_path_factory.mktemp("runs")
    for run in fake_runs.pairs(root, seeds=3, layers=1, steps=40):
        for task in ("sst2", "rte"):
            fake_runs.finetune(root, run, task)
    fake_runs.pretrain(root, "relu", layers=1, steps=40, finished=False)
    write_report(root / "report", TEXT, list_runs(root), "gelu")
    return root / "report"


def files(folder):
    return {path.relative_to(folder): path.read_bytes() for path in folder.rglob("*.*")}


@pytest.mark.slow
def test_the_page_stands_alone_escapes_what_users_write_and_runs_only_its_own_scripts(reported):
    page = (reported / "report.html").read_text(encoding="utf-8")
    assert re.findall(r"<h2>(.*)</h2>", page)[-len(PARTS) :] == PARTS
    order = [
        "Cannot be judged",
        '<table id="table-tasks',
        "<svg",
        "raf against gelu has no verdict",
        '<table id="table-pretraining',
    ]
    assert sorted(order, key=page.index) == order
    assert "A &lt;b&gt;bold" in page and not any(text in page for text in ("<script>alert", "<b>bold", "\x1b"))
    assert not re.search(r'(?:src|href)="(?!#)', page) and "url(http" not in page and "@import" not in page
    scripts = re.findall(r"<script>(.*?)</script>", page, re.DOTALL)
    allowed = re.findall(r"'sha256-([^']+)'", html.unescape(page))
    assert allowed == [base64.b64encode(hashlib.sha256(script.encode()).digest()).decode() for script in scripts]
    assert len(scripts) == 2 and "default-src 'none'" in page


@pytest.mark.slow
def test_inlined_figures_do_not_share_ids(reported):
    page, used = (reported / "report.html").read_text(encoding="utf-8"), set()
    assert "performance profiles</h3>" in page
    for figure in re.findall(r"<svg.*?</svg>", page, re.DOTALL):
        own = set(re.findall(r'href="#([^"]+)"', figure)) | set(re.findall(r"url\(#([^)]+)\)", figure))
        assert own and own <= set(re.findall(r'\bid="([^"]+)"', figure)) and not own & used
        used |= own


@pytest.mark.slow
def test_the_league_groups_activations_by_verdict_and_does_not_rank_within_a_group(tmp_path):
    shifts = {"silu": -0.1, "mish": 0.002, "swiglu": -0.002, "relu": 0.2, "tanh": 0.1}
    losses = {name: [5 + shift + noise for noise in fake_runs.NOISE] for name, shift in shifts.items()}
    runs = fake_runs.over_seeds(tmp_path, {"gelu": [5.0] * 6, **losses, "geglu": [4.0, 4.001, 4.002]}, layers=1)
    for run in runs[6:12]:  # silu: half as fast, but for one lucky run and one on a busy machine
        run.summary["tokens_per_second"] /= {0: 1, 1: 10}.get(run.seed, 2)
    rows = list(csv.DictReader(ranking_table(compare_runs(runs, "gelu"), ["optimizer.lr"]).to_csv().splitlines()))
    assert [row["activation"] for row in rows] == ["silu", "gelu", "mish", "swiglu", "relu", "tanh", "geglu"]
    assert rows.pop()["group"] == "too few seeds"
    assert [row["group"] for row in rows] == ["better", "baseline", "not shown", "not shown", "worse", "worse"]
    assert rows[0]["chosen.optimizer.lr"] == "0.001"
    costs = {row.values["activation"]: row.values for row in cost_table(compare_runs(runs, "gelu")).rows}
    assert costs["silu"]["speed_ratio"] == 0.5, "the median"
    comparison_set = compare_runs(runs, "gelu")
    titles = " ".join(
        column.title for column in (*ranking_table(comparison_set, []).columns, *cost_table(comparison_set).columns)
    )
    assert "speed ×" not in titles and "seconds" not in titles, "the runs may have shared the cores"


def test_each_name_has_a_file_of_its_own():
    assert len({slug(name) for name in ("gpt (a=1)", "gpt (a=-1)", "gpt-a-1", "\u6fc0", "\u6d3b")}) == 5


@pytest.mark.slow
def test_a_model_with_a_long_name_is_reported(tmp_path):
    """A model's name joins those of its recipes, and a file name has at most 255 bytes."""
    runs = [fake_runs.pretrain(tmp_path, "raf", i, name=f"bert-base-openwebtext-seed-{i}", layers=1) for i in range(9)]
    write_report(tmp_path, TEXT, runs, "raf")
    assert len([*tmp_path.glob("figures/*.svg")]) == 3 and slug("a" * 300) != slug("a" * 301)


def test_the_markdown_is_short_before_its_appendix_and_links_every_figure(reported):
    text = (reported / "report.md").read_text(encoding="utf-8")
    short, appendix = text.split("\n# Appendix\n")
    assert re.findall(r"^## (.*)$", short, re.MULTILINE) in (PARTS[:-1], PARTS[:-2])  # the set-up, if it has room
    assert len(short.encode()) <= 6000 and "## Set-up" in text
    assert "## Runs, data and environment" in appendix and "Holm p" not in short
    linked = re.findall(r"\]\((figures/[^)]+)\)", text)
    assert {*linked} == {f"figures/{path.name}" for path in reported.glob("figures/*.svg")}


def test_every_table_is_a_file_and_traces_its_numbers_to_runs(reported):
    data = json.loads((reported / "tables.json").read_text(encoding="utf-8"))
    assert (data["title"], data["baseline"], data["claim"]["verdict"]) == (TEXT.title, "gelu", "cannot be judged")
    tables = [*data["tables"], *data["setup"]]
    as_csv, as_latex = ({file.stem for file in reported.glob(f"tables/*.{suffix}")} for suffix in ("csv", "tex"))
    assert len(as_csv) == len(tables) and as_csv ^ as_latex == {"runs", "hashes", "data", "hardware", "environment"}
    rows, runs = [row for table in tables for row in table["rows"]], list_runs(reported.parent)
    assert all(row["runs"] and set(row["runs"]) <= {run.id for run in runs} for row in rows)
    assert {row["run"]: row["status"] for row in rows if "status" in row} == {run.id: run.status for run in runs}


@pytest.mark.slow
def test_the_same_runs_give_the_same_report_in_another_process_and_order(reported, tmp_path):
    script = (
        "from pathlib import Path; from report.test_report import TEXT, list_runs, write_report\n"
        f"write_report(Path({str(tmp_path)!r}), TEXT, list_runs(Path({str(reported.parent)!r}))[::-1], 'gelu')"
    )
    environment = {**os.environ, "PYTHONHASHSEED": "12345"}
    subprocess.run([sys.executable, "-c", script], check=True, cwd=TESTS, env=environment)
    assert files(tmp_path) == files(reported)


@pytest.mark.slow
def test_a_new_report_removes_the_files_of_the_former_and_none_of_the_users(reported, tmp_path):
    folder = shutil.copytree(reported, tmp_path / "report")
    mine = {Path("tables/finetuning-edited.tex"), Path("figures/mine.svg")}
    for file in mine:
        (folder / file).touch()
    with (folder / "report.md").open("a") as report:
        report.write("**My figure**\n\n![mine](figures/mine.svg)")
    write_report(folder, TEXT, [fake_runs.pretrain(tmp_path)], "gelu")
    assert {file for file in files(folder) if re.search("finetuning|mine|activations", file.name)} == mine


@pytest.mark.slow
def test_a_run_that_cannot_be_drawn_costs_its_figures_only(tmp_path):
    run = fake_runs.pretrain(tmp_path, "raf")
    (run.folder / "activation_inputs.safetensors").write_bytes(b"broken")
    write_report(tmp_path, TEXT, [run], "raf")
    page = (tmp_path / "report.html").read_text(encoding="utf-8")
    assert page.count("Not drawn:") == 2 and 'aria-label="bert-nano: loss"' in page


@pytest.mark.slow
def test_runs_with_their_own_rates_are_one_model(tmp_path):
    rates = {"gelu": 1e-3, "relu": 1e-2, "silu": 1e-2, "mish": 1e-2}
    runs = [fake_runs.pretrain(tmp_path, name, recipe={"optimizer": {"lr": lr}}) for name, lr in rates.items()]
    runs += [fake_runs.similarity(tmp_path, run) for run in runs[:2]]
    write_report(tmp_path, TEXT, runs, "gelu", ["optimizer.lr"])
    assert len([*tmp_path.glob("figures/*adjacent*.svg")]) == 1
    league = csv.DictReader((tmp_path / "tables/league.csv").read_text(encoding="utf-8").splitlines())
    assert {row["activation"]: float(row["chosen.optimizer.lr"]) for row in league} == rates
