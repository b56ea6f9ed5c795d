"""The figure of `actbench try --thorough`: each activation's difference in every setting, on one axis."""

from collections.abc import Sequence
from pathlib import Path

from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.patches import Patch

from actbench.analysis.cohorts import grouped
from actbench.analysis.statistics import Difference
from actbench.report.figures.drawing import MUTED, save, style
from actbench.report.trial.result import Result
from actbench.report.trial.table import MATCHED, WRITTEN

COLOURS = {WRITTEN: "#999999", MATCHED: "#0072b2"}
LEVEL = "#e6e6e6"
OFFSET = 0.14  # of a setting's two intervals from their row


def plot_thorough(results: Sequence[Result], baseline: str, margin: float, path: Path) -> None:
    """Draws a panel for each of these activations, with a row for each setting. `results` must not be empty."""
    panels = list(grouped(results, lambda result: result.text).values())
    with style():
        figure = Figure(figsize=(6.4, 0.9 + 1.7 * len(panels)), layout="constrained")
        all_axes = figure.subplots(len(panels), 1, sharex=True, squeeze=False)[:, 0]
        for axes, of_activation in zip(all_axes, panels, strict=True):
            _draw_panel(axes, of_activation, margin)
        all_axes[-1].set_xlabel(f"loss minus {baseline}'s, in nats per token, with 95 % interval; left is better")
        dots = [Line2D([], [], color=colour, marker="o", label=scale) for scale, colour in COLOURS.items()]
        figure.legend(handles=[*dots, Patch(color=LEVEL, label="level")], loc="outside upper center", ncols=3)
    save(figure, path)


def _draw_panel(axes: Axes, results: Sequence[Result], margin: float) -> None:
    axes.axvspan(-margin, margin, color=LEVEL, linewidth=0, zorder=0)
    axes.axvline(0.0, color=MUTED, linewidth=0.9)
    for row, result in enumerate(results):
        _draw_interval(axes, result.as_written, row - OFFSET, COLOURS[WRITTEN])
        if result.is_baseline_in_disguise:
            axes.plot(0.0, row + OFFSET, "o", color=COLOURS[MATCHED], markersize=5)
        _draw_interval(axes, result.at_matched_scale, row + OFFSET, COLOURS[MATCHED])
    axes.set_yticks(range(len(results)), [result.setting for result in results])
    axes.set(ylim=(len(results) - 0.5, -0.5), title=results[0].label)
    axes.grid(visible=False, axis="y")


def _draw_interval(axes: Axes, difference: Difference | None, y: float, colour: str) -> None:
    if difference is None or difference.mean is None:
        return
    axes.plot(difference.mean, y, "o", color=colour, markersize=5)
    if difference.interval is not None:
        axes.plot(difference.interval, (y, y), color=colour)
