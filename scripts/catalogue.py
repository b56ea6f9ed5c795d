"""Writes the manual's catalogue of activations from the registry: `python scripts/catalogue.py docs`."""

import json
import re
import sys
from collections.abc import Sequence
from pathlib import Path

from jinja2 import Environment, FileSystemLoader
from matplotlib.figure import Figure

from actbench.activations import available, distribution, get
from actbench.activations.describe import LIMIT, Description, describe, graph
from actbench.report.figures.drawing import save, style
from actbench.report.spelling import SPELLINGS_FILE
from actbench.store.atomic import write_text

PAGE, FIGURES = "activations.md", "figures/activations"
NEUTRAL, CURVE = "#808080", "#3b82f6"  # both stand out on white and on black
MAX_VALUES = 8  # initial values shown per parameter


def write(folder: Path) -> None:
    """Writes the page and a figure for each activation into the docs folder."""
    activations = catalogue()
    for activation in activations:
        draw(activation.name, folder / FIGURES / f"{activation.name}.svg")
    write_text(folder / PAGE, page(activations))


def write_spellings() -> None:
    """Writes the file from which figures and LaTeX tables take each activation's display name."""
    spellings = {name: get(name).spelling for name in available() if distribution(name) is None}
    write_text(SPELLINGS_FILE, json.dumps(spellings, indent=2, ensure_ascii=False) + "\n")


def catalogue() -> list[Description]:
    """Returns the built-in activations, sorted by family and name. Families with a fixed activation come first."""
    built_in = [describe(name) for name in available() if distribution(name) is None]
    fixed = {activation.family for activation in built_in if not activation.count}
    return sorted(built_in, key=lambda activation: (activation.family not in fixed, activation.family, activation.name))


def page(activations: Sequence[Description]) -> str:
    """The whole page, in Markdown."""
    environment = Environment(loader=FileSystemLoader(Path(__file__).parent), trim_blocks=True, lstrip_blocks=True)
    environment.filters.update(numbers=_numbers, linked=_linked)
    template = environment.get_template("catalogue.md.jinja")
    return template.render(activations=activations, figures=FIGURES).strip() + "\n"


def draw(name: str, path: Path) -> None:
    """Plots the activation on [-4, 4], in colours that are legible on a light and on a dark page."""
    x, y = graph(name)
    with style():
        figure = Figure(figsize=(3.6, 2.4), facecolor="none", layout="constrained")
        axes = figure.add_subplot(facecolor="none")
        axes.grid(color=NEUTRAL, alpha=0.25)
        axes.axhline(0, color=NEUTRAL, linewidth=0.8)
        axes.axvline(0, color=NEUTRAL, linewidth=0.8)
        axes.plot(x.numpy(), y.numpy(), color=CURVE, linewidth=1.8)
        axes.set_xlim(-LIMIT, LIMIT)
        axes.locator_params(nbins=5)
        axes.tick_params(labelcolor=NEUTRAL)
        axes.spines["bottom"].set_visible(False)
    save(figure, path)


def _numbers(start: Sequence[float]) -> str:
    values = [f"{value:.4g}" for value in start]
    return ", ".join(values if len(values) <= MAX_VALUES else [*values[: MAX_VALUES - 1], "...", values[-1]])


def _linked(source: str) -> str:
    return re.sub(r"arXiv (\d{4}\.\d{4,5})", r"[arXiv \1](https://arxiv.org/abs/\1)", source)


if __name__ == "__main__":
    write_spellings()
    write(Path(sys.argv[1]))
