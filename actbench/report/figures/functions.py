"""The figure of activations as they are before any training: each function, and its derivative."""

from collections.abc import Sequence
from itertools import cycle
from pathlib import Path
from typing import Literal

from actbench.activations import get
from actbench.activations.arguments import with_required_layer_index
from actbench.activations.describe import SampledFunction, sample_with_derivative
from actbench.activations.notation import name_and_options, with_registered_name
from actbench.config.placement import as_label, short_name
from actbench.report.figures.colours import colours
from actbench.report.figures.drawing import Line, LinePanel, figure_format, line_figure, save

# Line styles alternate, because a RAF is initialised to GELU, and one solid line would hide the other.
STYLES: tuple[Literal["-", "--", ":"], ...] = ("-", "--", ":")


def plot_functions(specs: Sequence[str], path: Path) -> None:
    """Draws activations and their derivatives on [-4, 4]. `specs` name them as on the command line.

    Raises BadInput for an unknown activation or option, or for an unsupported file suffix.
    """
    figure_format(path)
    curves: dict[str, SampledFunction] = {}
    names: dict[str, str] = {}
    for spec in map(with_registered_name, specs):
        names[spec], options = name_and_options(spec)
        curves[spec] = sample_with_derivative(names[spec], with_required_layer_index(get(names[spec]), options))
    labels = _labels(curves)
    colour_of = colours((labels[spec], names[spec]) for spec in curves)
    functions, derivatives = [], []
    for (spec, curve), style in zip(curves.items(), cycle(STYLES)):
        label = labels[spec]
        functions.append(Line(label, colour_of[label], curve.x, curve.y, style=style))
        derivatives.append(Line(label, colour_of[label], curve.x, curve.derivative, style=style))
    panels = [
        LinePanel("Function", "input x", "f(x)", functions),
        LinePanel("Derivative", "input x", "f′(x)", derivatives),
    ]
    save(line_figure(panels), path)


def _labels(curves: dict[str, SampledFunction]) -> dict[str, str]:
    """Returns the legend's labels. If an output depends on several inputs, the label says how the others are set."""
    short = {}
    for spec in curves:
        has_options = as_label(spec) != spec  # "raf(init='relu')" has the label "raf (init=relu)"
        short[spec] = as_label(spec) if has_options else short_name(spec)
    labels = {}
    for spec, curve in curves.items():
        is_unique = list(short.values()).count(short[spec]) == 1
        parts = [short[spec] if is_unique else spec]
        if curve.gated:
            parts.append("value = 1")
        if curve.whole_row:
            parts.append("other inputs from N(0, 1)")
        labels[spec] = ", ".join(parts)
    return labels
