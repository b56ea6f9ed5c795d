"""The figure of activations as they are before any training: each function, and its derivative."""

from collections.abc import Sequence
from itertools import cycle
from pathlib import Path
from typing import Literal

from actbench.activations import get
from actbench.activations.arguments import with_required_index
from actbench.activations.describe import Graph, graph_with_derivative
from actbench.activations.notation import name_and_options, with_plain_name
from actbench.config.placement import as_label, short_name
from actbench.report.figures.colours import colours
from actbench.report.figures.drawing import Line, LinePanel, figure_format, line_figure, save

# Line styles alternate, because a RAF is initialised to GELU, and one solid line would hide the other.
STYLES: tuple[Literal["-", "--", ":"], ...] = ("-", "--", ":")


def plot_functions(texts: Sequence[str], path: Path) -> None:
    """Draws activations and their derivatives on [-4, 4]. `texts` name them as on the command line.

    Raises BadInput for an unknown activation or option, or for an unsupported file suffix.
    """
    figure_format(path)
    graphs: dict[str, Graph] = {}
    names: dict[str, str] = {}
    for text in map(with_plain_name, texts):
        names[text], options = name_and_options(text)
        graphs[text] = graph_with_derivative(names[text], with_required_index(get(names[text]), options))
    labels = _labels(graphs)
    colour_of = colours((labels[text], names[text]) for text in graphs)
    functions, derivatives = [], []
    for (text, graph), style in zip(graphs.items(), cycle(STYLES)):
        label = labels[text]
        functions.append(Line(label, colour_of[label], graph.x, graph.y, style=style))
        derivatives.append(Line(label, colour_of[label], graph.x, graph.derivative, style=style))
    panels = [
        LinePanel("Function", "input x", "f(x)", functions),
        LinePanel("Derivative", "input x", "f′(x)", derivatives),
    ]
    save(line_figure(panels), path)


def _labels(graphs: dict[str, Graph]) -> dict[str, str]:
    """Returns the legend's labels. If an output depends on several inputs, the label says how the others are set."""
    short = {text: short_name(text) if as_label(text) == text else as_label(text) for text in graphs}
    labels = {}
    for text, graph in graphs.items():
        is_unique = list(short.values()).count(short[text]) == 1
        parts = [short[text] if is_unique else text]
        if graph.gated:
            parts.append("value = 1")
        if graph.whole_row:
            parts.append("other inputs from N(0, 1)")
        labels[text] = ", ".join(parts)
    return labels
