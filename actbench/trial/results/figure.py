"""The figure of a trial: each activation's difference in every setting."""

from collections.abc import Sequence
from pathlib import Path

from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.patches import Patch

from actbench.analysis.cohorts import grouped
from actbench.analysis.statistics import Difference
from actbench.report.figures.colours import MUTED
from actbench.report.figures.drawing import PAGE, save, style
from actbench.report.spelling import spelled
from actbench.trial.results.result import Result
from actbench.trial.results.table import MATCHED, WRITTEN

COLOURS = {WRITTEN: "#999999", MATCHED: "#0072b2"}
MARGIN_COLOUR = "#e6e6e6"
OFFSET = 0.14  # vertical distance of a setting's two confidence intervals from the centre of their row


def plot_settings(results: Sequence[Result], baseline: str, margin: float, path: Path) -> None:
    """Draws a panel for each activation, with a row for each setting. `results` must not be empty."""
    panels = list(grouped(results, lambda result: result.text).values())
    with style():
        figure = Figure(figsize=(PAGE, 0.9 + 1.7 * len(panels)), layout="constrained")
        all_axes = figure.subplots(len(panels), 1, sharex=True, squeeze=False)[:, 0]
        for axes, of_activation in zip(all_axes, panels, strict=True):
            _draw_panel(axes, of_activation, margin)
        difference = f"validation loss minus {spelled(baseline)}'s"
        all_axes[-1].set_xlabel(f"{difference}, in nats per token (95% CI); left is better")
        dots = [Line2D([], [], color=colour, marker="o", label=scale) for scale, colour in COLOURS.items()]
        figure.legend(handles=[*dots, Patch(color=MARGIN_COLOUR, label="margin")], loc="outside upper center", ncols=3)
    save(figure, path)


def _draw_panel(axes: Axes, results: Sequence[Result], margin: float) -> None:
    axes.axvspan(-margin, margin, color=MARGIN_COLOUR, linewidth=0, zorder=0)
    axes.axvline(0.0, color=MUTED, linewidth=0.9)
    for row, result in enumerate(results):
        _draw_interval(axes, _unscaled(result), row - OFFSET, COLOURS[WRITTEN])
        if result.is_baseline_in_disguise:
            axes.plot(0.0, row + OFFSET, "o", color=COLOURS[MATCHED], markersize=5)
        _draw_interval(axes, _matched(result), row + OFFSET, COLOURS[MATCHED])
    axes.set_yticks(range(len(results)), [result.setting for result in results])
    axes.set(ylim=(len(results) - 0.5, -0.5), title=spelled(results[0].label))
    axes.grid(visible=False, axis="y")


def _unscaled(result: Result) -> Difference | None:
    """Returns the unscaled difference, or None if the comparison is unfair or biased by failed runs."""
    return None if result.failures or result.why_no_verdict else result.as_written


def _matched(result: Result) -> Difference | None:
    """Returns the scale-matched difference, or None if the comparison is unfair or biased by failed runs."""
    return None if result.rests_on_survivors or result.why_no_verdict else result.at_matched_scale


def _draw_interval(axes: Axes, difference: Difference | None, y: float, colour: str) -> None:
    if difference is None or difference.mean is None:
        return
    axes.plot(difference.mean, y, "o", color=colour, markersize=5)
    if difference.interval is not None:
        axes.plot(difference.interval, (y, y), color=colour)
