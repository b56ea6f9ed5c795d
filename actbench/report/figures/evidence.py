"""The README's figure: our tests of the papers' three claims over the length of training, and a reader's runs."""

from collections.abc import Sequence
from pathlib import Path

from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.patches import Patch

from actbench.analysis.comparisons import Comparison
from actbench.report.evidence import Evidence
from actbench.report.figures.drawing import save, style

# The figure has no background, and each of these stands out on white and on black.
INK, OURS, YOURS = "#808080", "#3b82f6", "#e8590c"
LOWEST, HIGHEST = -0.055, 0.035  # nats; a test beyond them is drawn as a triangle at the edge
SIZE = 12  # of the type: six inches of it can still be read on a phone


def plot_evidence(claims: Sequence[Evidence], comparisons: Sequence[Comparison], path: Path) -> None:
    """Draws a panel for each claim. Those of the `comparisons` that test it are drawn as stars."""
    with style():
        figure = Figure(figsize=(6.2, 3.3), facecolor="none", layout="constrained")
        panels = figure.subplots(1, len(claims), sharex=True, sharey=True)
        for axes, claim in zip(panels, claims, strict=True):
            _draw_ours(axes, claim)
            for comparison in filter(claim.is_tested_by, comparisons):
                _draw_yours(axes, comparison)
        panels[0].set_ylabel("difference in loss\n(below 0 is a gain)", color=INK, size=SIZE)
        panels[1].set_xlabel("steps of training", color=INK, size=SIZE)
        keys = [
            _key("short test", "o", fill="none"),
            _key("off the scale", "v", fill="none"),
            _key("long test", "o", fill=OURS),
            Patch(color=OURS, alpha=0.25, linewidth=0, label="all long tests"),
        ]
        if comparisons:
            keys.append(Line2D([], [], marker="*", linestyle="", color=YOURS, markersize=12, label="yours"))
        spacing = {"handletextpad": 0.3, "columnspacing": 1.0, "handlelength": 1.2}
        columns = 3 if comparisons else 4  # five keys do not fit one row
        figure.legend(handles=keys, loc="outside lower center", ncols=columns, fontsize=SIZE, labelcolor=INK, **spacing)
    save(figure, path)


def _key(label: str, marker: str, fill: str) -> Line2D:
    return Line2D([], [], marker=marker, linestyle="", color=OURS, markerfacecolor=fill, markersize=6, label=label)


def _draw_ours(axes: Axes, claim: Evidence) -> None:
    long_steps = [point.steps for point in claim.points if point.is_long]
    band = [min(long_steps) / 1.2, max(long_steps) * 1.2]
    axes.fill_between(band, *claim.interval, color=OURS, alpha=0.25, linewidth=0)
    axes.axhline(0, color=INK, linewidth=1.2)
    for point in claim.points:
        y = min(max(point.difference, LOWEST), HIGHEST)
        marker = "o" if y == point.difference else "v" if y == LOWEST else "^"
        face = OURS if point.is_long else "none"
        axes.plot(point.steps, y, marker, color=OURS, markerfacecolor=face, markersize=5)
    axes.set_title(claim.title, color=INK, size=SIZE, loc="center")
    axes.set(xscale="log", facecolor="none")
    axes.set_xticks([500, 5000], ["500", "5,000"])
    axes.set_yticks([-0.04, -0.02, 0, 0.02], ["−0.04", "−0.02", "0", "+0.02"])
    axes.minorticks_off()
    axes.tick_params(labelcolor=INK, labelsize=SIZE - 1)
    axes.grid(color=INK, alpha=0.2)
    axes.spines["bottom"].set_visible(False)


def _draw_yours(axes: Axes, comparison: Comparison) -> None:
    difference, steps = comparison.difference, comparison.variant.first.summary["steps"]
    assert difference is not None and difference.mean is not None
    if difference.interval:
        axes.plot([steps, steps], difference.interval, color=YOURS, linewidth=1.4)
    axes.plot(steps, difference.mean, "*", color=YOURS, markersize=12)
