"""Reports how a loss difference changes with model size, as a sentence, a table and a figure that all commands share.

A trend is the difference between one activation and its baseline, measured at several model sizes.
"""

from collections.abc import Sequence
from pathlib import Path

from matplotlib.axes import Axes
from matplotlib.lines import Line2D

from actbench.analysis.cohorts import grouped
from actbench.analysis.scaling import SizeTrend
from actbench.analysis.verdicts import ENOUGH_PAIRS, SIGNIFICANT
from actbench.config.sizes import BESIDE_THE_SIZE
from actbench.report.figures.colours import MUTED, colours
from actbench.report.figures.drawing import add_legend, panel_grid, save, style
from actbench.report.numbers import digits_for, fixed, join, millions, plural
from actbench.report.short_runs import tokens_per_parameter
from actbench.report.spelling import spelled
from actbench.report.tables.table import Table, estimate, number, text, value_at

CAPTION = (
    "Mean difference of validation losses over paired seeds, with its 95% confidence interval. Below zero is better, "
    "and a filled dot is significant. Lines only join the sizes that were trained."
)
METHOD = (
    "For each seed, a straight line is fitted to the differences against log2 of the parameter count. The table shows "
    "the mean slope and its t-interval over seeds. It is not corrected for multiple comparisons, and holds only for "
    "these sizes."
)
SAME_LENGTH = 1.5  # tokens per parameter within this factor count as equal
DODGE = 1.035  # neighbouring lines are shifted by this factor along the x axis, so that error bars do not overlap


def trend_sentences(trends: Sequence[SizeTrend]) -> list[str]:
    """Returns a sentence for each trend over several sizes.

    If two trends compare the same pair of activations, their sentences also name the models.
    """
    sentences = []
    for trend in trends:
        if len(trend.points) > 1:
            is_unique = [(each.variant, each.against) for each in trends].count((trend.variant, trend.against)) == 1
            sentences.append(_sentence(trend) if is_unique else f"{_models(trend)}: {_sentence(trend)}")
    return sentences


def _sentence(trend: SizeTrend) -> str:
    difference, slope = f"the loss of {trend.variant} minus that of {trend.against}", trend.slope
    if slope is None:
        return f"There is no slope over sizes for {difference}: a slope needs fair comparisons at two sizes."
    sizes = [point.parameters for point in trend.fair_points]
    interval = slope.estimate.interval()
    show = fixed(digits_for(interval or [slope.estimate.mean], 4), "+")
    details = [plural(slope.seeds, "seed")]
    if interval is not None:
        details.insert(0, f"95% CI {show(interval[0])} to {show(interval[1])}")
    outcome = "which is significant" if slope.verdict in SIGNIFICANT else "which is not significant"
    if slope.verdict == "too few seeds":
        outcome = f"but a verdict needs {ENOUGH_PAIRS} seeds"
    return (
        f"From {millions(sizes[0])} to {millions(sizes[-1])} parameters, {difference} changes by "
        f"{show(slope.estimate.mean)} {trend.unit} per doubling ({'; '.join(details)}), {outcome}.{_confounds(trend)}"
    )


def _confounds(trend: SizeTrend) -> str:
    recipes = [point.comparison.variant.first.info["recipe"] for point in trend.fair_points]
    differing = []
    for key, name in BESIDE_THE_SIZE.items():
        values = {str(value_at(recipe, key)) for recipe in recipes}
        if len(values) > 1:
            differing.append(name)
    lengths = [tokens_per_parameter(point.comparison.variant.first) or 0 for point in trend.fair_points]
    if max(lengths) > SAME_LENGTH * min(lengths):
        differing.append(f"tokens per parameter ({lengths[0]:.2g} to {lengths[-1]:.2g})")
    return f" The models also differ in {join(differing)}." if differing else ""


def _models(trend: SizeTrend) -> str:
    return " to ".join(point.comparison.cohort.name for point in (trend.points[0], trend.points[-1]))


def scaling_table(trends: Sequence[SizeTrend]) -> Table:
    """A row for each slope. CSV and JSON also have the difference at each size."""
    rows = []
    for trend in trends:
        if trend.slope is None:
            continue
        points, runs = [], []
        for comparison, finding, parameters, _ in trend.fair_points:
            assert comparison.partner is not None
            measured = {"difference": finding.difference.mean, "interval": finding.difference.interval}
            points.append({"model": comparison.cohort.name, "parameters": parameters, **measured})
            runs += [*comparison.variant.ids, *comparison.partner.ids]
        slope = {"mean": trend.slope.estimate.mean, "interval_95": trend.slope.estimate.interval()}
        row = {"activation": trend.variant, "against": trend.against, "slope": slope, "unit": trend.unit}
        rows.append({**row, "seeds": trend.slope.seeds, "sizes": points, "runs": runs})
    columns = [
        text("activation"),
        text("against"),
        text("parameters", "sizes", lambda points: ", ".join(millions(point["parameters"]) for point in points)),
        number("seeds"),
        estimate("slope (95% CI)", "slope", "mean", 4, "+"),
        text("unit"),
    ]
    title = "Change of the difference in validation loss per doubling of the parameter count"
    return Table.of("scaling", title, columns, rows, [METHOD], detail=True)


@style()
def plot_scaling(trends: Sequence[SizeTrend], path: Path) -> None:
    """Draws a panel for each series of models, with a line for each activation."""
    panels = list(grouped(trends, lambda trend: (trend.points[0].comparison.cohort, trend.unit)).values())
    has_one_baseline = all(len({trend.against for trend in panel}) == 1 for panel in panels)
    label_of = {id(each): each.variant if has_one_baseline else f"{each.variant} − {each.against}" for each in trends}
    colour_of = colours((label_of[id(each)], each.points[0].comparison.variant.first.activation) for each in trends)
    keys = [Line2D([], [], color=colour, marker="o", label=spelled(label)) for label, colour in colour_of.items()]
    figure, all_axes = panel_grid(len(panels), keys)
    for axes, panel in zip(all_axes, panels, strict=True):
        axes.axhline(0.0, color=MUTED, linewidth=0.9)
        for position, trend in enumerate(panel):
            _draw_trend(axes, trend, colour_of[label_of[id(trend)]], DODGE ** (position - (len(panel) - 1) / 2))
        sizes = sorted({point.parameters for trend in panel for point in trend.points})
        baseline = spelled(panel[0].against) if has_one_baseline else "the baseline"
        axes.set(xscale="log", xlabel="parameters", ylabel=f"Δ loss to {baseline} ({panel[0].unit})")
        axes.set_xticks(sizes, list(map(millions, sizes)))
        axes.set_xlim(sizes[0] / 1.3, sizes[-1] * 1.3)
        axes.minorticks_off()
        if len(panels) > 1:
            axes.set_title(_models(panel[0]))
    add_legend(figure, keys)
    save(figure, path)


def _draw_trend(axes: Axes, trend: SizeTrend, colour: str, shift: float) -> None:
    sizes, means = [], []
    for _, finding, parameters, factor in trend.fair_points:
        sizes.append(shift * parameters)
        means.append(factor * (finding.difference.mean or 0.0))
        if finding.difference.interval is not None:
            low, high = finding.difference.interval
            axes.vlines(sizes[-1], factor * low, factor * high, color=colour)
        fill = colour if finding.verdict in SIGNIFICANT else "white"
        axes.plot(sizes[-1], means[-1], "o", color=colour, markerfacecolor=fill, markersize=4.5, zorder=3)
    axes.plot(sizes, means, color=colour, linewidth=0.9)
