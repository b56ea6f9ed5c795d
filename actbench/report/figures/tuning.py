"""The figure of a tuned study: the validation loss against the learning rate."""

from collections.abc import Mapping, Sequence
from pathlib import Path

import numpy as np

from actbench.analysis.cohorts import cohorts, grouped
from actbench.analysis.tuning import RATE
from actbench.report.figures.colours import variant_colours
from actbench.report.figures.drawing import Line, LinePanel, line_figure, save
from actbench.store import Run

CAPTION = (
    "Validation loss on the tuning seed. Where the grid has further keys, a point has their best values. Runs that "
    "diverged are not drawn."
)


def plot_tuning(grids: Sequence[Sequence[Run]], keys: Sequence[str], colour_of: Mapping[str, str], path: Path) -> None:
    """Draws a panel for each model, with a line for each of its grids over `keys`, which include the learning rate."""
    finished = [[run for run in grid if run.manifest] for grid in grids]
    grid_of = {runs[0]: runs for runs in finished if runs}
    panels = []
    for model in cohorts(grid_of, keys):
        colour_of = {**variant_colours((each.label, each) for each in model.variants), **colour_of}
        lines = []
        for variant in model.variants:
            by_rate = grouped(grid_of[variant.first], lambda run: run.recipe.optimizer.lr)
            rates = sorted(by_rate)
            losses = [min(run.summary["validation_loss"] for run in by_rate[rate]) for rate in rates]
            lines.append(Line(variant.label, colour_of[variant.label], np.array(rates), np.array(losses), width=1.1))
        ticks = sorted({float(rate) for line in lines for rate in line.x})
        panels.append(LinePanel(model.name, "peak learning rate", "loss (nats)", lines, "x", x_ticks=ticks))
    save(line_figure(panels), path)


def varies_rate(grids: Sequence[Sequence[Run]], keys: Sequence[str]) -> bool:
    """Whether a grid has tried several learning rates."""
    return RATE in keys and any(len({run.recipe.optimizer.lr for run in grid}) > 1 for grid in grids)
