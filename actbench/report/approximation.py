"""A table and a figure of approximation rates.

One-hidden-layer networks are fitted to smooth target functions. The results show how fast the error falls as the
network grows.
"""

from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from statistics import median

import numpy as np

from actbench.analysis.approximation import EXACT, TARGETS, Fit, mean_slope, slopes
from actbench.analysis.cohorts import grouped
from actbench.config.placement import short_name
from actbench.report.figures.colours import colours
from actbench.report.figures.drawing import Line, LinePanel, line_figure, save
from actbench.report.tables.table import Table, estimate, number, text


def approximation_table(fits: Sequence[Fit]) -> Table:
    """Returns the slope of the error for each target and activation. CSV and JSON also have every fit's errors."""
    rows = []
    for (target, activation), sizes in grouped(fits, lambda fit: (fit.target, fit.activation)).items():
        by_seed = slopes(sizes)
        slope = mean_slope(by_seed)
        exact_sizes = [fit.parameters for fit in sizes if median(fit.largest.values()) <= EXACT]
        rows.append(
            {
                "target": target,
                "activation": activation,
                "seeds": len(by_seed),
                "slope": slope and slope.mean,
                "slope_interval_95": slope and slope.interval(),
                "slopes": by_seed,
                "exact_from": exact_sizes[0] if exact_sizes else None,
                "fits": list(map(asdict, sizes)),
            }
        )
    slope_column = estimate("slope of log error (95% CI)", dict, "slope", 2, "+", interval="slope_interval_95")
    columns = [text("target"), text("activation", show=short_name), number("seeds"), slope_column]
    columns.append(number("smallest exact fit (parameters)", "exact_from"))
    notes = (
        "Slope: the exponent in largest error ~ parameters^slope. It is fitted across the sizes for each seed, and "
        "the table shows the mean and its t-interval over seeds.",
        f"Exact: the median of the largest error is at most {EXACT:g}. Smaller errors only reflect the optimiser, and "
        "are left out of the slopes.",
    )
    title = "Fits of smooth functions: how fast the error falls with the parameter count"
    return Table.of("approximation-rates", title, columns, rows, notes)


def plot_approximation(fits: Sequence[Fit], path: Path) -> None:
    """Plots the largest error against the parameter count on log-log axes, with a panel for each target.

    Lines are medians over seeds, and bands span the lowest to the highest seed.
    """
    colour_of = colours((short_name(fit.activation), fit.activation) for fit in fits)
    panels = []
    for target, of_target in grouped(fits, lambda fit: fit.target).items():
        lines = []
        for name, sizes in grouped(of_target, lambda fit: fit.activation).items():
            errors = np.array([list(fit.largest.values()) for fit in sizes]).clip(EXACT)
            x = np.array([fit.parameters for fit in sizes], dtype=float)
            band = (errors.min(1), errors.max(1))
            lines.append(Line(short_name(name), colour_of[short_name(name)], x, np.median(errors, 1), band))
        panels.append(LinePanel(f"{target}: {TARGETS[target].formula}", "parameters", "largest error", lines, log="xy"))
    save(line_figure(panels), path)
