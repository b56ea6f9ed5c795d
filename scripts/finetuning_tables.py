"""The fine-tuning tables of raft.md: the README's BERT on STS-B, and RAF swapped into published BERTs."""

import pandas as pd
from sources import setup_of
from study_tables import RESULTS, comparison_by_seed, read_rows

from actbench.report.numbers import fixed, mean_and_sd, mean_sd

BERT_BASE = "bert-base-uncased"
MODELS = {"distilbert-base-uncased": "DistilBERT", BERT_BASE: "BERT-base"}


def tables() -> dict[str, str]:
    """Returns the Markdown of each table after its first header cell, keyed by that cell."""
    return {"STS-B, Spearman": _sts_b(), "published model": _whitened()}


def _sts_b() -> str:
    """The README's BERT with and without pre-training. A cell has the mean and range over the pre-training seeds."""
    runs = read_rows("bert-pairs-built-in-follow-ups")
    text = "| 100 examples | all examples |\n|---|---:|---:|\n"
    titles = {"bert-pairs": setup_of("nano/bert-pairs").description, "bert-untrained": "the same BERT, no pre-training"}
    for model, title in titles.items():
        of_model = runs[runs["model"] == model]
        by_seed = 100 * of_model.pivot_table(index="pretraining_seed", columns="train_size", values="spearman")
        cells = [f"{scores.mean():.1f} ({scores.min():.0f} to {scores.max():.0f})" for _, scores in by_seed.items()]
        text += f"| {title} | {' | '.join(cells)} |\n"
    baselines = pd.read_csv(RESULTS / "task-baselines.csv", index_col=["task", "baseline"])
    overlap = 100 * baselines.at[("stsb", "overlap"), "spearman"]
    return text + f"| token overlap of the two sentences (no model) | {overlap:.1f} | {overlap:.1f} |\n"


def _runs(table: str, model: str) -> pd.DataFrame:
    """Returns a model's fine-tuning runs. `activation_lr` is 0 for an activation without trainable coefficients."""
    return read_rows(f"{table}-runs").query("model == @model").fillna({"activation_lr": 0})


def _scores(runs: pd.DataFrame) -> pd.DataFrame:
    """Scores in percent: a row for each seed, and a column for each task."""
    return 100 * runs.pivot(index="seed", columns="task", values="score")


def _cells(tasks: list[str], scores: pd.DataFrame, gelu: pd.DataFrame | None = None) -> str:
    """Two cells for each task: the score, and its difference from GELU's."""
    cells = []
    for task in tasks:
        cells += [mean_and_sd(1)(mean_sd(scores[task])), "" if gelu is None else _gain(scores[task], gelu[task])]
    return " | ".join(cells)


def _gain(scores: pd.Series, gelu: pd.Series) -> str:
    difference = comparison_by_seed(dict(scores), dict(gelu))
    assert difference.mean is not None and difference.interval_95 is not None
    mean, low, high = map(fixed(1, "+"), (difference.mean, *difference.interval_95))
    return f"{mean} [{low}, {high}]"


def _whitened() -> str:
    """Each model's scores, and the largest change of its RAFs, at each learning rate of the coefficients."""
    tasks = ["sst2", "stsb"]
    text = "| SST-2 | Δ (95% CI) | STS-B (a subset) | Δ (95% CI) | max change |\n|---|---:|---:|---:|---:|---:|\n"
    for model, title in MODELS.items():
        runs = _runs("raft-whitened", model)
        gelu = _scores(runs.query("activation == 'gelu'"))
        text += f"| **{title}** with GELU | {_cells(tasks, gelu)} |  |\n"
        for lr, at_lr in runs.query("activation == 'raf'").groupby("activation_lr"):
            cells = _cells(tasks, _scores(at_lr), gelu)
            text += f"| RAF, learning rate {lr:g} | {cells} | {at_lr['moved'].median():.3f} |\n"
    return text
