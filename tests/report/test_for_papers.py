"""What a paper takes from a report: the set-up, tables that fit a page, figures as PDF, and the limit of short runs."""

import csv
import json
import re
import shutil
import subprocess
from datetime import UTC, datetime
from pathlib import Path

import pytest

from actbench.analysis.plan import Claim, Statement, StudyPlan
from actbench.analysis.results import compare_runs
from actbench.report.claims import judged_claims
from actbench.report.tables.setup import setup_tables
from actbench.report.tables.table import Table, number, text
from actbench.study import load_study
from support import fake_runs
from support.rows import preregistered, reported, screen

pytestmark = pytest.mark.figures

CLAIM = Claim(text="ReLU² wins.", activation="relu2")


@pytest.fixture(scope="module")
def report(tmp_path_factory):
    """A report on six short pairs of a model with a long name."""
    root = tmp_path_factory.mktemp("runs")
    losses = {"gelu": [5.0] * 6, "relu2": [4.9 + noise for noise in fake_runs.NOISE]}
    runs = fake_runs.over_seeds(root, losses, name="an-encoder-of-my-lecture-notes", layers=3, steps=40)
    reported(root / "report", runs, StudyPlan(title="Title", claims=(CLAIM,)))
    return root / "report"


@pytest.mark.slow
def test_the_limit_of_short_runs_stands_unfolded_beside_the_verdict(report):
    page = (report / "report.html").read_text(encoding="utf-8")
    unfolded = re.sub(r"<details.*?</details>", "", page, flags=re.DOTALL)
    assert ">Supported" in unfolded
    limit = "Measured after 40 steps of an-encoder-of-my-lecture-notes (0.43 M parameters). A gain may fade"
    assert limit in " ".join(unfolded.split())
    summary = (report / "report.md").read_text(encoding="utf-8").partition("# Appendix")[0]
    assert "**Supported.**" in summary and limit in summary
    claim = json.loads((report / "tables.json").read_text(encoding="utf-8"))["claim"]
    assert claim["verdict"] == "supported"


def test_no_number_of_tokens_a_parameter_lifts_that_limit(tmp_path):
    runs = fake_runs.pairs(tmp_path, layers=1, steps=5)
    for run in runs:
        run.summary["tokens"] = 10 * run.info["model"]["parameters"]
    results = compare_runs(runs, "gelu", preregistered({"activation": "raf"}))
    differences, claims = screen(results).split("\nClaims\n")
    assert "may fade" not in differences and "may fade" in claims
    assert "may fade" in screen(compare_runs(runs, "gelu"))


def test_a_study_ends_with_a_short_table_of_its_claims(tmp_path):
    loaded = load_study(Path("reproduce"))
    study, runs = loaded.study, []
    for recipe in (job.recipe for job in loaded.jobs):
        steps = {"moe-femto": 5, "gpt-femto": 10, "bert-femto-local": 15}[recipe.name]  # or they would be one model
        activation = recipe.model.activation.name
        runs.append(fake_runs.pretrain(tmp_path, activation, recipe.seed, name=recipe.name, layers=1, steps=steps))
    stated = Statement(time=datetime.now(UTC), finished=0, baseline="gelu", claim=None, claims=study.claims)
    plan = StudyPlan(claims=tuple(study.claims), comparisons=tuple(study.comparisons), statements=(stated,))
    results = compare_runs(runs, "gelu", plan)
    ending = screen(results, 80)
    differences, last = ending.split("\nClaims\n")
    assert max(map(len, ending.splitlines())) <= 80 and len(last.splitlines()) <= 22
    assert len(re.findall(r"\] +(?:< )?0\.\d+  better$", differences, re.MULTILINE)) >= 9
    for each in judged_claims(results):
        assert re.search(rf"{re.escape(each.claim.text)}\s+[−+].* {each.word}", last)


def test_the_set_up_names_shape_and_training_and_where_activations_differ(tmp_path):
    def trained(activation, lr):
        keys = {"optimizer": {"kind": "muon", "lr": lr}, "batch": {"sequences": 16, "length": 37}}
        return fake_runs.pretrain(tmp_path, activation, layers=3, steps=10, recipe=keys)

    runs = [trained("gelu", 0.002), trained("relu", 0.002), trained("silu", 0.004)]
    for run in runs:
        run.info["data"]["vocabulary_size"] = 1999  # fewer than the recipe asks for
    runs.append(fake_runs.finetune(tmp_path, runs[0], "rte"))
    runs[-1].info["finetune"]["length"] = 128
    pretraining, finetuning = setup_tables(compare_runs(runs, "gelu", chosen=["optimizer.lr"]))
    cells = dict(row.cells for row in pretraining.rows)
    expected = {"depth (layers)": "3", "width": "64", "context (tokens)": "37", "vocabulary": "1,999", "steps": "10"}
    assert cells.items() >= expected.items() and "experts" not in cells
    assert (cells["optimiser"], cells["peak learning rate"]) == ("Muon and AdamW", "0.002; 0.004 with silu")
    rates = {row["activation"]: row["peak learning rate"] for row in csv.DictReader(pretraining.to_csv().splitlines())}
    assert rates == {"gelu": "0.002", "relu": "0.002", "silu": "0.004"}
    assert dict(row.cells for row in finetuning.rows).items() >= {("task", "rte"), ("training examples", "300")}
    assert dict(row.cells for row in finetuning.rows)["context (tokens)"] == "37", "less than the setting allows"


def test_the_set_up_names_every_departure_from_the_family(tmp_path):
    def cells(**recipe):
        table, _ = setup_tables(compare_runs([fake_runs.pretrain(tmp_path, steps=5, recipe=recipe)], "gelu"))
        return dict(row.cells for row in table.rows)

    bert = fake_runs.pretrain(tmp_path, steps=10).info["recipe"]["model"]
    changes = {"positions": "rotary", "attention_start": "local", "norm_placement": "pre", "pooling": "mean"}
    assert dict(cells(model=bert | changes, batch={"sequences": 32, "echo": 0.5}).items() - cells().items()) == {
        "positions": "rotary",
        "attention at the start": "local",
        "norm placement": "pre",
        "pooling": "mean",
        "echo (share of sequences that repeat pieces)": "0.5",
    }
    decoder = cells(model=bert | {"family": "gpt", "recency_bias": True})
    assert (decoder["recency bias"], decoder["tied embeddings"]) == ("yes", "yes")


@pytest.mark.slow
def test_figures_are_pdf_too_and_only_what_a_paper_shows_is_respelled(report):
    figures = sorted(report.glob("figures/*.svg"))
    assert len(figures) == 2
    for figure in figures:
        points = re.search(rb"/MediaBox \[ 0 0 ([\d.]+)", figure.with_suffix(".pdf").read_bytes())[1]
        assert float(points) / 72 in (3.25, 6.75), "the inches of a column or of a page"
        drawing = figure.read_text(encoding="utf-8")
        assert ">ReLU²" in drawing and "relu2" not in drawing
    assert "ReLU$^2$ &" in (report / "tables/main.tex").read_text(encoding="utf-8")
    assert ",relu2," in (report / "tables/main.csv").read_text(encoding="utf-8")
    assert "| depth (layers) | 3 |" in (report / "report.md").read_text(encoding="utf-8")


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("pdflatex"), reason="needs pdflatex with booktabs (texlive-latex-recommended)")
@pytest.mark.parametrize(
    "preamble",
    [
        r"\documentclass{article}\usepackage{booktabs,graphicx}\setlength{\textwidth}{4in}",
        r"\documentclass[twocolumn]{article}\usepackage{booktabs,graphicx}",
    ],
)
def test_every_table_fits_a_page_under_pdflatex(report, tmp_path, preamble):
    columns = [text("name"), *(number(f"column {n}", "value") for n in range(12))]
    rows = [{"name": f"[swish_beta {n}] d_z λ & <5 %>", "value": "−1.2345 ± 0.0001"} for n in range(100)]
    sources = [Table.of("large", "Wide and long", columns, rows, ["A note."]).to_latex()]
    sources += [file.read_text(encoding="utf-8") for file in report.glob("tables/*.tex")]
    document = [preamble, r"\begin{document}", *sources, r"\end{document}"]
    (tmp_path / "paper.tex").write_text("\n".join(document), encoding="utf-8")
    command = ["pdflatex", "-interaction=nonstopmode", "-draftmode", "paper.tex"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, errors="replace", check=False)
    assert done.returncode == 0 and not re.search(r"Overfull \\hbox|Float too large", done.stdout), done.stdout
