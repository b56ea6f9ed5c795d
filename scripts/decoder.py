"""The tables and the figure of results/decoder.md: the runs of `try` beside others' long trainings."""

from functools import cache
from itertools import combinations

import pandas as pd
from matplotlib.figure import Figure
from study_tables import RESULTS, by_seed, changes_to_gelu, difference_cell, tested_alone, verdict_cell

from actbench.report.figures.drawing import MUTED, save, style
from actbench.report.numbers import count, fixed

MARGIN = 0.005  # of the long runs, as their studies state it
LENGTHS = {"first look": "gpt-quiet", "long runs": "gpt-lasting"}  # each one's model
MARKERS = {"first look": ("o", "#bbbbbb"), "long runs": ("o", "#0072b2"), "published": ("x", "black")}
FIVE = ["gelu", "relu2", "swiglu", "raf", "poly_norm"]
AT_57M = "gongyisheng/pretrain"
# The published differences against which the study `length` stated its test, by their source.
OF_LENGTH = {
    AT_57M: ["relu", "silu", "gelu", "bilinear", "reglu", "swiglu"],
    "vukrosic at 6000 steps": ["square", "leaky_relu2"],
    "PolyCom": ["poly_norm"],
    "xIELU at 1.1 B": ["xielu"],
}
IN_PILOT = {  # the functions that the pilot of the length trained, with their titles
    "relu2": "ReLU²",
    "relu": "ReLU",
    "silu": "SiLU",
    "gelu": "GELU",
    "bilinear": "bilinear",
    "reglu": "ReGLU",
    "swiglu": "SwiGLU",
    "square": "x²",
    "leaky_relu2": "leaky ReLU(0.5)²",
    "raf": "RAF",
    "x_gelu": "x GELU(x)",
    "poly_norm": "PolyNorm",
    "poly_relu": "PolyReLU",
    "xielu": "xIELU",
}
UNSEEN = {
    "geglu": "GEGLU",
    "leaky_relu": "leaky ReLU",
    "leaky_relu2 (slope=0.01)": "leaky ReLU(0.01)²",
    "silu2": "SiLU²",
    "relu2_linear": "ReLU²(g) v",
    "gelu2_linear": "GELU²(g) v",
    "leaky_relu2_linear": "leaky ReLU(0.01)²(g) v",
    "g_powlu": "g PowLU",
    "powlu (m=2.0)": "PowLU, m = 2",
    "powlu": "PowLU, m = 3",
    "powlu (m=4.0)": "PowLU, m = 4",
    "selu2": "SELU²",
    "softshrink2": "softshrink(0.5)²",
    "ASQU": "ASQU",
    "muon_quadratic": "our quadratic",
}
TITLES = IN_PILOT | UNSEEN
signed = fixed(3, "+")


def tables() -> dict[str, str]:
    """Each table without its first heading, by that heading."""
    return {
        "published by": _by_source(),
        "minus ReLU²": _by_function(),
        "difference in nats": _by_length(),
        "at two lengths": _doubled(),
        "with repeated text": _repeated(),
    }


def _doubled() -> str:
    """The ten pairs of five functions, each tested alone, and how the differences to GELU change."""
    usual, doubled = by_seed("transfer-lasting", "gpt-lasting"), by_seed("length-doubled", "gpt-doubled")
    changes = changes_to_gelu(usual, doubled, FIVE[1:])
    text = "| 2,800 steps [95 %] | 5,600 steps [95 %] | change [95 %] |\n|---|---|---|---:|\n"
    for rival, name in combinations(FIVE, 2):
        cells = [verdict_cell(tested_alone(losses, name, rival, MARGIN)) for losses in (usual, doubled)]
        change = difference_cell(changes[name]) if rival == "gelu" else ""
        text += f"| {TITLES[name]} minus {TITLES[rival]} | {' | '.join(cells)} | {change} |\n"
    return text


def _repeated() -> str:
    once, repeated = by_seed("transfer-lasting", "gpt-lasting"), by_seed("repeats", "gpt-repeating")
    text = "| 0.8 passes [95 %] | 3.2 passes [95 %] | change [95 %] |\n|---|---|---|---:|\n"
    for name, change in changes_to_gelu(once, repeated, ["raf", "poly_norm"]).items():
        cells = [verdict_cell(tested_alone(losses, name, "gelu", MARGIN)) for losses in (once, repeated)]
        text += f"| {TITLES[name]} minus GELU | {' | '.join(cells)} | {difference_cell(change)} |\n"
    return f"{text}| GELU's loss | {once['gelu'].mean():.3f} | {repeated['gelu'].mean():.3f} | |\n"


@cache
def published() -> pd.DataFrame:
    """A row for each published difference."""
    return pd.read_csv(RESULTS / "published-long.csv")


def _by_source() -> str:
    means = by_seed("transfer-lasting", "gpt-lasting").mean()
    rows = published().copy()
    rows["error"] = (rows["activation"].map(means) - rows["against"].map(means) - rows["published"]).abs()
    rows["disagreement"] = [_disagreement(row.source, row.activation, row.against) for row in rows.itertuples()]
    errors = "our error | guessing zero"
    text = f"| parameters | pairs | {errors} | other sources | unseen pairs | {errors} |\n|---|{'---:|' * 8}\n"
    for source, of_source in rows.groupby("source", sort=False):
        size = of_source["parameters"].iloc[0]
        text += f"| {source} | {'' if pd.isna(size) else count(int(size))} | {_errors(of_source)} |\n"
    return f"{text}| **all** | | {_errors(rows)} |\n"


def _errors(rows: pd.DataFrame) -> str:
    """The cells of these published differences, and then of those among them whose function no pilot trained."""

    def mean(values: pd.Series) -> str:
        return "" if values.isna().all() else f"{values.abs().mean():.4f}"

    unseen = rows[rows["activation"].isin(UNSEEN)]
    of_all = [str(len(rows)), mean(rows["error"]), mean(rows["published"]), mean(rows["disagreement"])]
    of_unseen = [str(len(unseen) or ""), mean(unseen["error"]), mean(unseen["published"])]
    return " | ".join([*of_all, *of_unseen])


def _disagreement(source: str, name: str, rival: str) -> float:
    """How far the other sources that trained both functions are from this one, on average. NaN if there is none."""
    losses = _losses_by_source()
    differences = losses[name] - losses[rival]
    return (differences.drop(source) - differences[source]).abs().mean()


@cache
def _losses_by_source() -> pd.DataFrame:
    """A row for each source, with each function's loss above that of the source's baseline."""
    losses = published().pivot(index="source", columns="activation", values="published")
    for row in published().itertuples():
        losses.loc[row.source, row.against] = 0.0
    return losses


def _by_function() -> str:
    losses = by_seed("transfer-lasting", "gpt-lasting")
    at_57m = _losses_by_source().loc[AT_57M].dropna()
    text = "| unseen | the long runs of `try` [95 %] | at 57 M parameters |\n|---|---|---|---:|\n"
    for name in losses.mean().drop("relu2").sort_values().index:
        ours = verdict_cell(tested_alone(losses, name, "relu2", MARGIN))
        theirs = signed(at_57m[name]) if name in at_57m else ""
        text += f"| {TITLES[name]} | {'yes' if name in UNSEEN else ''} | {ours} | {theirs} |\n"
    return text


@cache
def _of_length() -> pd.DataFrame:
    """A row for each difference of the study `length`, with our mean at each length, and its interval as text."""
    wanted = [(source, name) for source, names in OF_LENGTH.items() for name in names]
    table = published().set_index(["source", "activation"]).loc[wanted].reset_index()
    table.index = table["activation"].map(TITLES) + " minus " + table["against"].map(TITLES)
    for length, model in LENGTHS.items():
        tests = [tested_alone(by_seed("length", model), row.activation, row.against) for row in table.itertuples()]
        table[length] = [test.mean for test in tests]
        table[f"{length} in full"] = [difference_cell(test) for test in tests]
    return table


def _by_length() -> str:
    table = _of_length()
    text = "| first look [95 %] | long runs [95 %] | published |\n|---|---:|---:|---:|\n"
    for against, name in {"relu2": "these eight", "swiglu": "these two"}.items():
        rows = table[table["against"] == against]
        for title, row in rows.iterrows():
            ours = " | ".join(row[f"{length} in full"] for length in LENGTHS)
            text += f"| {title} | {ours} | {signed(row['published'])} |\n"
        errors = " | ".join(f"**{(rows[length] - rows['published']).abs().mean():.4f}**" for length in LENGTHS)
        text += f"| **mean error of {name}** | {errors} | guessing zero: {rows['published'].abs().mean():.4f} |\n"
    return text


def draw() -> None:
    """Draws images/length.svg: how each difference moves from the first look to the long runs."""
    table = _of_length()
    with style():
        figure = Figure(figsize=(6.4, 3.6), layout="constrained")
        axes = figure.subplots()
        axes.axvline(0, color=MUTED, linewidth=0.9)
        axes.hlines(table.index, table["first look"], table["long runs"], color="#bbbbbb", linewidth=1)
        for column, (marker, colour) in MARKERS.items():
            axes.plot(table[column], table.index, marker, color=colour, label=column)
        axes.invert_yaxis()
        axes.grid(visible=False, axis="y")
        axes.set_xlabel("difference of held-out losses in nats; left is better")
        figure.legend(loc="outside upper center", ncols=3)
    save(figure, RESULTS.parent / "images" / "length.svg")
