"""The tables on whether RAF helps a BERT on GLUE and SQuAD, made by the report's own code from the rows in results/.

raft-tasks.yaml and raft-draws.yaml state the tests.
"""

from collections.abc import Sequence
from itertools import product
from typing import NamedTuple

from study_tables import finding_on_tasks, findings_on, read_rows, results_of

from actbench.analysis.findings import Finding
from actbench.analysis.quantities import METRICS
from actbench.analysis.statistics import Difference
from actbench.analysis.task_means import Results, task_means
from actbench.data.tasks.glue import GROUPS
from actbench.report.numbers import SCORE, difference_cell
from actbench.report.spelling import task_title
from actbench.report.tables.by_task import SUBSET, TaskRow, task_table

TELLING_GAIN = 3  # points that pre-training must gain for a task to count
MODEL = "bert-pairs-long"
GELU, RAF, FIXED, QUARTER, UNTRAINED = "GELU", "RAF", "fixed RAF", "a quarter of the steps", "untrained"
ROWS = {  # the model, its activation, and what fine-tuning trains
    GELU: (MODEL, "gelu", "full"),
    RAF: (MODEL, "raf", "full"),
    FIXED: (MODEL, "raf", "fixed-activation"),
    QUARTER: ("bert-pairs-quarter", "gelu", "full"),
    UNTRAINED: ("bert-untrained", "gelu", "full"),
}
WITHOUT_MODEL = {"constant": "a constant answer", "overlap": "overlap"}


class Setting(NamedTuple):
    """Tasks whose scores are averaged, and their number of examples. The rows are in STUDY-follow-ups.csv."""

    title: str
    tasks: tuple[str, ...]
    train_size: str
    study: str = "raft-tasks"

    def results(self, row: str) -> Results:
        """The scores in percent of one of the ROWS; empty if the study lacks it."""
        runs = read_rows(f"{self.study}-follow-ups")
        is_of_row = (runs[["model", "activation", "tune"]] == ROWS[row]).all(axis="columns")
        return results_of(runs[is_of_row & (runs["train_size"] == self.train_size)])

    def difference(self, row: str, against: str = GELU) -> Difference:
        return finding_on_tasks(self.results(row), self.results(against), self.tasks, METRICS["score"]).difference

    def as_reported(self, row: str) -> Finding:
        """The difference to GELU with the correction of the study's report, which tests claims and controls alone."""
        family = [(FIXED, GELU), (RAF, FIXED)]
        if self in (FEW, ALL):  # elsewhere this pair is a claim
            family.append((RAF, GELU))
        if (row, GELU) not in family:
            family = [(row, GELU)]
        results = {label: {task: self.results(label)[task] for task in self.tasks} for pair in family for label in pair}
        return findings_on(results, family, METRICS["score"])[row, GELU]

    @property
    def that_counts(self) -> "Setting":
        """The setting without the tasks on which pre-training does not show."""
        gelu = task_means(self.results(GELU), self.tasks)
        untrained = task_means(self.results(UNTRAINED), self.tasks)
        constant = task_means(_without_model("constant"), self.tasks)  # SQuAD has none
        improved = [task for task in self.tasks if gelu[task] - untrained[task] >= TELLING_GAIN]
        return self._replace(tasks=tuple(task for task in improved if gelu[task] > constant.get(task, 0)))


FEW = Setting("GLUE with 100 examples", GROUPS["raft"], "100")
ALL = Setting("GLUE with all examples", GROUPS["raft"], "all")
SQUAD = Setting("SQuAD", ("squad",), "all")
SETTINGS = (FEW, ALL, SQUAD)
BESIDE_THE_PAPER = FEW._replace(study="raft-draws")  # gives the first table of scores


def tables() -> dict[str, str]:
    """Each table without its first heading, by that heading."""
    return {
        "100 examples": _scores(BESIDE_THE_PAPER),
        "all examples": _scores(ALL),
        "F1": _scores(SQUAD),
        "on the tasks that count": _stated_tests(),
    }


def learning_minus_fixed() -> dict[Setting, Difference]:
    """What RAF gains by learning on in fine-tuning, on the tasks that count. The settings are corrected together."""
    results = {}
    for setting, row in product(SETTINGS, (RAF, FIXED)):
        results[f"{row} {setting.title}"] = {task: setting.results(row)[task] for task in setting.that_counts.tasks}
    pairs = [(f"{RAF} {setting.title}", f"{FIXED} {setting.title}") for setting in SETTINGS]
    findings = findings_on(results, pairs, METRICS["score"])
    return {setting: findings[pair].difference for setting, pair in zip(SETTINGS, pairs, strict=True)}


def _without_model(rule: str) -> Results:
    """The scores in percent of a rule that needs no model, and so has no seeds."""
    rows = read_rows("task-baselines").itertuples()
    return {row.task: {(0, 0): 100 * row.score} for row in rows if row.baseline == rule}


def _scores(setting: Setting) -> str:
    present = [row for row in ROWS if setting.results(row).keys() & setting.tasks]
    rows = [TaskRow(row, setting.results(row), None if row == GELU else setting.as_reported(row)) for row in present]
    rows += [TaskRow(title, _without_model(rule)) for rule, title in WITHOUT_MODEL.items()]
    rows = [row for row in rows if row.results.keys() & setting.tasks]
    subsets = set(read_rows("task-baselines").query("subset")["task"])
    headings = {task: task_title(task) + (SUBSET if task in subsets else "") for task in setting.tasks}
    table = task_table("", setting.title, headings, rows, SCORE)
    return table.to_markdown().partition("| activation ")[2]


def _stated_tests() -> str:
    counted = [setting.that_counts for setting in SETTINGS]
    rows: dict[str, Sequence[Difference]] = {
        "**RAF minus GELU**": [setting.difference(RAF) for setting in counted],
        "RAF minus fixed RAF": list(learning_minus_fixed().values()),
        f"{QUARTER} minus GELU": [setting.difference(QUARTER) for setting in counted],
    }
    text = f"| {' | '.join(setting.title for setting in SETTINGS)} |\n|---|---:|---:|---:|\n"
    for title, differences in rows.items():
        text += f"| {title} | {' | '.join(difference_cell(difference, 1) for difference in differences)} |\n"
    return text
