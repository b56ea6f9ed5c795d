"""Draws images/league.svg: our ranking's loss differences from GELU, next to those that papers report."""

from pathlib import Path

from league_tables import RANKED_MODEL, checked_functions, differences, matched
from matplotlib.axes import Axes
from matplotlib.figure import Figure

from actbench.analysis.rows import Comparison
from actbench.report.figures.drawing import save, style

# The final held-out losses of T5-base in Narang et al. 2021, arXiv 2102.11972, where bilinear is called LiGLU.
NARANG = {
    "swiglu": 1.789, "geglu": 1.792, "bilinear": 1.798, "reglu": 1.803, "glu": 1.814, "gelu": 1.838, "relu": 1.838,
    "silu": 1.847, "softplus": 1.850, "sigmoid": 1.867, "elu": 1.932, "selu": 1.948,
}  # fmt: skip
# The training losses after 250 B tokens in Zhuo et al. 2025, as in recipes/polycom/README.md.
POLYCOM = {"poly_norm": 2.1712, "poly_relu": 2.1779, "swiglu": 2.1902, "gelu": 2.2085, "relu": 2.2156}
PAPERS = {  # legend label -> the losses and the marker
    "Narang et al. 2021: T5, 220 M parameters": (NARANG, "D"),
    "Zhuo et al. 2025: GPT, 1.3 B parameters": (POLYCOM, "s"),
}
OURS = {  # legend label -> the model, whether the activations are scale-matched, and the colour
    "ours: GPT, 0.13 M parameters": (RANKED_MODEL, False, "#0072b2"),
    "ours, scale-matched": (RANKED_MODEL, True, "#56b4e9"),
    "ours, twice the width": ("gpt-long-128", False, "#009e73"),
    "ours, with Muon": ("gpt-long-muon", False, "#d55e00"),
}
LINE = 0.17  # the vertical distance between an activation's five lines; its row has a height of 1


def draw() -> None:
    """Draws a row for each ranked activation that a paper or the study league-long-checks also trained."""
    ranking = differences(RANKED_MODEL)
    names = [name for name in {*checked_functions(), *NARANG, *POLYCOM} if (name, "gelu") in ranking]
    names.sort(key=lambda name: ranking[name, "gelu"].mean or 0.0)
    with style():
        figure = Figure(figsize=(8, 1.6 + 0.65 * len(names)), layout="constrained")
        axes = figure.subplots()
        for line, (label, (model, is_matched, colour)) in enumerate(OURS.items(), start=-2):
            of_rows = [differences(model).get((matched(name) if is_matched else name, "gelu")) for name in names]
            _draw_ours(axes, {row + line * LINE: each for row, each in enumerate(of_rows) if each}, label, colour)
        for label, (losses, marker) in PAPERS.items():
            points = {row + 2 * LINE: losses[name] - losses["gelu"] for row, name in enumerate(names) if name in losses}
            axes.plot([*points.values()], [*points], marker, color="black", mfc="white", ms=6, label=label)
        for row in range(0, len(names), 2):
            axes.axhspan(row - 0.5, row + 0.5, color="#f3f3f3", linewidth=0, zorder=0)
        axes.axvline(0, color="black", linewidth=0.9)
        axes.set_yticks(range(len(names)), names)
        axes.set(ylim=(len(names) - 0.5, -0.5), xlabel="Δ loss against GELU in nats (below 0 is a gain)")
        axes.grid(visible=False, axis="y")
        figure.legend(loc="outside upper center", ncols=3)
    save(figure, Path(__file__).parents[1] / "docs" / "images" / "league.svg")


def _draw_ours(axes: Axes, by_height: dict[float, Comparison], label: str, colour: str) -> None:
    means = []
    for height, difference in by_height.items():
        assert difference.mean is not None and difference.interval is not None
        axes.plot(difference.interval, [height, height], color=colour, linewidth=1.6)
        means.append(difference.mean)
    axes.plot(means, [*by_height], "o", color=colour, ms=5, label=label)
