"""The tables on whether RAF helps a BERT on GLUE and SQuAD, in the layout of a study's report.

The comparisons were pre-registered in raft-tasks.yaml and raft-draws.yaml.
"""

from collections.abc import Sequence
from statistics import fmean
from typing import NamedTuple

from study_tables import Scores, comparison_on_tasks, comparisons_on, read_rows, results_of, scores_table

from actbench.analysis.quantities import METRICS
from actbench.analysis.rows import Comparison
from actbench.data.tasks.glue import GROUPS
from actbench.report.spelling import task_title
from actbench.report.tables.by_task import SUBSET

MIN_GAIN = 3  # a task is sensitive to pre-training if pre-training gains at least this many points
MODEL = "bert-pairs-long"
GELU, RAF, FROZEN = "GELU", "RAF", "frozen RAF"
QUARTER, UNTRAINED = "GELU, a quarter of the steps", "GELU, no pre-training"
ROWS = {  # row label -> the model, its activation, and which parameters are fine-tuned
    GELU: (MODEL, "gelu", "full"),
    RAF: (MODEL, "raf", "full"),
    FROZEN: (MODEL, "raf", "fixed-activation"),
    QUARTER: ("bert-pairs-quarter", "gelu", "full"),
    UNTRAINED: ("bert-untrained", "gelu", "full"),
}
WITHOUT_MODEL = {"constant": "constant prediction", "overlap": "lexical overlap"}


class Setting(NamedTuple):
    """Tasks whose scores are averaged, and their training set size. The scores are in STUDY-follow-ups.csv."""

    title: str
    tasks: tuple[str, ...]
    train_size: str
    study: str = "raft-tasks"

    def results(self, row: str) -> Scores:
        """Returns the scores of one of the ROWS, in percent. Empty if the study does not have that row."""
        runs = read_rows(f"{self.study}-follow-ups")
        is_of_row = (runs[["model", "activation", "tune"]] == ROWS[row]).all(axis="columns")
        return results_of(runs[is_of_row & (runs["train_size"] == self.train_size)])

    def difference(self, row: str, against: str = GELU) -> Comparison:
        return comparison_on_tasks(self.results(row), self.results(against), self.tasks, METRICS["score"])

    def as_reported(self, row: str) -> Comparison:
        """Returns the difference from GELU, corrected as in the study's report: claims and controls are uncorrected."""
        family = [(FROZEN, GELU), (RAF, FROZEN)]
        if self in (FEW, ALL):  # in the other settings, RAF against GELU is a claim
            family.append((RAF, GELU))
        if (row, GELU) not in family:
            family = [(row, GELU)]
        results = {label: {task: self.results(label)[task] for task in self.tasks} for pair in family for label in pair}
        return comparisons_on(results, family, METRICS["score"])[row, GELU]

    @property
    def sensitive_tasks(self) -> Setting:
        """This setting, restricted to the tasks that are sensitive to pre-training."""
        gelu = _task_means(self.results(GELU), self.tasks)
        untrained = _task_means(self.results(UNTRAINED), self.tasks)
        constant = _task_means(_without_model("constant"), self.tasks)  # SQuAD has no constant baseline
        improved = [task for task in self.tasks if gelu[task] - untrained[task] >= MIN_GAIN]
        return self._replace(tasks=tuple(task for task in improved if gelu[task] > constant.get(task, 0)))


FEW = Setting("GLUE with 100 examples", GROUPS["raft"], "100")
ALL = Setting("GLUE with all examples", GROUPS["raft"], "all")
SQUAD = Setting("SQuAD", ("squad",), "all")
FEW_OWN_SUBSETS = FEW._replace(study="raft-draws")  # each pair has its own random subsets of the training examples


def tables() -> dict[str, str]:
    """Returns the Markdown of each table after its first header cell, keyed by that cell."""
    return {
        "GLUE, 100 examples": _scores(FEW_OWN_SUBSETS),
        "GLUE, all examples": _scores(ALL),
        "F1": _scores(SQUAD),
    }


def _task_means(scores: Scores, tasks: Sequence[str]) -> dict[str, float]:
    """Returns each task's mean score. Every model has the same number of fine-tuning runs."""
    return {task: fmean(scores[task].values()) for task in tasks if task in scores}


def _without_model(rule: str) -> Scores:
    """Returns the scores, in percent, of a baseline that uses no model and therefore has no seeds."""
    rows = read_rows("task-baselines").itertuples()
    return {row.task: {(0, 0): 100 * row.score} for row in rows if row.baseline == rule}


def _scores(setting: Setting) -> str:
    present = [row for row in ROWS if setting.results(row).keys() & setting.tasks]
    rows = {row: setting.results(row) for row in present}
    rows |= {title: _without_model(rule) for rule, title in WITHOUT_MODEL.items()}
    rows = {title: scores for title, scores in rows.items() if scores.keys() & setting.tasks}
    subsets = set(read_rows("task-baselines").query("subset")["task"])
    headings = {task: task_title(task) + (SUBSET if task in subsets else "") for task in setting.tasks}
    return scores_table(METRICS["score"], headings, rows, [setting.as_reported(row) for row in present if row != GELU])
