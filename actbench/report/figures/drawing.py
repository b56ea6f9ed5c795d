"""The parts of all figures: style, reproducible files, and panels of lines or of heat maps.

Figures are built from matplotlib's objects; nothing here or in the figures touches pyplot's global state.
"""

import contextlib
import io
import math
import textwrap
from collections.abc import Iterator, Sequence
from contextvars import ContextVar
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal, NamedTuple

import numpy as np
from matplotlib import matplotlib_fname, rc_context, rc_params_from_file
from matplotlib.artist import Artist
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.patches import Patch
from matplotlib.style import context
from matplotlib.ticker import MaxNLocator, NullFormatter
from numpy.typing import NDArray

from actbench.errors import BadInput, Problem, strip_control_chars, unknown_name_hint
from actbench.report.figures.colours import MUTED
from actbench.report.spelling import spelled
from actbench.store.atomic import write_bytes

Array = NDArray[np.float64]

# Metadata that would change with the clock or the library's version, by format. None removes an entry.
METADATA: dict[str, dict[str, None]] = {"pdf": {"CreationDate": None}, "png": {"Software": None}, "svg": {"Date": None}}
STYLE = Path(__file__).with_name("figures.mplstyle")

COLUMN, PAGE = 3.25, 6.75  # inches: the column width and the text width of a two-column paper, such as ICML's
LEGEND_ROW = 0.17  # inches
BAND_OPACITY = 0.16
MAX_MARKED = 12  # a line with more points has no markers
MAX_TICKS = 5
HISTOGRAM_HEIGHT = 0.22  # as a fraction of the panel's height
CELL, LETTER = 0.3, 0.075  # widths of a heat map's cell and of a character, in inches
AXIS_MARGIN = 0.5  # inches left of a panel, for the labels of its y-axis
MAX_ANNOTATED = 16  # a heat map with more columns has small cells without numbers
WHITE_TEXT_ABOVE = 0.6  # as a fraction of the colour scale

_also_as_pdf = ContextVar("also_as_pdf", default=False)


@contextlib.contextmanager
def style() -> Iterator[None]:
    """Applies our matplotlib style, overridden by the user's matplotlibrc. Build and save figures inside it."""
    settings = rc_params_from_file(matplotlib_fname(), use_default_template=False)
    # Reading the backend would import pyplot.
    own: dict[Any, Any] = {key: settings[key] for key in settings if key != "backend"}
    with context(["default", STYLE]), rc_context(own):
        yield


def figure_format(path: Path, *, animated: bool = False) -> str:
    """Returns the format of the path's suffix. Raises BadInput unless it is svg, png, pdf or, if `animated`, gif."""
    suffix = path.suffix.removeprefix(".").lower()
    known = [*METADATA, "gif"] if animated else list(METADATA)
    if suffix in known:
        return suffix
    problem = f"cannot draw a '.{suffix}' file" if suffix else "the file's suffix must name a format"
    raise BadInput(Problem(problem, where=str(path), hint=unknown_name_hint(suffix, known)))


@contextlib.contextmanager
def also_as_pdf() -> Iterator[None]:
    """Inside this context, `save` also writes a PDF of each figure, which is faster than drawing the figure twice."""
    token = _also_as_pdf.set(True)
    try:
        yield
    finally:
        _also_as_pdf.reset(token)


def save(figure: Figure, path: Path) -> None:
    """Writes the figure in its suffix's format, atomically; the same figure gives the same bytes.

    Raises BadInput for a suffix other than svg, png or pdf. This applies to every function that draws a figure.
    """
    _write(figure, path)
    if _also_as_pdf.get():
        figure.set_layout_engine("none")  # reuses the layout that was just computed
        _write(figure, path.with_suffix(".pdf"))


def _write(figure: Figure, path: Path) -> None:
    suffix = figure_format(path)
    path.parent.mkdir(parents=True, exist_ok=True)
    drawn = io.BytesIO()
    # Salting the SVG's ids with its name keeps them unique when an HTML page embeds several figures.
    with style(), context({"svg.hashsalt": path.stem}):
        figure.savefig(drawn, format=suffix, metadata=METADATA[suffix])
    content = drawn.getvalue()
    if suffix == "svg":  # a control character in a label would make the XML invalid
        content = strip_control_chars(content.decode()).encode()
    write_bytes(path, content)


@dataclass(frozen=True)
class Line:
    """A line of a plot. `band` is the range over seeds, (low, high). Lines with equal labels share a legend entry."""

    label: str
    colour: str
    x: Array
    y: Array
    band: tuple[Array, Array] | None = None
    style: Literal["-", ":", "--", "none"] = "-"  # "none": a dot at each point, and no line
    width: float = 1.5
    bars: bool = False  # the band is drawn as error bars


@dataclass(frozen=True)
class LinePanel:
    """Lines on one pair of axes. `log` names the logarithmic axes: "x", "y" or "xy".

    `inputs` are histograms, drawn along the x axis. The `x` of each histogram holds its bin edges.
    """

    title: str
    x_label: str
    y_label: str
    lines: Sequence[Line]
    log: str = ""
    integer_x: bool = False
    ylim: tuple[float | None, float | None] = (None, None)
    inputs: Sequence[Line] = ()
    x_ticks: Sequence[float] = ()  # the values that were tried; each gets a marker
    band_label: str = ""  # the legend's entry for the bands of its lines
    marks_zero: bool = False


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


def mean_line(label: str, colour: str, x: Array, seeds: Array) -> Line:
    """Returns the mean of `seeds`, of shape (seeds, points), with a band from the lowest to the highest seed."""
    return Line(label, colour, x, seeds.mean(0), (seeds.min(0), seeds.max(0)))


@style()
def line_figure(panels: Sequence[LinePanel], per_row: int | None = None) -> Figure:
    """Draws the panels in rows, below one shared legend. Activations are spelled as in their papers."""
    named = [line for panel in panels for line in panel.lines if line.label]
    keys: list[Artist] = []
    for label, line in {line.label: line for line in named}.items():
        is_mixed = any(other.label == label and other.colour != line.colour for other in named)
        colour, marker = MUTED if is_mixed else line.colour, "o" if line.style == "none" else None
        keys.append(Line2D([], [], color=colour, lw=line.width, ls=line.style, marker=marker, label=spelled(label)))
    for label in dict.fromkeys(panel.band_label for panel in panels if panel.band_label):
        keys.append(Patch(color=MUTED, alpha=2 * BAND_OPACITY, linewidth=0, label=label))
    # A single panel is as wide as a paper's column, and several panels are as wide as its page.
    per_row = min(per_row or _per_row(len(panels)), len(panels))
    width = COLUMN if per_row == 1 else PAGE
    longest_label = max((len(str(key.get_label())) for key in keys), default=1)
    legend_columns = max(1, int(width / (0.42 + 0.85 * LETTER * longest_label)))
    height = max(1.6, 0.68 * width / per_row) * math.ceil(len(panels) / per_row)
    figure, axes = _axes(len(panels), per_row, width, height + LEGEND_ROW * math.ceil(len(keys) / legend_columns))
    letters = int((width / per_row - AXIS_MARGIN) / LETTER)
    for ax, panel in zip(axes, panels, strict=True):
        ax.set_title(textwrap.fill(spelled(panel.title), letters, break_on_hyphens=False))
        _draw_lines(ax, panel)
    if keys:
        figure.legend(handles=keys, loc="outside upper left", ncols=legend_columns)
    return figure


@style()
def heat_figure(
    maps: Sequence[HeatMap], measure: str, vmax: float, notes: Sequence[str] = (), axis_label: str = ""
) -> Figure:
    """Draws the maps in a grid titled `measure`. The colour scale is clipped at `vmax`.

    `axis_label` labels both axes. Use it if the row and column labels do not explain themselves.
    """
    per_row = _per_row(len(maps))
    columns, rows = max(len(heat.columns) for heat in maps), max(len(heat.rows) for heat in maps)
    cell = CELL if columns <= MAX_ANNOTATED else CELL / 2
    labels = LETTER * max(len(label) for heat in maps for label in (*heat.rows, *heat.columns))
    per_row = max(1, min(per_row, int((PAGE - 0.9) / (cell * columns + labels + 0.3))))
    width = COLUMN if per_row * (cell * columns + labels + 0.3) + 0.9 <= COLUMN else PAGE
    lines = [line for note in notes for line in textwrap.wrap(spelled(note), int(width / 0.06))]
    height = max(math.ceil(len(maps) / per_row) * (cell * rows + labels + 0.4), 2.0) + 0.15 * len(lines)
    figure, axes = _axes(len(maps), per_row, width, height)
    for ax, heat in zip(axes, maps, strict=True):
        _draw_heat(ax, heat, vmax)
        ax.set(xlabel=axis_label, ylabel=axis_label)
    over = any(np.nanmax(heat.values, initial=0.0) > vmax for heat in maps)
    figure.colorbar(axes[0].images[0], ax=axes, extend="max" if over else "neither")
    figure.suptitle(spelled(measure), x=0.01, ha="left", fontsize="medium")
    figure.supxlabel("\n".join(lines), fontsize="small")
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
    if panel.marks_zero:
        axes.axhline(0.0, color=MUTED, linewidth=0.9)
    for line in panel.lines:
        if line.band is not None and line.bars:
            axes.vlines(line.x, *line.band, color=line.colour)
        elif line.band is not None:
            axes.fill_between(line.x, *line.band, color=line.colour, alpha=BAND_OPACITY, linewidth=0)
        # A single point always gets a marker, because it would be invisible without one.
        max_marked = MAX_MARKED if panel.integer_x or panel.x_ticks else 1
        marker = "o" if len(line.x) <= max_marked or line.style == "none" else None
        axes.plot(line.x, line.y, color=line.colour, linewidth=line.width, linestyle=line.style, marker=marker)
    if panel.integer_x:
        axes.xaxis.set_major_locator(MaxNLocator(nbins=6, integer=True))
    for axis, set_scale in ((axes.xaxis, axes.set_xscale), (axes.yaxis, axes.set_yscale)):
        if axis.axis_name in panel.log:
            set_scale("log", base=2 if axis is axes.xaxis else 10)
            axis.set_major_formatter("{x:g}")
            axis.set_minor_formatter(NullFormatter())
    if panel.x_ticks:
        axes.set_xticks(panel.x_ticks[:: math.ceil(len(panel.x_ticks) / MAX_TICKS)])
    axes.set_ylim(*panel.ylim)
    low, high = axes.get_ylim()
    strip = HISTOGRAM_HEIGHT * (high - low)
    fill = len(panel.inputs) == 1  # overlapping fills would blend into a colour that matches no line
    for bins in panel.inputs:  # drawn in a strip beneath the lines, and scaled so that the highest bin fills it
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
                axes.text(column, row, text, ha="center", va="center", fontsize="small", color=colour)
