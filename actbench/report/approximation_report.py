"""How fast networks approximate smooth functions: error against parameters, and the fitted slopes."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from statistics import median
from typing import Any

import numpy as np

from actbench.analysis.approximation import EXACT, TARGETS, Fit, Rate, piecewise_bound
from actbench.analysis.cohorts import grouped
from actbench.config.placement import short_name
from actbench.report.figures import MUTED, Line, LinePanel, colours, line_figure, save
from actbench.report.table import Table, estimate, number, text

TARGET, ACTIVATION = text("target"), text("activation", show=short_name)


def plot_approximation(fits: Sequence[Fit], path: Path) -> None:
    """Draws for each target the median over seeds of the largest error, seeds in a band, both axes logarithmic."""
    colour_of = colours((short_name(fit.activation), fit.activation) for fit in fits)
    panels = []
    for target, of_target in grouped(fits, lambda fit: fit.target).items():
        lines = []
        for name, sizes in grouped(of_target, lambda fit: fit.activation).items():
            errors = np.array([list(fit.largest.values()) for fit in sizes]).clip(EXACT)
            x, band = np.array([fit.parameters for fit in sizes], dtype=float), (errors.min(1), errors.max(1))
            lines.append(Line(short_name(name), colour_of[short_name(name)], x, np.median(errors, 1), band))
            if target == "square" and name == "relu":
                bound = np.array([piecewise_bound(fit.width + 1) for fit in sizes])
                lines.append(Line("the best with relu's pieces", MUTED, x, bound, style=":"))
        panels.append(LinePanel(f"{target}: {TARGETS[target].formula}", "parameters", "largest error", lines, log="xy"))
    save(line_figure(panels), path)


def rates_table(rates: Sequence[Rate]) -> Table:
    """One row per target and activation: the slope, and the smallest size that represents the target exactly."""
    rows = [
        {
            "target": rate.target,
            "activation": rate.activation,
            "seeds": rate.slope.pairs,
            "slope": rate.slope.mean,
            "slope_interval_95": rate.slope.interval_95,
            "slopes": _by_seed(rate.slopes),
            "exact_from": rate.exact_from,
            "runs": (),
        }
        for rate in rates
    ]
    slope = estimate("slope of log error [95 %]", dict, "slope", 2, "+", interval="slope_interval_95")
    columns = [TARGET, ACTIVATION, number("seeds"), slope, number("least exact (parameters)", "exact_from")]
    notes = (
        "Slope: largest error ~ parameters^slope, fitted for each seed over the sizes; mean and t-interval over seeds.",
        f"Exact: the median largest error is at most {EXACT:g}. Smaller errors come from the optimiser and "
        "are left out of slopes.",
    )
    title = "Fits of smooth functions: how fast the error falls with the parameters"
    return Table.of("approximation-rates", title, columns, rows, notes)


def errors_table(fits: Sequence[Fit]) -> Table:
    """One row per target, activation and size: medians over seeds of both errors."""
    rows = [
        {
            "target": fit.target,
            "activation": fit.activation,
            "size": fit.size,
            "width": fit.width,
            "parameters": fit.parameters,
            "rms": _by_seed(fit.rms),
            "largest": _by_seed(fit.largest),
            "runs": (),
        }
        for fit in fits
    ]
    columns = [TARGET, ACTIVATION, number("size"), number("width"), number("parameters")]
    columns.append(number("seeds", "rms", lambda errors: str(len(errors))))
    columns += [number(f"{key} error", key, _median) for key in ("rms", "largest")]
    title = "Fits of smooth functions: errors, medians over seeds"
    return Table.of("approximation", title, columns, rows, detail=True)


def _median(errors: dict[str, float]) -> str:
    return f"{median(errors.values()):.2e}"


def _by_seed(values: dict[int, float]) -> dict[str, Any]:
    return {str(seed): value for seed, value in values.items()}
