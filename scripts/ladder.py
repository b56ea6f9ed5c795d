"""The ladder's tests, table and figure, as the studies ladder-lasting and ladder state them."""

from functools import cache

import numpy as np
import pandas as pd
from costs import counts_of, millions
from decoder import MARGIN, TITLES
from matplotlib.figure import Figure
from study_tables import RESULTS, by_seed, changes_to_gelu, tested_alone, tested_together, verdict_cell

from actbench.analysis.statistics import Difference
from actbench.report.figures.drawing import KNOWN_COLOURS, save, style

# Each recipe's table of runs, and its model there.
RUNGS = {"femto/gpt-lasting": ("transfer-lasting", "gpt-lasting"), "ladder/430k": ("ladder-lasting", "ladder-430k")}
SHORT_RUNGS = {"femto/gpt-quiet": "gpt-quiet", "ladder/2": "ladder-2", "ladder/3": "ladder-3"}  # each recipe's model
BESIDE_GELU = ["poly_norm", "raf", "swiglu", "relu2"]
STATED = [*((name, "gelu") for name in BESIDE_GELU), ("poly_norm", "swiglu"), ("raf", "swiglu")]
STATED_FOR_SHORT = [*STATED, ("muon_quadratic", "gelu"), ("muon_quadratic", "swiglu")]
APART = 1.025  # the factor between neighbouring functions on the axis of sizes, so that their intervals do not overlap

Tests = dict[tuple[str, str], Difference]


def tables() -> dict[str, str]:
    """Each table without its first heading, by that heading."""
    return {"in nats, after long runs": _by_rung(), "at a rate of 0.014": _at_lower_rate()}


@cache
def differences_on(rung: str) -> Tests:
    """A rung's six tests, corrected together."""
    return _stated_tests(_losses(rung))


@cache
def differences_at_twice_the_rate() -> Tests:
    """The same six tests on the second rung, at the first one's rate."""
    return _stated_tests(by_seed("ladder-lasting-higher-rate", "ladder-430k"))


@cache
def differences_at_lower_rate() -> Tests:
    """The five tests of the study lasting-rate, corrected together."""
    pairs = [pair for pair in STATED if "relu2" not in pair]
    return tested_together(by_seed("lasting-rate", "gpt-lasting-lower-rate"), pairs, MARGIN)


def gain_from_lower_rate() -> Difference:
    """GELU's loss at 0.014 minus that at 0.02, on the seeds of that study."""
    lower, usual = (by_seed("lasting-rate", model)["gelu"] for model in ("gpt-lasting-lower-rate", "gpt-lasting"))
    return tested_alone(pd.DataFrame({"lower": lower, "usual": usual}), "lower", "usual", MARGIN)


@cache
def differences_on_short(rung: str) -> Tests:
    """The eight tests of a rung of short runs, corrected together."""
    losses = by_seed("ladder", SHORT_RUNGS[rung])
    return tested_together(losses, STATED_FOR_SHORT)


def _stated_tests(losses: pd.DataFrame) -> Tests:
    return tested_together(losses, STATED, MARGIN)


def _losses(rung: str) -> pd.DataFrame:
    return by_seed(*RUNGS[rung])


def _by_rung() -> str:
    sizes = " | ".join(f"at {millions(rung)} parameters [95 %]" for rung in RUNGS)
    text = f"| {sizes} |\n|---|{'---|' * len(RUNGS)}\n"
    for name, rival in STATED:
        cells = [verdict_cell(differences_on(rung)[name, rival]) for rung in RUNGS]
        text += f"| {TITLES[name]} minus {TITLES[rival]} | {' | '.join(cells)} |\n"
    not_stated = [verdict_cell(tested_alone(_losses(rung), "poly_norm", "raf", MARGIN)) for rung in RUNGS]
    return f"{text}| PolyNorm minus RAF (post hoc, uncorrected) | {' | '.join(not_stated)} |\n"


def _at_lower_rate() -> str:
    rows = {"GELU minus GELU at 0.02": gain_from_lower_rate()}
    rows |= {
        f"{TITLES[name]} minus {TITLES[rival]}": each for (name, rival), each in differences_at_lower_rate().items()
    }
    lines = [f"| {title} | {verdict_cell(difference)} |\n" for title, difference in rows.items()]
    return "| in nats [95 %] |\n|---|---|\n" + "".join(lines)


def changes() -> dict[str, Difference]:
    """How each difference to GELU changes from the first rung to the second, paired by seed."""
    first, second = map(_losses, RUNGS)
    return changes_to_gelu(first, second, BESIDE_GELU)


def draw() -> None:
    """Draws images/ladder.svg: each function's difference to GELU against the model's size."""
    sizes = [counts_of(rung)["parameters"] for rung in RUNGS]
    with style():
        figure = Figure(figsize=(6.4, 3.4), layout="constrained")
        axes = figure.subplots()
        axes.axhline(0, color=KNOWN_COLOURS["gelu"], label="GELU")
        for place, name in enumerate(BESIDE_GELU):
            x = [size * APART ** (place - 1.5) for size in sizes]
            differences = [differences_on(rung)[name, "gelu"] for rung in RUNGS]
            means = np.array([difference.mean for difference in differences])
            lows, highs = zip(*(difference.interval for difference in differences), strict=True)
            axes.vlines(x, lows, highs, color=KNOWN_COLOURS[name])
            axes.plot(x, means, "o-", color=KNOWN_COLOURS[name], label=TITLES[name])
        axes.set(xscale="log", xlabel="parameters", ylabel="loss minus GELU's in nats [95 %]\nlower is better")
        axes.set_xticks(sizes, [millions(rung) for rung in RUNGS])
        axes.minorticks_off()
        figure.legend(loc="outside right center")
    save(figure, RESULTS.parent / "images" / "ladder.svg")
