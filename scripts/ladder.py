"""The ladder's tables and its figure, from results/ladder-runs.csv and the tests that its study states."""

from functools import cache

import numpy as np
from costs import counts_of, millions
from matplotlib.figure import Figure
from study_tables import RESULTS, by_seed, changes_to_gelu, difference_cell, family, verdict_cell

from actbench.analysis.statistics import MARGIN, Difference
from actbench.report.figures.drawing import KNOWN_COLOURS, save, style

RUNGS = {"femto/gpt-quiet": "gpt-quiet", "ladder/2": "ladder-2", "ladder/3": "ladder-3"}  # each recipe's model
TITLES = {  # in the order of the figure's lines
    "relu2": "ReLU²",
    "poly_norm": "PolyNorm",
    "muon_quadratic": "our quadratic",
    "swiglu": "SwiGLU",
    "raf": "RAF",
}
TO_GELU = [(name, "gelu") for name in TITLES]
TO_SWIGLU = [(name, "swiglu") for name in ("poly_norm", "muon_quadratic", "raf")]
COLOURS = KNOWN_COLOURS | {"muon_quadratic": "#332288"}
APART = 1.025  # the factor between neighbouring functions on the axis of sizes, so that their intervals do not overlap


def tables() -> dict[str, str]:
    """Each table without its first heading, by that heading."""
    return {
        "loss minus GELU's": _by_rung(TO_GELU),
        "loss minus SwiGLU's": _by_rung(TO_SWIGLU),
        "the difference to GELU": _changes(),
    }


@cache
def differences_on(rung: str) -> dict[tuple[str, str], Difference]:
    """A rung's eight tests, corrected together."""
    pairs = TO_GELU + TO_SWIGLU
    return dict(zip(pairs, family(by_seed("ladder", RUNGS[rung]), pairs, MARGIN), strict=True))


def _by_rung(pairs: list[tuple[str, str]]) -> str:
    text = f"| {' | '.join(map(millions, RUNGS))} |\n|---|{'---|' * len(RUNGS)}\n"
    for name, rival in pairs:
        cells = [verdict_cell(differences_on(rung)[name, rival]) for rung in RUNGS]
        text += f"| {TITLES[name]} | {' | '.join(cells)} |\n"
    return text


def _changes() -> str:
    """How each difference to GELU changes from the first rung to the last, paired by seed."""
    first, *_, last = (by_seed("ladder", model) for model in RUNGS.values())
    text = "| on the third rung minus on the first [95 %] |\n|---|---:|\n"
    for name, change in changes_to_gelu(first, last, list(TITLES)).items():
        text += f"| {TITLES[name]} | {difference_cell(change)} |\n"
    return text


def draw() -> None:
    """Draws images/ladder.svg: each function's difference to GELU against the model's size."""
    sizes = [counts_of(rung)["parameters"] for rung in RUNGS]
    with style():
        figure = Figure(figsize=(6.4, 3.4), layout="constrained")
        axes = figure.subplots()
        axes.axhline(0, color=COLOURS["gelu"], label="GELU")
        for place, (name, title) in enumerate(TITLES.items(), start=-2):
            x = [size * APART**place for size in sizes]
            differences = [differences_on(rung)[name, "gelu"] for rung in RUNGS]
            means = np.array([difference.mean for difference in differences])
            lows, highs = zip(*(difference.interval for difference in differences), strict=True)
            axes.vlines(x, lows, highs, color=COLOURS[name])
            axes.plot(x, means, "o-", color=COLOURS[name], label=title)
        axes.set(xscale="log", xlabel="parameters", ylabel="loss minus GELU's in nats [95 %]\nlower is better")
        axes.set_xticks(sizes, [millions(rung) for rung in RUNGS])
        axes.minorticks_off()
        figure.legend(loc="outside right center")
    save(figure, RESULTS.parent / "images" / "ladder.svg")
