"""The tables and the figure that hold the runs of `try` against others' long trainings."""

from functools import cache

import pandas as pd
from matplotlib.figure import Figure
from study_tables import RESULTS, by_seed, read_rows, tested_alone

from actbench.report.figures.colours import MUTED
from actbench.report.figures.drawing import save, style
from actbench.report.numbers import count

LENGTHS = {"first look": "gpt-quiet", "long runs": "gpt-lasting"}  # each one's model
MARKERS = {"first look": ("o", "#bbbbbb"), "long runs": ("o", "#0072b2"), "published": ("x", "black")}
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
    "muon_quadratic": "`muon_quadratic`",
}
TITLES = IN_PILOT | UNSEEN


def tables() -> dict[str, str]:
    """Each table without its first heading, by that heading."""
    return {"published by": _by_source(), "mean error in nats": _by_length()}


def published() -> pd.DataFrame:
    """A row for each published difference."""
    return read_rows("published-long")


def _by_source() -> str:
    means = by_seed("transfer-lasting", "gpt-lasting").mean()
    rows = published().copy()
    rows["error"] = (rows["activation"].map(means) - rows["against"].map(means) - rows["published"]).abs()
    rows["disagreement"] = [_disagreement(row.source, row.activation, row.against) for row in rows.itertuples()]
    text = f"| parameters | pairs | our error | guessing zero | other sources |\n|---|{'---:|' * 5}\n"
    for source, of_source in rows.groupby("source", sort=False):
        size = of_source["parameters"].iloc[0]
        text += f"| {source} | {'' if pd.isna(size) else count(int(size))} | {_errors(of_source)} |\n"
    unseen = rows[rows["activation"].isin(UNSEEN)]
    text += f"| **all** | | {_errors(rows)} |\n"
    return f"{text}| functions that had no part in the choice of `try`'s length | | {_errors(unseen)} |\n"


def _errors(rows: pd.DataFrame) -> str:
    """The cells of these published differences: their number, and three mean absolute errors."""
    means = [rows[column].abs().mean() for column in ("error", "published", "disagreement")]
    return " | ".join([str(len(rows)), *("" if pd.isna(mean) else f"{mean:.4f}" for mean in means)])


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


@cache
def _of_length() -> pd.DataFrame:
    """A row for each difference of the study `length`, with our mean at each length."""
    wanted = [(source, name) for source, names in OF_LENGTH.items() for name in names]
    table = published().set_index(["source", "activation"]).loc[wanted].reset_index()
    table.index = table["activation"].map(TITLES) + " minus " + table["against"].map(TITLES)
    for length, model in LENGTHS.items():
        tests = [tested_alone(by_seed("length", model), row.activation, row.against) for row in table.itertuples()]
        table[length] = [test.difference.mean for test in tests]
    return table


def _by_length() -> str:
    table = _of_length()
    text = "| first look | long runs | guessing zero |\n|---|---:|---:|---:|\n"
    for against, name in {"relu2": "eight functions against ReLU²", "swiglu": "two against SwiGLU"}.items():
        rows = table[table["against"] == against]
        errors = [rows[length] - rows["published"] for length in LENGTHS] + [rows["published"]]
        text += f"| {name} | {' | '.join(f'{error.abs().mean():.4f}' for error in errors)} |\n"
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
    save(figure, RESULTS.parents[1] / "images" / "length.svg")
