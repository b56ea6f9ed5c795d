"""The README's figure: our results on the papers' three claims against model size."""

from collections.abc import Sequence
from pathlib import Path

from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D

from actbench.report.evidence import ClaimEvidence
from actbench.report.figures.drawing import PAGE, save, style
from actbench.report.numbers import count

# The figure has no background, so these colours must be visible on both white and black.
INK, BLUE, GREY = "#808080", "#3b82f6", "#9aa7b8"
FONT_SIZE = 11  # large enough to read on a phone
FILLS = {"adamw": GREY, "muon": "none"}  # the fill colour of a dot, by optimiser
BREAK, PAPER_AT = 3e6, 7e6  # the papers' models are a thousand times as large as ours, so the axis is broken
NUDGE = 1.12  # dots of equal model size are shifted by this factor, so that their error bars do not overlap


@style()
def plot_evidence(claims: Sequence[ClaimEvidence], path: Path) -> None:
    """Draws a panel for each claim."""
    figure = Figure(figsize=(PAGE, 3.6), facecolor="none", layout="constrained")
    panels = figure.subplots(1, len(claims), sharey=True)
    for axes, claim in zip(panels, claims, strict=True):
        _draw_ours(axes, claim)
    panels[0].set_ylabel("Δ loss in nats\n(below 0 is a gain)", color=INK, size=FONT_SIZE)
    panels[1].set_xlabel("parameters", color=INK, size=FONT_SIZE)
    handles = [
        _legend_handle("sweep over model size", "s", BLUE, BLUE),
        _legend_handle("the paper", "D", INK, INK),
        _legend_handle("other models, AdamW", "o", GREY, GREY),
        _legend_handle("other models, Muon", "o", GREY, "none"),
    ]
    figure.legend(handles=handles, loc="outside lower center", ncols=2, fontsize=FONT_SIZE, labelcolor=INK)
    save(figure, path)


def _legend_handle(label: str, marker: str, colour: str, fill: str) -> Line2D:
    return Line2D([], [], marker=marker, linestyle="", color=colour, markerfacecolor=fill, markersize=6, label=label)


def _draw_ours(axes: Axes, claim: ClaimEvidence) -> None:
    axes.axhline(0, color=INK, linewidth=1.2)
    previous_x = 0.0  # the models are sorted by size
    series = [model for model in claim.models if model.in_size_series]
    for model in claim.models:
        if model in series:
            axes.vlines(model.parameters, *model.interval, color=BLUE, linewidth=1.6, zorder=3)
        else:
            x = max(model.parameters, NUDGE * previous_x)
            axes.vlines(x, *model.interval, color=GREY, linewidth=0.8)
            axes.plot(x, model.mean, "o", color=GREY, markerfacecolor=FILLS[model.optimizer], markersize=4)
            previous_x = x
    sizes, means = [model.parameters for model in series], [model.mean for model in series]
    axes.plot(sizes, means, "s-", color=BLUE, markersize=5, linewidth=1.4, zorder=3)
    ticks = {1e5: "0.1 M", 1e6: "1 M"}
    if claim.paper is not None:
        axes.axvline(BREAK, color=INK, linestyle=":", linewidth=1)
        axes.plot(PAPER_AT, claim.paper.difference, "D", color=INK, markersize=6)
        ticks[PAPER_AT] = count(claim.paper.parameters)
    axes.set_title(claim.title, color=INK, size=FONT_SIZE, loc="center")
    axes.set(xscale="log", xlim=(3e4, 2 * PAPER_AT), facecolor="none")
    axes.set_xticks(list(ticks), list(ticks.values()))
    axes.minorticks_off()
    axes.tick_params(labelcolor=INK, labelsize=FONT_SIZE - 1)
    axes.grid(color=INK, alpha=0.2)
    axes.spines["bottom"].set_visible(False)
