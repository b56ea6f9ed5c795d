"""Reports how a loss difference changes with model size, as a sentence, a table and a figure that all commands share.

A trend is the difference between one activation and its baseline, measured at several model sizes.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path

import numpy as np

from actbench.analysis.cohorts import grouped
from actbench.analysis.results import run_of
from actbench.analysis.sizes import SizeTrend
from actbench.analysis.verdicts import FEWEST_SEEDS, SIGNIFICANT
from actbench.report.figures.colours import colours
from actbench.report.figures.drawing import Line, LinePanel, line_figure, save
from actbench.report.numbers import digits_for, fixed, join, millions, plural
from actbench.report.quantities import tokens_per_parameter
from actbench.report.tables.table import Table, estimate, number, text

CAPTION = "Differences in validation loss with their 95% CIs. Below zero is better."
METHOD = "The t-interval is over each seed's least-squares slope. It is uncorrected, and holds only for these sizes."
SAME_LENGTH = 1.5  # tokens per parameter within this factor count as equal
DODGE = 1.035  # neighbouring lines are shifted by this factor along the x axis, so that error bars do not overlap


def trend_sentences(trends: Sequence[SizeTrend]) -> list[str]:
    """Returns a sentence for each trend over several sizes, after the names of its smallest and its largest model."""
    return [f"{_models(trend)}: {_sentence(trend)}" for trend in trends]


def _sentence(trend: SizeTrend) -> str:
    difference, slope = f"the loss of {trend.activation} minus that of {trend.against}", trend.slope
    if slope is None:
        return f"There is no slope over sizes for {difference}: {trend.reason}."
    sizes = [point.parameters for point in trend.points]
    interval = slope.estimate.interval()
    show = fixed(digits_for(interval or [slope.estimate.mean], 4), "+")
    details = [plural(slope.seeds, "seed")]
    if interval is not None:
        details.insert(0, f"95% CI {show(interval[0])} to {show(interval[1])}")
    outcome = "which is significant" if slope.verdict in SIGNIFICANT else "which is not significant"
    if slope.verdict == "too few seeds":
        outcome = f"but a verdict needs {FEWEST_SEEDS} seeds"
    return (
        f"From {millions(sizes[0])} to {millions(sizes[-1])} {trend.counted}, {difference} changes by "
        f"{show(slope.estimate.mean)} {trend.unit} per doubling ({'; '.join(details)}), {outcome}.{_confounds(trend)}"
    )


def caption(trends: Sequence[SizeTrend]) -> str:
    """Returns the figure's caption, which names what else the models differ in."""
    return CAPTION + "".join(dict.fromkeys(map(_confounds, trends)))


def _confounds(trend: SizeTrend) -> str:
    """Names the keys that differ. A larger model may train longer, so the budget counts in tokens per parameter."""
    differing = [key for key in trend.also_differ if not key.startswith("budget.")]
    lengths = [tokens_per_parameter(point.run) or 0 for point in trend.points]
    if max(lengths) > SAME_LENGTH * min(lengths):
        differing.append(f"tokens per parameter ({lengths[0]:.2g} to {lengths[-1]:.2g})")
    return f" The models also differ in {join(differing)}." if differing else ""


def _models(trend: SizeTrend) -> str:
    return " to ".join(point.comparison.setup.model for point in (trend.points[0], trend.points[-1]))


def scaling_table(trends: Sequence[SizeTrend]) -> Table:
    """A row for each slope. CSV and JSON also have the difference at each size."""
    rows = []
    for trend in trends:
        if trend.slope is None:
            continue
        points = []
        for comparison, _, _, parameters, _ in trend.points:
            measured = {"difference": comparison.mean, "interval": comparison.interval}
            points.append({"model": comparison.setup.model, "parameters": parameters, **measured})
        runs = [run for point in trend.points for run in point.comparison.run_ids]
        slope = {"mean": trend.slope.estimate.mean, "interval_95": trend.slope.estimate.interval()}
        row = {"activation": trend.activation, "against": trend.against, "slope": slope, "unit": trend.unit}
        rows.append({**row, "counted": trend.counted, "seeds": trend.slope.seeds, "sizes": points, "runs": runs})
    counted = " or ".join(sorted({trend.counted for trend in trends}))
    columns = [
        text("activation"),
        text("against"),
        text(counted, "sizes", lambda points: ", ".join(millions(point["parameters"]) for point in points)),
        number("seeds"),
        estimate("slope (95% CI)", "slope", "mean", 4, "+"),
        text("unit"),
    ]
    title = "Change of the difference in validation loss per doubling of the parameter count"
    return Table.of("scaling", title, columns, rows, [METHOD], detail=True)


def plot_scaling(trends: Sequence[SizeTrend], path: Path) -> None:
    """Draws a panel for each series of models, with a line for each activation."""
    labels = [f"{trend.activation} − {trend.against}" for trend in trends]
    activations = [run_of(trend.points[0].comparison.observations).activation for trend in trends]
    colour_of = colours(zip(labels, activations, strict=True))
    by_series = grouped(trends, lambda trend: (trend.points[0].comparison.setup, trend.unit, trend.counted))
    panels = []
    for (_, unit, counted), series in by_series.items():
        millions_of = sorted({float(f"{point.parameters / 1e6:.2g}") for trend in series for point in trend.points})
        lines = [_line(trend, colour_of, DODGE ** (i - (len(series) - 1) / 2)) for i, trend in enumerate(series)]
        title, x_label = _models(series[0]), f"{counted} (millions)"
        panels.append(LinePanel(title, x_label, f"Δ loss ({unit})", lines, "x", x_ticks=millions_of, marks_zero=True))
    save(line_figure(panels), path)


def _line(trend: SizeTrend, colour_of: Mapping[str, str], shift: float) -> Line:
    label = f"{trend.activation} − {trend.against}"
    points = []
    for comparison, _, _, parameters, factor in trend.points:
        if comparison.is_fair:
            mean = comparison.mean or 0.0
            low, high = comparison.interval or (mean, mean)
            points.append((shift * parameters / 1e6, factor * mean, factor * low, factor * high))
    x, y, lows, highs = np.reshape(points, (-1, 4)).T
    return Line(label, colour_of[label], x, y, (lows, highs), width=0.9, bars=True)
