"""The table with a column for each task: its means, verdicts and controls, and claims about a mean."""

import csv
import re
import shutil
import subprocess

import numpy as np
import pytest
from scipy import stats

from actbench.analysis.plan import PlannedComparison
from actbench.analysis.results import compare_runs
from actbench.analysis.suites import GLUE_TASKS, SQUAD_TASKS
from actbench.data.tasks import glue, squad
from actbench.report.tables.by_task import suite_tables
from actbench.study import load_study
from support import fake_runs
from support.faults import refusal
from support.paths import ROOT
from support.rows import judged, preregistered, reported, screen
from support.studies import experiment

GAINS = 2 + 100 * np.array(fake_runs.NOISE)  # of SiLU with 100 examples, in points, by seed
EIGHT = {task: 40 + 5 * i for i, task in enumerate(glue.GROUPS["raft"])}  # their mean is 57.5
ON_GLUE = {"text": "SiLU is better.", "activation": "silu", "model": "bert-nano", "task": "glue"}


def model(root, activation, seed=0, steps=20, **more):
    return fake_runs.pretrain(root, activation, seed, layers=1, steps=steps, **more)


def tuned(parent, scores, plus=0.0, draw=0, train_size=100, **settings):
    """A fine-tuning on each task, with its score in percent."""
    runs, more = [], {"stand_in": False, "settings": {"train_size": train_size, **settings}}
    for task, score in scores.items():
        runs.append(fake_runs.finetune(parent.folder.parent, parent, task, draw, score=(score + plus) / 100, **more))
        runs[-1].info["data"]["subset"] = task == "qqp"
    return runs


@pytest.fixture(scope="module")
def runs(tmp_path_factory):
    """Each seed has its own draw. SiLU wins with 100 examples, and loses with all, which only some tasks have."""
    root, runs = tmp_path_factory.mktemp("runs"), []
    for seed, gain in enumerate(GAINS):
        for activation, plus in (("gelu", 0), ("silu", gain), ("relu", gain - 1.9)):
            parent = model(root, activation, seed)
            runs += [parent, *tuned(parent, EIGHT, plus, draw=1000 * seed)]
            runs += tuned(parent, {"cola": 60, "rte": 80, "squad": 10}, -plus, train_size=None)
        control = model(root, "gelu", seed, steps=5, name="bert-brief")
        runs += [control, *tuned(control, EIGHT, -5 * gain, draw=1000 * seed)]
    return runs


@pytest.fixture(scope="module")
def report(runs, tmp_path_factory):
    """Its folder, and the end of the study in 80 columns."""
    folder = tmp_path_factory.mktemp("report")
    plan = preregistered({**ON_GLUE, "train_size": 100, "paper": "+5.71 points"})
    return folder, screen(reported(folder, runs, plan), 80)


def test_each_kind_of_task_and_number_of_examples_has_its_own_mean(runs):
    results = compare_runs(runs, "gelu")
    tables = {table.name: table for table in suite_tables(results)}
    assert list(tables) == ["tasks-glue-100", "tasks-glue", "tasks-squad"]
    assert [table.rows[0].values["over_tasks"]["mean"] for table in tables.values()] == pytest.approx([57.5, 70, 10])
    assert [table.rows[2].cells[-1] for table in tables.values()] == ["better", "worse", "inconclusive"]
    assert tables["tasks-squad"].rows[2].values["difference"]["holm_p"] > 0.05, "one task is corrected with the others"
    silu = tables["tasks-glue-100"].rows[2]
    assert silu.values["difference"]["holm_p"] == pytest.approx(2 * stats.ttest_1samp(GAINS, 0).pvalue)
    assert len(silu.runs) == 6 * 8


@pytest.mark.slow
def test_eight_tasks_and_their_mean_share_a_line_of_80_columns(report):
    _, ending = report
    assert max(map(len, ending.splitlines())) <= 80
    assert re.search(r"activation +CoLA +SST-2 +MRPC +STS-B +QQP\* +MNLI +QNLI +RTE +mean\n", ending)
    assert re.search(r"silu +42.0 +47.0 .* 77.0 +59.5\n", ending)
    assert re.search(r"silu +\+2.0 \[\+0.9, \+3.1\] +better\n", ending)
    low, high = stats.ttest_1samp(GAINS, 0).confidence_interval()
    assert re.search(rf"\+5.71 points +\+2.02 \[\+{low:.2f}, \+{high:.2f}\].* supported", ending)


def test_the_suites_know_every_task_that_can_be_loaded():
    assert (tuple(glue.TASKS), tuple(squad.TASKS)) == (GLUE_TASKS, SQUAD_TASKS)


def test_a_control_is_a_row_and_the_files_have_the_table(report):
    folder, _ = report
    rows = list(csv.DictReader((folder / "tables/tasks-glue-100.csv").read_text(encoding="utf-8").splitlines()))
    verdicts = {row["activation"]: row["verdict"] for row in rows}
    assert verdicts == {"gelu": "", "relu": "not shown", "silu": "better", "bert-brief": "worse"}
    assert float(rows[3]["tasks.rte"]) == pytest.approx(75 - 5 * GAINS.mean())
    assert float(rows[2]["difference.holm_p"]) == pytest.approx(stats.ttest_1samp(GAINS, 0).pvalue), "as claimed"
    page = (folder / "report.html").read_text(encoding="utf-8")
    assert 'id="table-tasks-glue-100"' in page and "QQP (subset), MNLI" in page
    assert "The pairs share" not in page


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("pdflatex"), reason="needs pdflatex with booktabs (texlive-latex-recommended)")
def test_pdflatex_sets_it_within_the_page(report, tmp_path):
    table = (report[0] / "tables/tasks-glue-100.tex").read_text(encoding="utf-8")
    assert re.search(r"CoLA & .* & RTE & mean", table)
    document = [r"\documentclass{article}\usepackage{booktabs,graphicx}\begin{document}", table, r"\end{document}"]
    (tmp_path / "paper.tex").write_text("\n".join(document), encoding="utf-8")
    command = ["pdflatex", "-interaction=nonstopmode", "-draftmode", "paper.tex"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, errors="replace", check=False)
    assert done.returncode == 0 and "Overfull" not in done.stdout, done.stdout


def test_a_claim_on_a_mean_has_a_size_a_margin_and_a_rival(runs):
    for keys, verdict in (
        ({"train_size": 100}, "supported"),
        ({"train_size": "all"}, "refuted"),
        ({}, "refuted"),
        ({"train_size": 100, "margin": 5}, "refuted"),
        ({"train_size": 300}, "cannot be judged"),
    ):
        assert judged(runs, **ON_GLUE, **keys).verdict == verdict
    rivals = (PlannedComparison(activation="silu", against="relu"),)
    (finding,) = judged(runs, comparisons=rivals, **ON_GLUE, train_size=100, against="relu").facts()["findings"]
    assert finding["mean"] == pytest.approx(1.9)


def test_a_claim_on_a_mean_that_the_study_lacks_is_refused(study_file, tiny_recipe, write):
    tiny_recipe("bert")
    few = {"finetune": "glue", "tasks": ["cola", "rte"], "seeds": [0], "settings": {"train_size": 100}}
    experiments = [experiment(seeds=range(6), follow_ups=[few, {"finetune": "glue", "tasks": ["rte"], "seeds": [0]}])]

    def study(*claims):
        usual = {"text": "A claim.", "activation": "raf", "task": "glue"}
        return study_file(experiments=experiments, claims=[usual | claim for claim in claims])

    valid = study({"train_size": 100}, {"task": "rte", "train_size": 100}, {"task": "rte", "train_size": "all"})
    assert len(load_study(valid).study.claims) == 3
    for claim, message in (
        ({"task": "gleu"}, "did you mean 'glue'?"),
        ({"task": "zero-shot"}, "no run is fine-tuned or scored on the claim's task"),
        ({"train_size": 300}, "the study has 100 and all"),
        ({"train_size": "few"}, "a number, or all"),
        ({"train_size": "all"}, "needs two tasks or more"),
        ({"train_size": 100, "task": None}, "leave it out"),
    ):
        assert message in refusal(load_study, study(claim))


def test_settings_may_differ_by_task_but_a_task_counts_once(tmp_path):
    parent = model(tmp_path, "gelu")
    runs = []
    for epochs in (2, 3):
        runs += tuned(parent, {"cola": 10}, epochs, lr=1e-4, epochs=epochs)
        runs += tuned(parent, {"rte": 50}, epochs, lr=1e-3, epochs=epochs)
    first, second = suite_tables(compare_runs(runs, "gelu"))
    assert (first.rows[0].cells[-1], second.rows[0].cells[-1]) == ("32.0", "33.0")
    assert "epochs 3" in second.title and first.name != second.name


def test_an_activation_that_lacks_a_task_has_no_mean(tmp_path):
    runs = tuned(model(tmp_path, "gelu"), {"cola": 10, "rte": 50}) + tuned(model(tmp_path, "silu"), {"rte": 51})
    (table,) = suite_tables(compare_runs(runs, "gelu"))
    assert table.rows[1].cells == ("silu", "–", "51.0", "–", "–", "too few seeds")


def test_a_task_with_two_metrics_names_both(tmp_path):
    parent = model(tmp_path, "gelu")
    cola, stsb = tuned(parent, {"cola": 60, "stsb": 70})
    stsb.info["task"]["metrics"], stsb.summary["headline"]["metric"] = ["pearson", "spearman"], "mean"
    (table,) = suite_tables(compare_runs([parent, cola, stsb], "gelu"))
    assert "The metric is accuracy on CoLA; the mean of pearson and spearman on STS-B." in table.notes


def test_shared_draws_are_named_beside_the_table(tmp_path):
    runs = []
    for parent in fake_runs.pairs(tmp_path, seeds=2, layers=1, steps=5):
        runs += tuned(parent, {"cola": 10, "rte": 50})
    (table,) = suite_tables(compare_runs(runs, "gelu"))
    assert "The pairs share 1 random subset of 100 training examples" in " ".join(table.notes)


def test_the_note_on_correction_names_the_row_that_is_tested_alone(tmp_path):
    runs = []
    for i, activation in enumerate(("gelu", "silu", "relu", "relu2")):
        for seed, gain in enumerate(GAINS):
            runs += tuned(model(tmp_path, activation, seed), {"cola": 10, "rte": 50}, i * gain)
    (claimed,) = suite_tables(compare_runs(runs, "gelu", preregistered(ON_GLUE)))
    (other,) = suite_tables(compare_runs(runs, "gelu"))
    assert claimed.notes[2].endswith("2 comparisons. A pre-registered claim is a family of its own: silu.")
    assert other.notes[2].endswith("3 comparisons.")


@pytest.mark.parametrize(("of_untrained", "verdict"), [(32.5, "inconclusive"), (25, "worse")])
def test_a_zero_shot_verdict_has_a_warning_unless_pretraining_shows(of_untrained, verdict, tmp_path):
    runs = []
    for seed, gain in enumerate(GAINS):
        for parent, score in (
            (model(tmp_path, "gelu", seed), 32.7),
            (model(tmp_path, "silu", seed), 32.7 + gain),
            (model(tmp_path, "gelu", seed, steps=1, name="untrained"), of_untrained + gain - 2),
        ):
            runs += [fake_runs.zero_shot(tmp_path, parent, task, score / 100) for task in ("piqa", "sciq")]
    (table,) = suite_tables(compare_runs(runs, "gelu"))
    assert table.name == "tasks-zero-shot" and table.rows[2].cells[-1] == verdict
    assert table.rows[1].cells[-3:] == ("34.7", "+2.0 [+0.9, +3.1]", "better")
    for text in (table.to_text(80), table.to_latex()):
        assert ("It is not significantly worse" in " ".join(text.split())) == (verdict != "worse")


def with_failures(runs, has_failed):
    """The runs with 100 examples, with a failed copy in the place of some."""
    few = [run for run in runs if run.task and run.info["finetune"]["train_size"]]
    return [fake_runs.failed_copy(run) if has_failed(run) else run for run in few]


def test_a_failed_run_takes_its_pair_out_of_the_difference(runs):
    runs = with_failures(runs, lambda run: (run.activation, run.seed, run.task) == ("silu", 0, "rte"))
    (table,) = suite_tables(compare_runs(runs, "gelu"))
    silu, notes = table.rows[2].values, " ".join(table.notes)
    assert silu["difference"]["mean"] == pytest.approx(GAINS[1:].mean()) and silu["verdict"] == "runs failed"
    assert "Δ excludes 1 unpaired run with silu, so it may not equal" in notes


@pytest.mark.parametrize("tasks", [{"cola": 10, "rte": 50}, {"cola": 10, "sst2": 30, "rte": 50}])
def test_a_control_stays_a_row_if_a_task_has_failed_for_every_activation(tasks, tmp_path):
    runs = []
    for seed, gain in enumerate(GAINS):
        for activation, plus in (("gelu", 0), ("silu", gain)):
            cola, *others = tuned(model(tmp_path, activation, seed), tasks, plus)
            runs += [fake_runs.failed_copy(cola), *others]
        runs += tuned(model(tmp_path, "gelu", seed, steps=1, name="untrained"), tasks, -gain)
    (table,) = suite_tables(compare_runs(runs, "gelu"))
    control = table.rows[-1].values
    assert (control["activation"], control["verdict"], control["difference"]["dropped"]) == ("untrained", "worse", 0)
    assert control["difference"]["mean"] == pytest.approx(-GAINS.mean())


def published_finetunings(folder, study, seeds):
    parents = {(name, seed): model(folder, name, seed) for name in ("gelu", "raf") for seed in seeds}
    runs = []
    for row in csv.DictReader((ROOT / f"docs/results/record/{study}-follow-ups.csv").read_text("utf-8").splitlines()):
        if row["model"] == "bert-pairs-long":
            parent = parents[row["activation"], int(row["pretraining_seed"])]
            scores = {row["task"]: 100 * float(row["score"])}
            size = None if row["train_size"] == "all" else 100
            runs += tuned(parent, scores, draw=int(row["seed"]), train_size=size, tune=row["tune"])
    return runs


@pytest.mark.slow
def test_the_manual_has_the_reports_intervals_and_verdicts(tmp_path):
    (with_100,) = suite_tables(compare_runs(published_finetunings(tmp_path, "raft-draws", range(1200, 1206)), "gelu"))
    runs = published_finetunings(tmp_path, "raft-tasks", range(920, 926))
    stated = PlannedComparison(activation="raf", against="raf (tune=fixed-activation)")
    plan = preregistered({"activation": "raf", "task": "squad"}, comparisons=(stated,))
    _, with_all, on_squad = suite_tables(compare_runs(runs, "gelu", plan))
    page = (ROOT / "docs/results/raft.md").read_text("utf-8").replace("\\", "")
    for row in (*with_100.rows, *with_all.rows, *on_squad.rows):
        assert " | ".join(row.cells[1:]) in page


def test_the_interval_of_a_mean_is_widened_for_the_tables_other_rows(runs):
    """SiLU has the smaller p of two rows, so Holm's method tests it at 2.5 %."""
    table = suite_tables(compare_runs(runs, "gelu"))[0]
    low, high = stats.ttest_1samp(GAINS, 0).confidence_interval(0.975)
    assert table.rows[2].cells[-2] == f"+2.0 [{low:+.1f}, {high:+.1f}]"


def test_mnli_counts_in_a_mean_with_both_of_its_development_sets(tmp_path):
    parent = model(tmp_path, "gelu")
    sets = {"matched": {"accuracy": 0.6}, "mismatched": {"accuracy": 0.8}}
    mnli = fake_runs.finetune(
        tmp_path, parent, "mnli", score=0.6, scores=sets, stand_in=False, settings={"train_size": 100}
    )
    (table,) = suite_tables(compare_runs([parent, mnli, *tuned(parent, {"rte": 50})], "gelu"))
    assert table.rows[0].cells == ("gelu", "70.0", "50.0", "60.0")
