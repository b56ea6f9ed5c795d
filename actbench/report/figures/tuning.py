"""The figure of a tuned study: the validation loss against the learning rate."""

from collections.abc import Mapping, Sequence
from pathlib import Path

import numpy as np

from actbench.analysis.cohorts import cohorts, grouped
from actbench.config.optimizer import COEFFICIENT_LR_KEY, LR_KEY
from actbench.report.figures.colours import variant_colours
from actbench.report.figures.drawing import Line, LinePanel, line_figure, save
from actbench.report.tables.table import value_at
from actbench.store import Run

LR_LABELS = {LR_KEY: "peak learning rate", COEFFICIENT_LR_KEY: "learning rate of coefficients"}
CAPTION = (
    "Validation loss on the tuning seed. If the grid also varies other keys, each point uses their best values. Runs "
    "that "
    "diverged are not drawn."
)


def plot_tuning(grids: Sequence[Sequence[Run]], keys: Sequence[str], colour_of: Mapping[str, str], path: Path) -> None:
    """Draws a panel for each model, with a line for each activation's grid search.

    `grids` holds the runs of each search. `keys` are the recipe keys that vary, and must include a learning rate.
    """
    key = varied_lr(grids, keys)
    assert key is not None
    finished = [[run for run in grid if run.is_finished and _value(run, key)] for grid in grids]
    grid_of = {runs[0]: runs for runs in finished if runs}
    panels = []
    for model in cohorts(grid_of, keys):
        colour_of = {**variant_colours((each.label, each) for each in model.variants), **colour_of}
        lines = []
        for variant in model.variants:
            by_lr = grouped(grid_of[variant.first], lambda run: _value(run, key))
            lrs = sorted(by_lr)
            losses = [min(run.summary["validation_loss"] for run in by_lr[lr]) for lr in lrs]
            lines.append(Line(variant.label, colour_of[variant.label], np.array(lrs), np.array(losses), width=1.1))
        ticks = sorted({float(lr) for line in lines for lr in line.x})
        panels.append(LinePanel(model.name, LR_LABELS[key], "loss (nats)", lines, "x", x_ticks=ticks))
    save(line_figure(panels), path)


def varied_lr(grids: Sequence[Sequence[Run]], keys: Sequence[str]) -> str | None:
    """Returns the key of the first learning rate that a grid search varied, or None."""
    for key in LR_LABELS:
        if key in keys and any(len({_value(run, key) for run in grid}) > 1 for grid in grids):
            return key
    return None


def _value(run: Run, key: str) -> float:
    """Returns the learning rate at `key`, or 0 if it is unset, as for an activation without coefficients."""
    return float(value_at(run.info["recipe"], key) or 0)
