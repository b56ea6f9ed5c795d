"""A table says what its scores hide, and its LaTeX needs no report around it."""

import gc
import json
import re
from itertools import product

import pytest

from actbench.analysis.claims import Claim
from actbench.analysis.comparisons import compare_runs
from actbench.cli.runs import list_
from actbench.report.claims import claim_text
from actbench.report.findings import findings
from actbench.report.numbers import SCORE, mean_and_sd, with_equal_digits, with_mark
from actbench.report.page import StudyText, write_report
from actbench.report.provenance import runs_table
from actbench.report.tables.by_task import TaskRow, suite_tables, task_table
from actbench.report.tables.differences import one_pretraining_table, result_tables, tasks_table
from actbench.report.tables.verdicts import verdicts_table
from actbench.study.scheduler import _summary
from support import fake_runs
from support.findings import finding_of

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
    return folder, write_report(folder, StudyText("Title", "", note=NOTE), runs, "gelu").to_text(80)


@pytest.mark.slow
def test_a_constant_answer_is_marked_wherever_its_score_is_shown(runs, report):
    folder, screen = report
    assert re.search(r"gelu +50.0 +50.0 +50.0", screen) and re.search(r"silu +50.0† +50.0 +50.0†", screen)
    assert "cola†" in screen and "rte†" not in screen and screen.count("†: at least one run") == 2
    assert r"50.0$^\dagger$" in (folder / "tables/tasks-glue-300.tex").read_text("utf-8")
    (scores,) = (table for table in result_tables(compare_runs(runs, "gelu")) if table.name == "finetuning")
    assert [row.values["activation"] for row in scores.rows if "50.00†" in row.cells] == ["silu"]
    assert "the same answer" in scores.to_text()
    assert _summary(runs[4:6]) == "2 runs finished, 1 with a constant answer" and "constant" not in _summary(runs[1:2])


def test_the_tables_of_runs_and_of_differences_mark_a_constant_answer(runs):
    tables = {table.name: table for table in [*result_tables(compare_runs(runs, "gelu")), runs_table(runs, "gelu")]}
    for name in ("runs", "finetuning-differences"):
        (marked,) = (" ".join(row.cells) for row in tables[name].rows if "†" in "".join(row.cells))
        assert "silu" in marked and "cola" in marked and "the same answer" in tables[name].to_text()


def test_the_table_of_one_pretrained_model_marks_a_constant_answer_and_its_mean(tmp_path):
    runs = [fake_runs.pretrain(tmp_path, activation, layers=1, steps=20) for activation in ("gelu", "silu")]
    for parent, task, seed in product(runs[:2], ("cola", "rte"), range(2)):
        runs.append(fake_runs.finetune(tmp_path, parent, task, seed, stand_in=False))
        runs[-1].summary["constant_answer"] = {"dev": (parent.activation, task) == ("silu", "cola")}
    rows = one_pretraining_table(compare_runs(runs, "gelu")).rows
    assert [row.cells[1:3] for row in rows if "†" in "".join(row.cells)] == [("cola", "silu"), ("mean of 2", "silu")]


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
    folder, screen = report
    for name in ("tasks-glue-300", "pretraining-differences"):
        latex = (folder / f"tables/{name}.tex").read_text("utf-8")
        assert "bert-nano has 0.43 M parameters and was pre-trained for 20 steps" in latex and NOTE in latex
    assert "accuracy on CoLA and RTE" in (folder / "tables/tasks-glue-300.tex").read_text("utf-8")
    assert NOTE in "\n".join(screen.splitlines()[-20:])


@pytest.mark.slow
def test_a_figure_names_its_measure_and_a_model_of_one_step_has_no_chart(report):
    folder, _ = report
    assert "Δ loss (nats)" in (folder / "figures/overview.svg").read_text("utf-8")
    assert [file.name for file in folder.glob("figures/*-loss.svg")] == ["bert-nano-loss.svg"]


def test_a_column_has_one_number_of_digits_and_no_negative_zero():
    rows = [
        TaskRow("near", {"cola": {(0, 0): -0.01}}, finding_of(0.52, 0.6)),  # its interval begins at 0.05
        TaskRow("nearer", {"cola": {(0, 0): 2.0}}, finding_of(0.47, 0.55)),  # and this one at 0.002
    ]
    table = task_table("t", "T", {"cola": "CoLA"}, rows, SCORE)
    assert [row.cells[1] for row in table.rows] == ["0.0", "2.0"]
    assert {len(digits) for row in table.rows for digits in re.findall(r"\.(\d+)", row.cells[2])} == {4}


def test_a_trial_on_few_items_leaves_the_mean_of_the_whole_evaluation(tmp_path):
    parent = fake_runs.pretrain(tmp_path, layers=1, steps=20)
    runs = [parent]
    trials = [("piqa", 3, 0.0), ("sciq", 3, 1.0), ("boolq", 3, 1.0)]  # the last has only its trial
    for task, items, score in (*trials, ("piqa", 180, 0.5), ("sciq", 100, 0.7)):
        runs.append(fake_runs.zero_shot(tmp_path, parent, task, score, items=items))
        runs[-1].info["data"] |= {"hash": f"{task}{items}", "subset": items < 180}
    whole, trial = suite_tables(compare_runs(runs, "gelu"))
    assert whole.rows[0].cells == ("gelu", "50.0", "70.0", "60.0") and "only 3 items" in trial.title


def test_a_marked_score_has_its_columns_digits():
    cells = [with_mark(mean_and_sd(2)({"mean": 50.0, "sd": sd}), mark) for sd, mark in ((0.003, ""), (1.4, "†"))]
    assert with_equal_digits(cells) == ["50.0000 ± 0.0030", "50.0000 ± 1.4000†"]


def test_a_claim_and_a_mean_over_tasks_say_that_an_answer_is_constant(tmp_path):
    runs = []
    for seed, activation in product(range(3), ("gelu", "silu")):
        parent = fake_runs.pretrain(tmp_path, activation, seed, layers=1, steps=20)
        cola, rte = (fake_runs.finetune(tmp_path, parent, task, stand_in=False) for task in ("cola", "rte"))
        cola.summary["constant_answer"] = {"dev": activation == "silu"}
        runs += [parent, cola, rte]
    claim = Claim(text="SiLU is better.", activation="silu", task="glue")
    comparison_set = compare_runs(runs, "gelu", claim_of=claim.is_about)
    assert "the same answer" in claim_text(claim, comparison_set).meaning
    assert "With silu, at least one run" in " ".join(tasks_table(comparison_set).notes)


def test_a_gate_with_its_baselines_very_losses_is_said_never_to_reach_its_bound(tmp_path):
    losses = {"swiglu": [5.0, 5.1], "bounded_swiglu": [5.0, 5.1], "situ_glu": [5.1, 5.0]}
    comparison_set = compare_runs(fake_runs.over_seeds(tmp_path, losses, layers=1, steps=20), "swiglu")
    for sentences in (verdicts_table(comparison_set, [], 0, {}).notes, *findings(comparison_set).values()):
        assert [sentence.split()[0] for sentence in sentences if "never reached" in sentence] == ["bounded_swiglu"]


def test_a_report_says_what_a_decoders_tokenizer_drops(tmp_path):
    parent, runs = fake_runs.pretrain(tmp_path, layers=1, steps=20, family="gpt"), []
    for task in ("piqa", "sciq"):
        runs.append(fake_runs.zero_shot(tmp_path, parent, task, 0.5, bits_per_byte=2.0, tokenizer_drops=["case"]))
    tables = {table.name: table for table in result_tables(compare_runs([parent, *runs], "gelu"))}
    assert "tasks-bits-per-byte" not in tables and "drops case, so it has no bits" in str(tables["zero-shot"].notes)
