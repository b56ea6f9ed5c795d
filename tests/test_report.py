"""The report: a page that needs nothing else, the same as Markdown and files, traceable to runs, safe and stable."""

import base64
import csv
import hashlib
import html
import json
import os
import re
import subprocess
import sys
from pathlib import Path

import fake_runs
import pytest

from actbench.analysis.claims import Claim
from actbench.report.page import StudyText, write_report
from actbench.report.sections import slug

PARTS = ["Losses", "Tasks and texts", "Learned activations", "Speed and memory", "Runs, data and environment"]


@pytest.fixture
def runs(tmp_path):
    """Three seeds of GELU and RAF, each fine-tuned, and one run that was cut short."""
    root = tmp_path / "runs"
    made = [fake_runs.pretrain(root, a, seed) for a in ("gelu", "raf") for seed in range(3)]
    tuned = [fake_runs.finetune(root, run, "sst2") for run in made]
    return [*made, *tuned, fake_runs.pretrain(root, "relu", finished=False)]


@pytest.fixture
def reported(tmp_path, runs):
    """The folder of a report on them."""
    about = "First <script>alert(1)</script> part.\n\nSecond & last."
    claim = Claim(text="RAF is better.", activation="raf")
    write_report(tmp_path / "report", StudyText("A <b>bold</b> title", about, claim), runs, "gelu")
    return tmp_path / "report"


def test_the_page_stands_alone_escapes_what_users_write_and_runs_only_its_own_scripts(reported):
    page = (reported / "report.html").read_text(encoding="utf-8")
    assert re.findall(r"<h2>(.*)</h2>", page)[-len(PARTS) :] == PARTS
    assert page.index("Cannot be judged") < page.index("is shown for raf") < page.index("<svg") < page.index("<table")
    assert "A &lt;b&gt;bold&lt;/b&gt; title" in page and "Second &amp; last." in page
    assert "<script>alert" not in page and "<b>bold" not in page
    assert not re.search(r'(?:src|href)="(?!#)', page) and "url(http" not in page and "@import" not in page
    scripts = re.findall(r"<script>(.*?)</script>", page, re.DOTALL)
    allowed = re.findall(r"'sha256-([^']+)'", html.unescape(page))
    assert allowed == [base64.b64encode(hashlib.sha256(script.encode()).digest()).decode() for script in scripts]
    assert len(scripts) == 2 and "default-src 'none'" in page


def test_what_inlined_figures_refer_to_is_their_own(tmp_path):
    """The performance profiles of two models."""
    runs = [fake_runs.pretrain(tmp_path, a, name=f"n{n}", steps=n) for n in (40, 60) for a in ("gelu", "raf")]
    runs += [fake_runs.finetune(tmp_path, run, task) for run in runs for task in ("sst2", "rte")]
    write_report(tmp_path / "report", StudyText("t", ""), runs, "gelu")
    page = (tmp_path / "report" / "report.html").read_text(encoding="utf-8")
    assert page.count("performance profiles</h3>") == 2
    used = set()
    for figure in re.findall(r"<svg.*?</svg>", page, re.DOTALL):
        own = set(re.findall(r'href="#([^"]+)"', figure)) | set(re.findall(r"url\(#([^)]+)\)", figure))
        assert own and own <= set(re.findall(r'\bid="([^"]+)"', figure)) and not own & used
        used |= own


def test_the_league_groups_activations_by_verdict_and_does_not_rank_within_a_group(tmp_path):
    shifts = {"silu": -0.1, "mish": 0.002, "swiglu": -0.002, "relu": 0.2, "tanh": 0.1}
    losses = {name: [5 + shift + noise for noise in fake_runs.NOISE] for name, shift in shifts.items()}
    runs = fake_runs.over_seeds(tmp_path, {"gelu": [5.0] * 6, **losses, "geglu": [4.0, 4.001, 4.002]})
    for run in runs[6:12]:  # silu: half as fast, and slower still on a busy machine
        run.summary["tokens_per_second"] /= 2 + run.seed
    write_report(tmp_path, StudyText("t", ""), runs, "gelu", chosen=["optimizer.lr"])
    rows = list(csv.DictReader((tmp_path / "tables/league.csv").read_text().splitlines()))
    assert [row["activation"] for row in rows] == ["silu", "gelu", "mish", "swiglu", "relu", "tanh", "geglu"]
    assert rows.pop()["group"] == "too few seeds"
    assert [row["group"] for row in rows] == ["better", "baseline", "not shown", "not shown", "worse", "worse"]
    assert [row["tokens.reached"] for row in rows] == ["6", "", "3", "3", "0", "0"]
    assert float(rows[0]["tokens.percent"]) == pytest.approx(57, abs=1), "where 3.2 exp(-6 t) is 0.1 above its end"
    assert float(rows[0]["seconds_percent"]) == pytest.approx(2 * float(rows[0]["tokens.percent"]))
    assert rows[0]["chosen.optimizer.lr"] == "0.001"
    assert json.loads((tmp_path / "tables.json").read_text())["tables"][0]["title"].startswith("Pre-training: loss")


def test_each_name_has_a_file_of_its_own():
    assert slug("bert-nano") == "bert-nano"
    assert len({slug(name) for name in ("gpt (a=1)", "gpt (a=-1)", "gpt-a-1", "\u6fc0", "\u6d3b")}) == 5


def test_the_markdown_says_the_same_beside_its_figures(reported):
    text = (reported / "report.md").read_text(encoding="utf-8")
    short, appendix = text.split("\n# Appendix\n")
    assert re.findall(r"^## (.*)$", short, re.MULTILINE) == PARTS[:-1] and len(short.encode()) <= 6000
    assert "## Runs, data and environment" in appendix and "paired difference" not in short
    linked = re.findall(r"\]\((figures/[^)]+)\)", text)
    assert {*linked} == {f"figures/{path.name}" for path in (reported / "figures").iterdir()}
    interval = re.search(r"−0\.\d{4} \\\[−0\.\d{4}, [−+]0\.\d{4}\\\]", text)
    assert interval is not None
    for name in ("report.html", "tables/pretraining-differences.tex"):
        assert interval[0].split()[0].lstrip("−") in (reported / name).read_text(encoding="utf-8"), name


def test_every_table_is_a_file_of_each_kind_and_traces_its_numbers_to_runs(reported, runs):
    data = json.loads((reported / "tables.json").read_text(encoding="utf-8"))
    assert (data["title"], data["baseline"], data["claim"]["verdict"]) == (
        *("A <b>bold</b> title", "gelu", "cannot be judged"),
    )  # fmt: skip
    files = {path.stem: path for path in (reported / "tables").glob("*.csv")}
    assert len(files) == len(data["tables"]) == len(list((reported / "tables").glob("*.tex")))
    lengths = sorted(len(list(csv.DictReader(path.open(encoding="utf-8")))) for path in files.values())
    assert lengths == sorted(len(table["rows"]) for table in data["tables"])
    rows = [row for table in data["tables"] for row in table["rows"]]
    assert all(row["runs"] and set(row["runs"]) <= {run.id for run in runs} for row in rows)
    statuses = {row["run"]: row["status"] for row in rows if "status" in row}
    assert len(statuses) == len(runs) and statuses[runs[-1].id] == "interrupted"


def test_the_same_runs_give_the_same_report(tmp_path, reported):
    """Also in another process with other hashes, and with the runs in another order."""
    data = json.loads((reported / "tables.json").read_text(encoding="utf-8"))
    script = (
        "from pathlib import Path; from actbench.report.page import StudyText, write_report\n"
        "from actbench.store import list_runs\n"
        f"runs = list_runs(Path({str(tmp_path / 'runs')!r}))[::-1]\n"
        f"again = Path({str(tmp_path / 'again')!r})\n"
        "from actbench.analysis.claims import Claim\n"
        "claim = Claim(text='RAF is better.', activation='raf')\n"
        f"write_report(again, StudyText({data['title']!r}, {data['about']!r}, claim), runs, 'gelu')\n"
    )
    environment = {**os.environ, "PYTHONHASHSEED": "12345"}
    subprocess.run([sys.executable, "-c", script], check=True, timeout=120, env=environment)
    for file in (path.relative_to(reported) for path in reported.rglob("*") if path.is_file()):
        assert (tmp_path / "again" / file).read_bytes() == (reported / file).read_bytes(), file


def test_a_new_report_removes_the_files_of_the_former_and_none_of_the_users(tmp_path, reported, runs):
    mine = {Path("tables/mine.csv"), Path("tables/finetuning-edited.tex"), Path("figures/mine.svg")}
    for file in mine:
        (reported / file).touch()
    for folder in (reported, tmp_path / "new"):
        write_report(folder, StudyText("t", ""), runs[:2], "gelu")
    left, new = ({path.relative_to(f) for path in f.rglob("*")} for f in (reported, tmp_path / "new"))
    assert left - new == mine and new <= left


@pytest.mark.parametrize("file", ["activation_inputs.safetensors", "activations.json"])
def test_a_run_that_cannot_be_drawn_costs_its_figure_only(tmp_path, file):
    run = fake_runs.pretrain(tmp_path / "runs", "raf")
    (run.folder / file).write_bytes(b"broken")
    write_report(tmp_path / "report", StudyText("t", ""), [run], "raf")
    page = (tmp_path / "report" / "report.html").read_text(encoding="utf-8")
    assert page.count("Not drawn:") == 2, "all layers, and each"
    assert 'aria-label="bert-nano: loss"' in page


def test_runs_with_their_own_rates_are_one_model_and_the_page_has_no_control_characters(tmp_path):
    rates = {"gelu": 1e-3, "relu": 1e-2}
    runs = [fake_runs.pretrain(tmp_path, name, recipe={"optimizer": {"lr": lr}}) for name, lr in rates.items()]
    runs += [fake_runs.similarity(tmp_path, run) for run in runs]
    write_report(tmp_path / "report", StudyText("a\x1b[2J", ""), runs, "gelu", ["optimizer.lr"])
    page = (tmp_path / "report" / "report.html").read_text(encoding="utf-8")
    assert (page.count("\x1b"), len([*tmp_path.glob("report/figures/*adjacent*")])) == (0, 1)
