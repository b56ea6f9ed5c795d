"""The figure of a tuned study: the validation loss against the learning rate."""

from pathlib import Path

import numpy as np

from actbench.analysis.cohorts import grouped
from actbench.analysis.results import Results
from actbench.config.optimizer import COEFFICIENT_LR_KEY, LR_KEY
from actbench.report.figures.colours import activation_colours
from actbench.report.figures.drawing import Line, LinePanel, line_figure, save
from actbench.report.tables.table import value_at
from actbench.store import Run

LR_LABELS = {LR_KEY: "peak learning rate", COEFFICIENT_LR_KEY: "learning rate of coefficients"}
CAPTION = "Validation loss on the tuning seed, at the best values of any other tuned keys. Diverged runs are not drawn."


def plot_tuning(results: Results, key: str, path: Path) -> None:
    """Draws a panel for each tuned model, with a line for each activation's search over the learning rate `key`."""
    colour_of = activation_colours(results)
    panels = []
    for model in results.models:
        lines = []
        for label, grid in results.grids_of(model).items():
            by_lr = grouped([run for run in grid if run.is_finished and _value(run, key)], lambda run: _value(run, key))
            lrs = sorted(by_lr)
            losses = [min(run.summary["validation_loss"] for run in by_lr[lr]) for lr in lrs]
            lines.append(Line(label, colour_of[label], np.array(lrs), np.array(losses), width=1.1))
        if ticks := sorted({float(lr) for line in lines for lr in line.x}):
            panels.append(LinePanel(model.model, LR_LABELS[key], "loss (nats)", lines, "x", x_ticks=ticks))
    save(line_figure(panels), path)


def varied_lr(results: Results) -> str | None:
    """Returns the key of the first learning rate that a grid search varied, or None."""
    grids = [grid for model in results.models for grid in results.grids_of(model).values()]
    for key in LR_LABELS:
        if any(len({_value(run, key) for run in grid}) > 1 for grid in grids):
            return key
    return None


def _value(run: Run, key: str) -> float:
    """Returns the learning rate at `key`, or 0 if it is unset, as for an activation without coefficients."""
    return float(value_at(run.info["recipe"], key) or 0)
