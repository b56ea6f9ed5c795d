"""The figures of a trial: each activation's difference in every setting."""

from collections.abc import Callable, Sequence
from pathlib import Path

from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.patches import Patch

from actbench.analysis.cohorts import grouped
from actbench.analysis.statistics import Difference
from actbench.report.figures.drawing import MUTED, colours, save, style
from actbench.report.numbers import count
from actbench.report.spelling import spelled
from actbench.trial.results.result import Result
from actbench.trial.results.table import MATCHED, WRITTEN

COLOURS = {WRITTEN: "#999999", MATCHED: "#0072b2"}
LEVEL = "#e6e6e6"
OFFSET = 0.14  # of a setting's two intervals from their row
APART = 1.04  # the factor between neighbouring activations on the axis of sizes, so that their intervals do not overlap


def plot_thorough(results: Sequence[Result], baseline: str, margin: float, path: Path) -> None:
    """Draws a panel for each of these activations, with a row for each setting. `results` must not be empty."""
    panels = list(grouped(results, lambda result: result.text).values())
    with style():
        figure = Figure(figsize=(6.4, 0.9 + 1.7 * len(panels)), layout="constrained")
        all_axes = figure.subplots(len(panels), 1, sharex=True, squeeze=False)[:, 0]
        for axes, of_activation in zip(all_axes, panels, strict=True):
            _draw_panel(axes, of_activation, margin)
        difference = f"loss minus {spelled(baseline)}'s"
        all_axes[-1].set_xlabel(f"{difference}, in nats per token, with 95 % interval; left is better")
        dots = [Line2D([], [], color=colour, marker="o", label=scale) for scale, colour in COLOURS.items()]
        figure.legend(handles=[*dots, Patch(color=LEVEL, label="margin")], loc="outside upper center", ncols=3)
    save(figure, path)


def _draw_panel(axes: Axes, results: Sequence[Result], margin: float) -> None:
    axes.axvspan(-margin, margin, color=LEVEL, linewidth=0, zorder=0)
    axes.axvline(0.0, color=MUTED, linewidth=0.9)
    for row, result in enumerate(results):
        _draw_interval(axes, _written(result), row - OFFSET, COLOURS[WRITTEN])
        if result.is_baseline_in_disguise:
            axes.plot(0.0, row + OFFSET, "o", color=COLOURS[MATCHED], markersize=5)
        _draw_interval(axes, _matched(result), row + OFFSET, COLOURS[MATCHED])
    axes.set_yticks(range(len(results)), [result.setting for result in results])
    axes.set(ylim=(len(results) - 0.5, -0.5), title=spelled(results[0].label))
    axes.grid(visible=False, axis="y")


def _written(result: Result) -> Difference | None:
    """An unfair difference, or one among the survivors of failed runs, is not drawn. Likewise in `_matched`."""
    return None if result.failures or result.why_no_verdict else result.as_written


def _matched(result: Result) -> Difference | None:
    return None if result.rests_on_survivors or result.why_no_verdict else result.at_matched_scale


def _draw_interval(axes: Axes, difference: Difference | None, y: float, colour: str) -> None:
    if difference is None or difference.mean is None:
        return
    axes.plot(difference.mean, y, "o", color=colour, markersize=5)
    if difference.interval is not None:
        axes.plot(difference.interval, (y, y), color=colour)


def plot_ladder(results: Sequence[Result], baseline: str, margin: float, path: Path) -> None:
    """Draws each activation's difference against the model's size, in a panel for each scale."""
    lines = grouped(results, lambda result: result.text)
    colour_of = colours((text, rungs[0].label) for text, rungs in lines.items())
    sizes = {result.setting: result.variant.parameters / (result.parameters_ratio or 1) for result in results}
    # Rungs may have other tokenizers, and so other nats per token. Only files of token ids have no bytes.
    units = {result.setting: result.bits_per_byte or 1.0 for result in results}
    unit = "bits per byte" if results[0].bits_per_byte else "nats"
    margins = [margin * each for each in units.values()]
    with style():
        figure = Figure(figsize=(7.2, 3.6), layout="constrained")
        written, matched = figure.subplots(1, 2, sharex=True, sharey=True)
        for number, (text, rungs) in enumerate(lines.items()):
            x = [sizes[rung.setting] * APART ** (number - (len(lines) - 1) / 2) for rung in rungs]
            _draw_line(written, x, rungs, _written, colour_of[text])
            _draw_line(matched, x, rungs, _matched, colour_of[text])
        for axes, title in ((written, WRITTEN), (matched, MATCHED)):
            axes.fill_between(
                list(sizes.values()), [-each for each in margins], margins, color=LEVEL, linewidth=0, zorder=0
            )
            axes.axhline(0.0, color=MUTED, linewidth=0.9)
            axes.set(title=title, xscale="log", xlabel="parameters")
            axes.set_xticks(list(sizes.values()), [count(size) for size in sizes.values()])
            axes.minorticks_off()
        written.set_ylabel(f"loss minus {spelled(baseline)}'s in {unit} [95 %]\nlower is better")
        dots = []
        for text, rungs in lines.items():
            dots.append(Line2D([], [], color=colour_of[text], marker="o", label=spelled(rungs[0].label)))
        figure.legend(handles=[*dots, Patch(color=LEVEL, label="margin")], loc="outside upper center", ncols=4)
    save(figure, path)


def _draw_line(
    axes: Axes, sizes: Sequence[float], rungs: Sequence[Result], of: Callable[[Result], Difference | None], colour: str
) -> None:
    means = {}
    for size, rung in zip(sizes, rungs, strict=True):
        difference, unit = of(rung), rung.bits_per_byte or 1.0
        if difference is not None and difference.mean is not None:
            means[size] = unit * difference.mean
            if difference.interval is not None:
                low, high = difference.interval
                axes.vlines(size, unit * low, unit * high, color=colour)
    axes.plot(list(means), list(means.values()), "o-", color=colour, markersize=5)
