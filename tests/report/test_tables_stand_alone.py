"""A table says what its scores hide, and its LaTeX needs no report around it."""

import gc
import json
import re

import pytest

from actbench.analysis.plan import StudyPlan
from actbench.analysis.results import compare_runs
from actbench.analysis.rows import Metric
from actbench.cli.runs import list_
from actbench.report.tables.by_task import suite_tables, task_table
from actbench.report.tables.runs import runs_table
from actbench.study.scheduler import _summary
from support import fake_runs
from support.rows import family_of, reported, screen

pytestmark = pytest.mark.figures

NOTE = "These models merely guess."


@pytest.fixture(scope="module")
def runs(tmp_path_factory):
    """SiLU's model answers every example of CoLA alike. The control has one step."""
    root, runs = tmp_path_factory.mktemp("runs"), []
    for activation in ("gelu", "silu"):
        parent = fake_runs.pretrain(root, activation, layers=1, steps=20)
        cola, rte = (fake_runs.finetune(root, parent, task, score=0.5, stand_in=False) for task in ("cola", "rte"))
        cola.summary["constant_answer"] = {"dev": activation == "silu"}
        runs += [parent, cola, rte]
    runs.append(fake_runs.pretrain(root, "gelu", layers=1, steps=5, name="untrained"))
    runs[-1].summary["steps"] = 1
    return runs


@pytest.fixture(scope="module")
def report(runs, tmp_path_factory):
    """Its folder, and the end of the study."""
    folder = tmp_path_factory.mktemp("report")
    return folder, screen(reported(folder, runs, StudyPlan(note=NOTE)), 80)


@pytest.mark.slow
def test_a_constant_answer_is_marked_wherever_its_score_is_shown(runs, report):
    folder, ending = report
    assert re.search(r"gelu +50.0 +50.0 +50.0", ending) and re.search(r"silu +50.0† +50.0 +50.0†", ending)
    assert "†: at least one run" in ending and "No verdict on silu: on cola" in ending
    assert r"50.0$^\dagger$" in (folder / "tables/tasks-glue-300.tex").read_text("utf-8")
    (marked,) = (" ".join(row.cells) for row in runs_table(compare_runs(runs, "gelu")).rows if "†" in str(row.cells))
    assert "silu" in marked and "cola" in marked
    assert _summary(runs[4:6]) == "2 runs finished, 1 with a constant answer" and "constant" not in _summary(runs[1:2])


def test_runs_list_marks_a_constant_answer_beside_its_score(tmp_path, capsys):
    parent = fake_runs.pretrain(tmp_path, layers=1, steps=20)
    run = fake_runs.finetune(tmp_path, parent, "cola", score=0.5)
    manifest = run.manifest | {"summary": run.summary | {"constant_answer": {"dev": True}}}
    (run.folder / "manifest.json").write_text(json.dumps(manifest), encoding="utf-8")
    list_(columns="kind,score", runs=tmp_path)
    gc.enable()  # the command turns it off
    assert [line.split() for line in capsys.readouterr().out.splitlines()[2:]] == [
        ["pretrain", "-"],
        ["finetune", "50.00%", "†"],
    ]


@pytest.mark.slow
def test_latex_has_the_model_the_metrics_and_the_note_which_the_terminal_prints_too(report):
    folder, ending = report
    for name in ("tasks-glue-300", "pretraining-differences"):
        latex = (folder / f"tables/{name}.tex").read_text("utf-8")
        assert "bert-nano has 0.43 M parameters and was pre-trained for 20 steps" in latex and NOTE in latex
    assert "accuracy on CoLA and RTE" in (folder / "tables/tasks-glue-300.tex").read_text("utf-8")
    assert NOTE in "\n".join(ending.splitlines()[-20:])


@pytest.mark.slow
def test_a_figure_names_its_measure_and_a_model_of_one_step_has_no_chart(report):
    folder, _ = report
    assert "Δ validation loss (nats)" in (folder / "figures/overview.svg").read_text("utf-8")
    assert "untrained" not in (folder / "figures/losses.svg").read_text("utf-8")


def test_a_column_has_one_number_of_digits():
    near, nearer = family_of([0.5, 0.51, 0.52], [0.002, 0.0021, 0.0022])
    sides = {each.activation: each.observations for each in (near, nearer)}
    table = task_table(Metric("score", "higher"), {"": "CoLA"}, sides, [near, nearer], has_mean=False)
    assert {len(digits) for row in table.rows for digits in re.findall(r"\.(\d+)", row.cells[2])} == {4}


def test_a_trial_on_few_items_leaves_the_mean_of_the_whole_evaluation(tmp_path):
    parent = fake_runs.pretrain(tmp_path, layers=1, steps=20)
    runs = [parent]
    trials = [("piqa", 3, 0.0), ("sciq", 3, 1.0), ("boolq", 3, 1.0)]  # the last has only its trial
    for task, items, score in (*trials, ("piqa", 180, 0.5), ("sciq", 100, 0.7)):
        runs.append(fake_runs.zero_shot(tmp_path, parent, task, score, items=items))
        runs[-1].info["data"] |= {"hash": f"{task}{items}", "subset": items == 3}
    trial, whole = suite_tables(compare_runs(runs, "gelu"))
    assert whole.rows[0].cells == ("gelu", "50.0", "70.0", "60.0") and "items 3" in trial.title


def test_a_report_says_what_a_decoders_tokenizer_drops(tmp_path):
    parent, runs = fake_runs.pretrain(tmp_path, layers=1, steps=20, family="gpt"), []
    for task in ("piqa", "sciq"):
        runs.append(fake_runs.zero_shot(tmp_path, parent, task, 0.5, bits_per_byte=2.0, tokenizer_drops=["case"]))
    (table,) = suite_tables(compare_runs([parent, *runs], "gelu"))
    assert table.name == "tasks-zero-shot" and "drops case, so the model has no bits" in str(table.notes)
