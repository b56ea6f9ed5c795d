"""The parts of all figures: style, colours, reproducible files, and panels of lines or of heat maps.

Figures are built from matplotlib's objects; nothing here or in the figures touches pyplot's global state.
"""

from __future__ import annotations

import contextlib
import io
import itertools
import math
import textwrap
from collections.abc import Iterable, Iterator, Sequence
from contextvars import ContextVar
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Literal, NamedTuple

import numpy as np
from matplotlib import colormaps
from matplotlib.axes import Axes
from matplotlib.colors import LinearSegmentedColormap, to_hex
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.style import context
from matplotlib.ticker import MaxNLocator, NullFormatter
from numpy.typing import NDArray

from actbench.errors import BadInput, Problem, nearest, plain
from actbench.report.spelling import spelled
from actbench.store.atomic import write_bytes

if TYPE_CHECKING:
    from actbench.analysis.cohorts import Variant

Array = NDArray[np.float64]

# Metadata that would change with the clock or the library's version, by format. None removes an entry.
METADATA: dict[str, dict[str, None]] = {"pdf": {"CreationDate": None}, "png": {"Software": None}, "svg": {"Date": None}}
# After Okabe & Ito (2008) and the muted scheme of Tol (2021), each with a contrast of 3 on white at least (WCAG 2.2).
KNOWN_COLOURS = {
    "gelu": "#222222",
    "raf": "#d55e00",
    "poly_norm": "#0072b2",
    "poly_relu": "#009e73",
    "swiglu": "#cc79a7",
    "silu": "#c38700",
    "relu": "#4999c6",
    "geglu": "#882255",
    "reglu": "#999933",
    "relu2": "#41a291",
    "xielu": "#aa4499",
    "splash": "#117733",
    "prelu": "#332288",
    "swish_beta": "#af8e3b",
}
PALETTE = tuple(KNOWN_COLOURS.values())
MUTED = "#6b6b6b"
STYLE = Path(__file__).with_name("figures.mplstyle")

PANEL, LEGEND_ROW = (2.6, 2.1), 0.2  # inches
PANEL_SCALE = {1: 1.8, 2: 1.45}  # scale factors for figures with few panels
TITLE_LETTERS = 30  # that fit in a line above a panel
MAX_MARKED = 12  # a line with more points has no markers
HISTOGRAM_HEIGHT = 0.22  # as a fraction of the panel's height
CELL, LETTER = 0.3, 0.075  # widths of a heat map's cell and of a character, in inches
MAX_ANNOTATED = 16  # a heat map with more columns has small cells without numbers
WHITE_TEXT_ABOVE = 0.6  # as a fraction of the colour scale

_also_as_pdf = ContextVar("also_as_pdf", default=False)


@contextlib.contextmanager
def style() -> Iterator[None]:
    """The settings a figure is built and saved under, whatever a user's own matplotlibrc says."""
    with context(["default", STYLE]):
        yield


def figure_format(path: Path, *, animated: bool = False) -> str:
    """The format that the path's suffix names. Raises BadInput for any but svg, png, pdf and, if `animated`, gif."""
    suffix = path.suffix.removeprefix(".").lower()
    known = [*METADATA, "gif"] if animated else list(METADATA)
    if suffix in known:
        return suffix
    problem = f"cannot draw a '.{suffix}' file" if suffix else "the file's suffix must name a format"
    raise BadInput(Problem(problem, where=str(path), hint=nearest(suffix, known)))


@contextlib.contextmanager
def also_as_pdf() -> Iterator[None]:
    """Within it, `save` writes a PDF beside each figure, which is quicker than drawing the figure again."""
    token = _also_as_pdf.set(True)
    try:
        yield
    finally:
        _also_as_pdf.reset(token)


def save(figure: Figure, path: Path) -> None:
    """Writes the figure in its suffix's format, atomically; the same figure gives the same bytes.

    Raises BadInput for a suffix other than svg, png or pdf, and so does every function that draws a figure.
    """
    _write(figure, path)
    if _also_as_pdf.get():
        figure.set_layout_engine("none")  # keeps the layout that was just found
        _write(figure, path.with_suffix(".pdf"))


def _write(figure: Figure, path: Path) -> None:
    suffix = figure_format(path)
    path.parent.mkdir(parents=True, exist_ok=True)
    drawn = io.BytesIO()
    # The ids in an SVG depend on its name, so that a page can hold several.
    with style(), context({"svg.hashsalt": path.stem}):
        figure.savefig(drawn, format=suffix, metadata=METADATA[suffix])
    content = drawn.getvalue()
    if suffix == "svg":  # a control character of a name would make it unreadable
        content = plain(content.decode()).encode()
    write_bytes(path, content)


def colours(names: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Maps each (label, activation) to a colour. An activation's shortest label gets its entry in KNOWN_COLOURS."""
    ordered = sorted(set(names), key=lambda pair: (len(pair[0]), pair))
    shortest_label = {activation: label for label, activation in reversed(ordered)}
    absent_first = sorted(KNOWN_COLOURS, key=lambda activation: activation in shortest_label)
    spare = itertools.cycle([KNOWN_COLOURS[activation] for activation in absent_first])
    colour_of = {}
    for label, activation in ordered:
        has_own_colour = activation in KNOWN_COLOURS and shortest_label[activation] == label
        colour_of[label] = KNOWN_COLOURS[activation] if has_own_colour else next(spare)
    return colour_of


def variant_colours(variants: Iterable[tuple[str, Variant]]) -> dict[str, str]:
    """A colour for each (name, variant)."""
    return colours((name, variant.first.activation) for name, variant in variants)


def shades(colour: str, count: int) -> list[str]:
    """The colour itself and lighter ones after it, for lines of one activation."""
    lighter = LinearSegmentedColormap.from_list("", [colour, "white"])
    return [to_hex(lighter(fraction)) for fraction in np.linspace(0, 0.6, count)]


def progress_colours(count: int) -> list[str]:
    """Colours from light to dark, for ordered things: layers, or steps of training."""
    # Without viridis's yellow, which is lost on white.
    return [to_hex(colormaps["viridis_r"](fraction)) for fraction in np.linspace(0.14, 1.0, count)]


@dataclass(frozen=True)
class Line:
    """A line; `band` is the range of its seeds, (low, high). Lines of one label share an entry in the legend."""

    label: str
    colour: str
    x: Array
    y: Array
    band: tuple[Array, Array] | None = None
    style: Literal["-", ":", "--", "none"] = "-"  # "none": a dot at each point, and no line
    width: float = 1.5


@dataclass(frozen=True)
class LinePanel:
    """Lines on one pair of axes. `log` names the logarithmic axes: "x", "y" or "xy".

    `inputs` are histograms along the x axis: their x are the bins' edges.
    """

    title: str
    x_label: str
    y_label: str
    lines: Sequence[Line]
    log: str = ""
    integer_x: bool = False
    ylim: tuple[float | None, float | None] = (None, None)
    inputs: Sequence[Line] = ()


class HeatMap(NamedTuple):
    """Values (rows, columns) with their labels. NaN is left white."""

    title: str
    rows: Sequence[str]
    columns: Sequence[str]
    values: Array

    def to_json(self) -> dict[str, object]:
        """JSON data, with null for NaN."""
        with_nulls = np.where(np.isnan(self.values), np.array(None), self.values)
        return {**self._asdict(), "values": with_nulls.tolist()}


def mean_line(label: str, colour: str, x: Array, seeds: Array, width: float = 1.5) -> Line:
    """The mean of several seeds' values, (seeds, points), in a band from the lowest to the highest."""
    return Line(label, colour, x, seeds.mean(0), (seeds.min(0), seeds.max(0)), width=width)


@style()
def line_figure(panels: Sequence[LinePanel], per_row: int | None = None) -> Figure:
    """The panels in rows, with one legend of all lines above. Activations are spelled as in their papers."""
    per_row = min(per_row or _per_row(len(panels)), len(panels))
    rows, scale = math.ceil(len(panels) / per_row), PANEL_SCALE.get(len(panels), 1.0)
    named = [line for panel in panels for line in panel.lines if line.label]
    entries = {line.label: line for line in named}
    mixed = {line.label for line in named if line.colour != entries[line.label].colour}
    width = scale * PANEL[0] * per_row + 0.3
    columns = max(1, int(width / (0.55 + 0.09 * max(map(len, entries), default=1))))
    height = scale * PANEL[1] * rows + LEGEND_ROW * math.ceil(len(entries) / columns) + 0.1
    figure, axes = _axes(len(panels), per_row, width, height)
    for ax, panel in zip(axes, panels, strict=True):
        ax.set_title(textwrap.fill(spelled(panel.title), int(scale * TITLE_LETTERS), break_on_hyphens=False))
        _draw_lines(ax, panel)
    handles = []
    for label, line in entries.items():
        colour = MUTED if label in mixed else line.colour
        marker = "o" if line.style == "none" else None
        handles.append(Line2D([], [], color=colour, lw=line.width, ls=line.style, marker=marker, label=spelled(label)))
    if handles:
        figure.legend(handles=handles, loc="outside upper left", ncols=columns)
    return figure


@style()
def heat_figure(
    maps: Sequence[HeatMap], measure: str, vmax: float, notes: Sequence[str] = (), axis_label: str = ""
) -> Figure:
    """Draws the maps in a grid titled `measure`. The colour scale is clipped at `vmax`.

    `axis_label` says what rows and columns are, where their own labels do not.
    """
    per_row = _per_row(len(maps))
    columns, rows = max(len(heat.columns) for heat in maps), max(len(heat.rows) for heat in maps)
    cell = CELL if columns <= MAX_ANNOTATED else CELL / 2
    labels = LETTER * max(len(label) for heat in maps for label in (*heat.rows, *heat.columns))
    width = max(per_row * (cell * columns + labels + 0.3) + 0.9, 3.5)
    lines = [line for note in notes for line in textwrap.wrap(spelled(note), int(width / 0.06))]
    height = max(math.ceil(len(maps) / per_row) * (cell * rows + labels + 0.4), 2.0) + 0.15 * len(lines)
    figure, axes = _axes(len(maps), per_row, width, height)
    for ax, heat in zip(axes, maps, strict=True):
        _draw_heat(ax, heat, vmax)
        ax.set(xlabel=axis_label, ylabel=axis_label)
    over = any(np.nanmax(heat.values, initial=0.0) > vmax for heat in maps)
    figure.colorbar(axes[0].images[0], ax=axes, extend="max" if over else "neither")
    figure.suptitle(spelled(measure), x=0.01, ha="left", fontsize=8.5)
    figure.supxlabel("\n".join(lines), fontsize=7)
    return figure


def _per_row(panels: int) -> int:
    return 3 if panels in (5, 6, 9) else min(4, panels)


def _axes(count: int, per_row: int, width: float, height: float) -> tuple[Figure, list[Axes]]:
    figure = Figure(figsize=(width, height), layout="constrained")
    axes = list(figure.subplots(math.ceil(count / per_row), per_row, squeeze=False).flat)
    for unused in axes[count:]:
        unused.remove()
    return figure, axes[:count]


def _draw_lines(axes: Axes, panel: LinePanel) -> None:
    for line in panel.lines:
        if line.band is not None:
            axes.fill_between(line.x, *line.band, color=line.colour, alpha=0.16, linewidth=0)
        max_marked = MAX_MARKED if panel.integer_x else 1  # a single point is invisible without a marker
        marker = "o" if len(line.x) <= max_marked or line.style == "none" else None
        axes.plot(line.x, line.y, color=line.colour, linewidth=line.width, linestyle=line.style, marker=marker)
    if panel.integer_x:
        axes.xaxis.set_major_locator(MaxNLocator(nbins=6, integer=True))
    for axis, set_scale in ((axes.xaxis, axes.set_xscale), (axes.yaxis, axes.set_yscale)):
        if axis.axis_name in panel.log:
            set_scale("log", base=2 if axis is axes.xaxis else 10)
            axis.set_major_formatter("{x:g}")
            axis.set_minor_formatter(NullFormatter())
    axes.set_ylim(*panel.ylim)
    low, high = axes.get_ylim()
    strip = HISTOGRAM_HEIGHT * (high - low)
    fill = len(panel.inputs) == 1  # overlapping fills would blend into a colour that matches no line
    for bins in panel.inputs:  # in a strip beneath the lines, the highest bin as high as the strip
        heights = low - strip + strip * bins.y / (bins.y.max() or 1.0)
        axes.stairs(heights, bins.x, baseline=low - strip, fill=fill, color=bins.colour, alpha=0.4 if fill else 1)
        axes.set_ylim(low - 1.05 * strip, high)
    axes.set(xlabel=spelled(panel.x_label), ylabel=spelled(panel.y_label))


def _draw_heat(axes: Axes, heat: HeatMap, vmax: float) -> None:
    axes.imshow(heat.values, cmap="Blues", vmin=0, vmax=vmax)
    axes.set_xticks(range(len(heat.columns)), list(map(spelled, heat.columns)), rotation=90)
    axes.set_yticks(range(len(heat.rows)), list(map(spelled, heat.rows)))
    axes.grid(visible=False)
    axes.spines[:].set_visible(False)
    axes.set_title(spelled(heat.title))
    if len(heat.columns) <= MAX_ANNOTATED:
        for (row, column), value in np.ndenumerate(heat.values):
            if np.isfinite(value) and value != 0:
                text = f"{value:.{2 if vmax >= 0.1 else 3}f}"
                colour = "white" if value > WHITE_TEXT_ABOVE * vmax else "#333333"
                axes.text(column, row, text, ha="center", va="center", fontsize=6.5, color=colour)
