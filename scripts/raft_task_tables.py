"""The tables of the study raft-tasks: whether RAF helps a BERT on GLUE and SQuAD. The study's file states the tests."""

from collections.abc import Sequence
from functools import cache
from typing import NamedTuple

import pandas as pd
from study_tables import RESULTS, difference_cell, tested_alone

from actbench.analysis.statistics import Difference, corrected, paired_difference
from actbench.report.numbers import fixed

TELLING_GAIN = 3  # points that pre-training must gain for a task to count
MODEL = "bert-pairs-long"
VARIANTS = {  # by model, activation and what fine-tuning trains
    ("bert-untrained", "gelu", "full"): "untrained",
    ("bert-pairs-quarter", "gelu", "full"): "quarter",
    (MODEL, "gelu", "full"): "gelu",
    (MODEL, "raf", "full"): "raf",
    (MODEL, "raf", "fixed-activation"): "fixed",
}
TITLES = {
    "cola": "CoLA",
    "sst2": "SST-2",
    "mrpc": "MRPC",
    "stsb": "STS-B",
    "qqp": "QQP (a subset)",
    "mnli": "MNLI (a subset)",
    "qnli": "QNLI (a subset)",
    "rte": "RTE",
    "squad": "SQuAD (a subset)",
}
GLUE = tuple(task for task in TITLES if task != "squad")


class Setting(NamedTuple):
    """Tasks whose scores are averaged, and how many examples they are fine-tuned on."""

    title: str
    tasks: tuple[str, ...]
    train_size: str

    @property
    def scores(self) -> pd.DataFrame:
        """Percent, with a row for each task and pre-training seed, and a column for each variant."""
        runs = _runs()
        runs = runs[runs["task"].isin(self.tasks) & (runs["train_size"] == self.train_size)]
        return 100 * runs.pivot_table(index=["task", "pretraining_seed"], columns="variant", values="score")

    @property
    def by_task(self) -> pd.DataFrame:
        return self.scores.groupby("task").mean()

    @property
    def by_seed(self) -> pd.DataFrame:
        return self.scores.groupby("pretraining_seed").mean()

    @property
    def that_counts(self) -> "Setting":
        """The setting without the tasks on which pre-training does not show."""
        scores = self.by_task
        gains = scores["gelu"] - scores["untrained"] >= TELLING_GAIN
        constant = _baselines()["constant"].reindex(scores.index).fillna(0)  # SQuAD has no constant answer
        beats_a_constant = scores["gelu"] > constant
        return self._replace(tasks=tuple(task for task in self.tasks if gains[task] and beats_a_constant[task]))

    def against_gelu(self, variant: str) -> Difference:
        return tested_alone(self.by_seed, variant, "gelu")


FEW = Setting("GLUE with 100 examples", GLUE, "100")
ALL = Setting("GLUE with all examples", GLUE, "all")
SQUAD = Setting("SQuAD", ("squad",), "all")
SETTINGS = (FEW, ALL, SQUAD)


def tables() -> dict[str, str]:
    """Each table without its first heading, by that heading."""
    return {"in points [95 %]": _tests(), "score, %": _tasks()}


def learning_minus_fixed() -> dict[Setting, Difference]:
    """What RAF gains by learning on in fine-tuning, on the tasks that count. The settings are corrected together."""
    scores = [setting.that_counts.by_seed for setting in SETTINGS]
    differences = corrected([paired_difference(dict(by_seed["raf"]), dict(by_seed["fixed"])) for by_seed in scores])
    return dict(zip(SETTINGS, differences, strict=True))


@cache
def _runs() -> pd.DataFrame:
    runs = pd.read_csv(RESULTS / "raft-tasks-follow-ups.csv", dtype={"train_size": str})
    keys = runs[["model", "activation", "tune"]].itertuples(index=False, name=None)
    return runs.assign(variant=[VARIANTS[key] for key in keys])


@cache
def _baselines() -> pd.DataFrame:
    """Percent, with a row for each task and a column for each way of answering without a model."""
    return 100 * pd.read_csv(RESULTS / "task-baselines.csv").pivot(index="task", columns="baseline", values="score")


def _tests() -> str:
    counted = [setting.that_counts for setting in SETTINGS]
    rows: dict[str, Sequence[Difference | None]] = {
        "**RAF minus GELU**": [setting.against_gelu("raf") for setting in counted],
        "the same over all eight tasks": [FEW.against_gelu("raf"), ALL.against_gelu("raf"), None],
        "RAF minus fixed RAF": list(learning_minus_fixed().values()),
        "the control minus GELU": [setting.against_gelu("quarter") for setting in counted],
    }
    text = f"| {' | '.join(setting.title for setting in SETTINGS)} |\n|---|---:|---:|---:|\n"
    for title, differences in rows.items():
        cells = [difference_cell(difference, 1) if difference else "" for difference in differences]
        text += f"| {title} | {' | '.join(cells)} |\n"
    return text


def _tasks() -> str:
    headings = ["a constant answer", "overlap", "untrained", "the control", "GELU", "RAF", "fixed RAF"]
    text = f"| {' | '.join(headings)} | counts |\n|---|{'---:|' * len(headings)}---|\n"
    for setting in SETTINGS:
        scores = _baselines().reindex(setting.tasks).join(setting.by_task[list(VARIANTS.values())])
        if len(setting.tasks) > 1:
            text += _row(f"**{setting.title}**, all eight", scores.mean(skipna=False), "")
        for task, of_task in scores.iterrows():
            text += _row(TITLES[task], of_task, "yes" if task in setting.that_counts.tasks else "no")
    return text


def _row(title: str, scores: pd.Series, counts: str) -> str:
    cells = ["" if pd.isna(score) else fixed(1)(score) for score in scores]
    return f"| {title} | {' | '.join(cells)} | {counts} |\n"
