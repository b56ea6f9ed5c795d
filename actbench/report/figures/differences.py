"""The figure of differences from the baseline, with a panel for each model."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from matplotlib.axes import Axes
from matplotlib.figure import Figure

from actbench.analysis.cohorts import grouped
from actbench.analysis.rows import Comparison
from actbench.analysis.verdicts import SIGNIFICANT
from actbench.errors import BadInput
from actbench.report.figures.colours import MUTED, colours
from actbench.report.figures.drawing import COLUMN, PAGE, save, style
from actbench.report.numbers import significant
from actbench.report.quantities import measured, wording_of
from actbench.report.spelling import spelled

SHORTEST_AXIS = {"nats": 0.002, "points": 0.2}  # by unit, so that tiny differences look tiny
MAX_LABEL = 14  # the longest row label, in characters, that fits a one-column figure


class Dot(NamedTuple):
    """A difference from the baseline with its confidence interval. It is `filled` if statistically significant."""

    label: str
    mean: float
    interval: tuple[float, float]
    filled: bool
    text: str


def plot_differences(comparisons: Sequence[Comparison], path: Path, colour_of: Mapping[str, str] | None = None) -> None:
    """Draws a panel for each set-up, with the best activation first. Raises BadInput if there is no difference."""
    by_setup = grouped([each for each in comparisons if each.mean is not None], lambda each: each.setup)
    if not by_setup:
        raise BadInput("no differences to draw")
    panels = {setup: _dots(of_setup) for setup, of_setup in by_setup.items()}
    dots = [dot for of_panel in panels.values() for dot in of_panel]
    colour_of = {**colours((dot.label, dot.label) for dot in dots), **(colour_of or {})}
    with style():
        width = COLUMN if max(len(dot.label) for dot in dots) <= MAX_LABEL else PAGE
        figure = Figure(figsize=(width, 0.65 * len(panels) + 0.2 * len(dots)), layout="constrained")
        heights = [len(of_panel) + 0.4 for of_panel in panels.values()]
        all_axes = figure.subplots(len(panels), 1, squeeze=False, gridspec_kw={"height_ratios": heights})
        for axes, (setup, of_panel) in zip(all_axes[:, 0], panels.items(), strict=True):
            metric = setup.metric
            _draw_intervals(axes, of_panel, colour_of, SHORTEST_AXIS.get(metric.unit, 1e-6))
            unit = f" ({metric.unit})" if metric.unit else ""
            better = {"lower": "; left is better", "higher": "; right is better", None: ""}[metric.better]
            axes.set_title(setup.model, wrap=True)
            axes.set_xlabel(f"Δ {measured(setup)}{unit}{better}", wrap=True)
    save(figure, path)


def _dots(comparisons: Sequence[Comparison]) -> list[Dot]:
    """Returns the dots of one set-up's comparisons and of its baseline, the best first."""
    metric, labels = comparisons[0].setup.metric, {each.activation for each in comparisons}
    baseline = next((each.against for each in comparisons if each.against not in labels), comparisons[0].against)
    dots = [Dot(baseline, 0.0, (0.0, 0.0), True, "baseline")]
    for each in comparisons:
        assert each.mean is not None
        text = significant(each.mean, wording_of(metric).digits - 1, "+")
        if each.against != baseline:
            text += f" vs {each.against}"
        if not each.has_verdict:
            text += ", no verdict"
        interval = each.interval or (each.mean, each.mean)
        dots.append(Dot(each.activation, each.mean, interval, each.verdict in SIGNIFICANT, text))
    return sorted(dots, key=lambda dot: dot.mean, reverse=metric.better == "higher")


def _draw_intervals(axes: Axes, dots: Sequence[Dot], colour_of: Mapping[str, str], shortest: float) -> None:
    """Draws differences with error bars, on an axis that is symmetric around zero."""
    limit = 1.08 * max(shortest, *(abs(end) for dot in dots for end in dot.interval))
    axes.axvline(0.0, color=MUTED, linewidth=0.9)
    for y, (label, mean, (low, high), filled, text) in enumerate(dots):
        colour, errors = colour_of[label], [[mean - low], [high - mean]]
        fill = colour if filled else "white"
        axes.errorbar(mean, y, xerr=errors, color=colour, marker="o", markersize=5.5, capsize=2.5, markerfacecolor=fill)
        axes.text(1.04, y, spelled(text), transform=axes.get_yaxis_transform(), va="center", fontsize="small")
    axes.set_yticks(range(len(dots)), [spelled(dot.label) for dot in dots], fontsize="medium")
    axes.set(xlim=(-limit, limit), ylim=(len(dots) - 0.4, -0.6))
    axes.locator_params(axis="x", nbins=3)
    axes.grid(visible=False, axis="y")
