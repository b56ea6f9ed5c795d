"""Adds a folder's finished runs to a table in docs/results/record/, from which `make docs` writes the manual's tables.

    python scripts/collect.py runs docs/results/record/rebased-runs.csv

An optional second table receives the downstream jobs (fine-tuning, evaluation and analysis), with a column per metric.
A table whose name ends in -curves.csv receives only the activation functions that the runs learned.
Existing rows are kept, so a long study can be collected incrementally, and from several machines.
"""

import sys
from pathlib import Path
from statistics import fmean

import pandas as pd

from actbench.analysis.cohorts import grouped
from actbench.analysis.curves import X, slot_curves
from actbench.analysis.labels import label, labels
from actbench.analysis.layer_shapes import POINTS
from actbench.analysis.model_curves import IN_RANGE
from actbench.analysis.quantities import has_result, rank_by_shape, text_name, values_of
from actbench.analysis.suites import task_score
from actbench.config.placement import short_name
from actbench.store import FINDINGS, Run, list_runs
from actbench.store.findings import UnitsFindings


def pretraining_row(run: Run, activation: str) -> dict[str, object]:
    """Returns the row of a pre-training run. `activation` is the run's label in a report."""
    return {
        "run": run.id,
        "model": run.recipe.name,
        "activation": activation,
        "seed": run.seed,
        "lr": run.recipe.optimizer.lr,
        "parameters": run.info["model"]["parameters"],
        "steps": run.summary["steps"],
        "tokens": run.summary["tokens"],
        "validation_loss": run.summary["validation_loss"],
        "validation_accuracy": run.summary.get("validation_accuracy"),
        "precision": run.info["hardware"]["precision"],
        "processor": run.info["environment"].get("processor"),
    }


def finetuning_row(run: Run) -> dict[str, object]:
    """Returns the row of a fine-tuning run. `moved` is the largest change of any layer's function on [-3, 3]."""
    changes = [abs(curve.final - curve.initial)[IN_RANGE].max() for curve in slot_curves(run) if curve.learnable]
    scores = next(iter(run.scores.values()))  # on the first development set
    return {
        **_of_parent(run),
        "task": run.task,
        "train_size": run.info["finetune"]["train_size"] or "all",
        "tune": run.info["finetune"]["tune"],
        "activation_lr": run.info["finetune"]["activation_lr"],
        "seed": run.info["finetune_seed"],
        "best_epoch": run.summary["best_epoch"],
        "selection": run.summary["selection"],
        "score": task_score(run.summary) if has_result(run) else None,
        "accuracy": scores.get("accuracy"),
        "spearman": scores.get("spearman"),
        "moved": max(changes, default=None),
    }


def measurement_row(run: Run) -> dict[str, object]:
    """Returns the row of an evaluation or analysis. `task` is independent of the data's path; `score` is a fraction."""
    values = values_of(run)
    task = run.task or run.info.get("analysis", {}).get("name") or text_name(run.info["data"]["text"])
    row = {**_of_parent(run), "activation": label(run, optimizer=False), "task": task, "data": run.info["data"]["hash"]}
    row.update(values.items())
    if run.measure == "zero-shot":
        headline = run.summary["headline"]
        row |= {"score": headline["value"], "metric": headline["metric"], "subset": run.info["data"]["subset"]}
        row |= {"items": run.summary["items"], "cut_items": run.summary.get("cut_items")}
    if "rank_up" in values:
        row["rank_by_shape"] = rank_by_shape(run, "rank_up")
    if "units_needed" in values:
        blocks = run.read(FINDINGS, UnitsFindings)["slots"].values()
        row["units"] = fmean(block["units"] for block in blocks)
        row["largest_argument"] = max(max(block["largest_arguments"]) for block in blocks)
    return row


def curve_rows(run: Run) -> list[dict[str, object]]:
    """Returns a row for each trainable activation of the run, with its final values on [-3, 3]."""
    points = [f"{x:.1f}" for x in X[POINTS]]
    rows = []
    for curve in slot_curves(run):
        if curve.learnable:
            values = curve.final[POINTS].round(4)
            rows.append({**_of_parent(run), "slot": curve.slot, **dict(zip(points, values, strict=True))})
    return rows


def _of_parent(run: Run) -> dict[str, object]:
    activation = short_name(run.activation)  # a user's function without the name of its stored file
    return {"run": run.id, "model": run.recipe.name, "activation": activation, "pretraining_seed": run.recipe.seed}


def collect(folder: Path, table: Path, follow_up_table: Path | None = None) -> None:
    """Collects the pre-training runs or, if the folder has none, the fine-tuning runs of published models."""
    finished = [run for run in list_runs(folder) if run.status == "finished"]
    pretrained = [run for run in finished if run.measure == "pretrain"]
    if table.name.endswith("-curves.csv"):
        _add(pd.DataFrame(row for run in pretrained for row in curve_rows(run)), table, key=("run", "slot"))
        return
    for of_model in grouped(pretrained, lambda run: run.recipe.name).values():
        _add(pd.DataFrame(map(pretraining_row, of_model, labels(of_model), strict=True)), table)
    if not pretrained and follow_up_table is None:
        follow_up_table = table
    if follow_up_table is not None:
        rows = [finetuning_row(run) for run in finished if run.kind == "finetune"]
        rows += [measurement_row(run) for run in finished if run.measure in ("zero-shot", "evaluate", "analyze")]
        _add(pd.DataFrame(rows), follow_up_table)


def _add(rows: pd.DataFrame, table: Path, key: tuple[str, ...] = ("run",)) -> None:
    if rows.empty:
        return
    rows = rows.dropna(axis="columns", how="all")
    if table.exists():
        rows = pd.concat([pd.read_csv(table), rows]).drop_duplicates(list(key))
    rows.sort_values(list(key)).to_csv(table, index=False, float_format="%.10g")


if __name__ == "__main__":
    collect(*map(Path, sys.argv[1:]))
