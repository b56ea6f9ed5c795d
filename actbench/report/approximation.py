"""Tables and a figure of approximation rates.

One-hidden-layer networks are fitted to smooth target functions. The results show how fast the error falls as the
network grows.
"""

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from pathlib import Path
from statistics import median

import numpy as np

from actbench.analysis.approximation import EXACT, TARGETS, Fit, mean_slope, piecewise_bound, slopes
from actbench.analysis.cohorts import grouped
from actbench.config.placement import short_name
from actbench.report.figures.colours import MUTED, colours
from actbench.report.figures.drawing import Line, LinePanel, line_figure, save
from actbench.report.tables.table import Table, estimate, number, text

NAMES = (text("target"), text("activation", show=short_name))


def approximation_tables(fits: Sequence[Fit]) -> tuple[Table, Table]:
    """Returns two tables: the slope of the error for each target and activation, and the median error at each size."""
    return _slopes_table(fits), _errors_table(fits)


def _slopes_table(fits: Sequence[Fit]) -> Table:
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
            }
        )
    slope_column = estimate("slope of log error (95% CI)", dict, "slope", 2, "+", interval="slope_interval_95")
    columns = [*NAMES, number("seeds"), slope_column, number("smallest exact fit (parameters)", "exact_from")]
    notes = (
        "Slope: the exponent in largest error ~ parameters^slope. It is fitted across the sizes for each seed, and "
        "the table shows the mean and its t-interval over seeds.",
        f"Exact: the median of the largest error is at most {EXACT:g}. Smaller errors only reflect the optimiser, and "
        "are left out of the slopes.",
    )
    title = "Fits of smooth functions: how fast the error falls with the parameter count"
    return Table.of("approximation-rates", title, columns, rows, notes)


def _errors_table(fits: Sequence[Fit]) -> Table:
    def median_error(errors: Mapping[str, float]) -> str:
        return f"{median(errors.values()):.2e}"

    columns = [
        *NAMES,
        number("size"),
        number("width"),
        number("parameters"),
        number("seeds", lambda row: len(row["rms"])),
        number("rms error", "rms", median_error),
        number("largest error", "largest", median_error),
    ]
    title = "Fits of smooth functions: errors, medians over seeds"
    return Table.of("approximation", title, columns, map(asdict, fits), detail=True)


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
            if target == "square" and name == "relu":
                bound = np.array([piecewise_bound(fit.width + 1) for fit in sizes])
                lines.append(Line("lower bound for relu", MUTED, x, bound, style=":"))
        panels.append(LinePanel(f"{target}: {TARGETS[target].formula}", "parameters", "largest error", lines, log="xy"))
    save(line_figure(panels), path)
