"""Adds a folder's finished runs to a table in docs/results/, from which `make docs` writes the manual's tables.

    python scripts/collect.py runs docs/results/rebased-runs.csv

A second table, if one is named, gets the fine-tunings of the folder's pre-training runs.
Rows that the table has already stay, so a long study can be collected bit by bit, and from several machines.
"""

import sys
from pathlib import Path

import pandas as pd

from actbench.analysis.curves import slot_curves
from actbench.analysis.labels import labels
from actbench.analysis.model_curves import IN_RANGE
from actbench.store import Run, list_runs


def pretraining_row(run: Run, label: str) -> dict[str, object]:
    """`label` is the activation as a report names it."""
    return {
        "run": run.id,
        "model": run.recipe.name,
        "activation": label,
        "seed": run.seed,
        "lr": run.recipe.optimizer.lr,
        "validation_loss": run.summary["validation_loss"],
        "validation_accuracy": run.summary.get("validation_accuracy"),
        "precision": run.info["hardware"]["precision"],
        "processor": run.info["environment"]["processor"],
    }


def finetuning_row(run: Run) -> dict[str, object]:
    """`moved` is the largest change of any layer's function on [-3, 3]."""
    changes = [abs(curve.final - curve.initial)[IN_RANGE].max() for curve in slot_curves(run) if curve.learnable]
    scores = next(iter(run.scores.values()))  # on the first development set
    return {
        "run": run.id,
        "model": run.recipe.name,
        "task": run.task,
        "activation": run.activation,
        "activation_lr": run.info["finetune"]["activation_lr"],
        "pretraining_seed": run.recipe.seed,
        "seed": run.info["finetune_seed"],
        "best_epoch": run.summary["best_epoch"],
        "selection": run.summary["selection"],
        "score": run.summary["headline"]["value"],
        "accuracy": scores.get("accuracy"),
        "moved": max(changes, default=None),
    }


def collect(folder: Path, table: Path, finetuning_table: Path | None = None) -> None:
    """Collects the pre-training runs or, if the folder has none, the fine-tunings of published models."""
    finished = [run for run in list_runs(folder) if run.status == "finished"]
    pretrained = [run for run in finished if run.measure == "pretrain"]
    if pretrained:
        _add(pd.DataFrame(map(pretraining_row, pretrained, labels(pretrained))), table)
    else:
        finetuning_table = table
    if finetuning_table is not None:
        _add(pd.DataFrame(finetuning_row(run) for run in finished if run.kind == "finetune"), finetuning_table)


def _add(rows: pd.DataFrame, table: Path) -> None:
    rows = rows.dropna(axis="columns", how="all")
    if table.exists():
        rows = pd.concat([pd.read_csv(table), rows]).drop_duplicates("run")
    rows.sort_values("run").to_csv(table, index=False, float_format="%.7g")


if __name__ == "__main__":
    collect(*map(Path, sys.argv[1:]))
