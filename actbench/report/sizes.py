"""Reports how a loss difference changes with model size, as a sentence, a table and a figure that all commands share.

A trend is the difference between one activation and its baseline, measured at several model sizes.
"""

from collections.abc import Sequence
from pathlib import Path

from matplotlib.axes import Axes
from matplotlib.lines import Line2D

from actbench.analysis.cohorts import grouped
from actbench.analysis.results import run_of
from actbench.analysis.sizes import SizeTrend
from actbench.analysis.verdicts import FEWEST_SEEDS, SIGNIFICANT
from actbench.report.figures.colours import MUTED, colours
from actbench.report.figures.drawing import add_legend, panel_grid, save, style
from actbench.report.numbers import digits_for, fixed, join, millions, plural
from actbench.report.quantities import tokens_per_parameter
from actbench.report.spelling import spelled
from actbench.report.tables.table import Table, estimate, number, text

CAPTION = "Differences in validation loss with their 95% CIs. Below zero is better, and a filled dot is significant."
METHOD = "The t-interval is over each seed's least-squares slope. It is uncorrected, and holds only for these sizes."
SAME_LENGTH = 1.5  # tokens per parameter within this factor count as equal
DODGE = 1.035  # neighbouring lines are shifted by this factor along the x axis, so that error bars do not overlap


def trend_sentences(trends: Sequence[SizeTrend]) -> list[str]:
    """Returns a sentence for each trend over several sizes.

    If two trends compare the same pair of activations, their sentences also name the models.
    """
    pairs = [(trend.activation, trend.against) for trend in trends]
    sentences = []
    for pair, trend in zip(pairs, trends, strict=True):
        sentences.append(_sentence(trend) if pairs.count(pair) == 1 else f"{_models(trend)}: {_sentence(trend)}")
    return sentences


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


@style()
def plot_scaling(trends: Sequence[SizeTrend], path: Path) -> None:
    """Draws a panel for each series of models, with a line for each activation."""
    panels = list(grouped(trends, lambda trend: (trend.points[0].comparison.setup, trend.unit, trend.counted)).values())
    has_one_baseline = all(len({trend.against for trend in panel}) == 1 for panel in panels)
    label_of = {
        id(each): each.activation if has_one_baseline else f"{each.activation} − {each.against}" for each in trends
    }
    colour_of = colours((label_of[id(each)], _activation(each)) for each in trends)
    keys = [Line2D([], [], color=colour, marker="o", label=spelled(label)) for label, colour in colour_of.items()]
    figure, all_axes = panel_grid(len(panels), keys)
    for axes, panel in zip(all_axes, panels, strict=True):
        axes.axhline(0.0, color=MUTED, linewidth=0.9)
        for position, trend in enumerate(panel):
            _draw_trend(axes, trend, colour_of[label_of[id(trend)]], DODGE ** (position - (len(panel) - 1) / 2))
        sizes = sorted({point.parameters for trend in panel for point in trend.points})
        baseline = spelled(panel[0].against) if has_one_baseline else "the baseline"
        axes.set(xscale="log", xlabel=panel[0].counted, ylabel=f"Δ loss to {baseline} ({panel[0].unit})")
        axes.set_xticks(sizes, list(map(millions, sizes)))
        axes.set_xlim(sizes[0] / 1.3, sizes[-1] * 1.3)
        axes.minorticks_off()
        if len(panels) > 1:
            axes.set_title(_models(panel[0]))
    add_legend(figure, keys)
    save(figure, path)


def _activation(trend: SizeTrend) -> str:
    return run_of(trend.points[0].comparison.observations).activation


def _draw_trend(axes: Axes, trend: SizeTrend, colour: str, shift: float) -> None:
    sizes, means = [], []
    for comparison, _, _, parameters, factor in trend.points:
        if not comparison.is_fair:
            continue
        sizes.append(shift * parameters)
        means.append(factor * (comparison.mean or 0.0))
        if comparison.interval is not None:
            low, high = comparison.interval
            axes.vlines(sizes[-1], factor * low, factor * high, color=colour)
        fill = colour if comparison.verdict in SIGNIFICANT else "white"
        axes.plot(sizes[-1], means[-1], "o", color=colour, markerfacecolor=fill, markersize=4.5, zorder=3)
    axes.plot(sizes, means, color=colour, linewidth=0.9)
