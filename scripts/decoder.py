"""The tables that compare the results of `try` with published results from larger models."""

from functools import cache

import pandas as pd
from study_tables import by_seed, read_rows, tested_alone

from actbench.report.numbers import count

LENGTHS = {"short runs": "gpt-quiet", "long runs": "gpt-lasting"}  # label -> model
AT_57M = "gongyisheng/pretrain"
# The published differences, by source, on which the study `length` pre-registered its criteria.
OF_LENGTH = {
    AT_57M: ["relu", "silu", "gelu", "bilinear", "reglu", "swiglu"],
    "vukrosic at 6000 steps": ["square", "leaky_relu2"],
    "PolyCom": ["poly_norm"],
    "xIELU at 1.1 B": ["xielu"],
}
UNSEEN = [  # the activations that had no influence on the choice of the training length of `try`
    *("geglu", "leaky_relu", "leaky_relu2 (slope=0.01)", "silu2", "selu2", "softshrink2", "ASQU", "muon_quadratic"),
    *("relu2_linear", "gelu2_linear", "leaky_relu2_linear", "g_powlu", "powlu (m=2.0)", "powlu", "powlu (m=4.0)"),
]


def tables() -> dict[str, str]:
    """Returns the Markdown of each table after its first header cell, keyed by that cell."""
    return {"published by": _by_source(), "mean absolute error, nats": _by_length()}


def published() -> pd.DataFrame:
    """A row for each published difference."""
    return read_rows("published-long")


def _by_source() -> str:
    means = by_seed("transfer-lasting-built-in", "gpt-lasting").mean()
    rows = published().copy()
    rows["error"] = (rows["activation"].map(means) - rows["against"].map(means) - rows["published"]).abs()
    rows["disagreement"] = [_disagreement(row.source, row.activation, row.against) for row in rows.itertuples()]
    text = "| parameters | differences | error of `try` | error of predicting 0 | error of other sources |\n"
    text += f"|---|{'---:|' * 5}\n"
    for source, of_source in rows.groupby("source", sort=False):
        size = of_source["parameters"].iloc[0]
        text += f"| {source} | {'' if pd.isna(size) else count(int(size))} | {_errors(of_source)} |\n"
    unseen = rows[rows["activation"].isin(UNSEEN)]
    text += f"| **all** | | {_errors(rows)} |\n"
    return f"{text}| activations not used to choose `try`'s training length | | {_errors(unseen)} |\n"


def _errors(rows: pd.DataFrame) -> str:
    """Returns the table cells for these published differences: their count, and three mean absolute errors."""
    means = [rows[column].abs().mean() for column in ("error", "published", "disagreement")]
    return " | ".join([str(len(rows)), *("" if pd.isna(mean) else f"{mean:.4f}" for mean in means)])


def _disagreement(source: str, name: str, baseline: str) -> float:
    """Returns the mean absolute error of the other sources that trained both activations. NaN if there is none."""
    losses = _losses_by_source()
    differences = losses[name] - losses[baseline]
    return (differences.drop(source) - differences[source]).abs().mean()


@cache
def _losses_by_source() -> pd.DataFrame:
    """Returns a row for each source, with each activation's loss minus the loss of that source's baseline."""
    losses = published().pivot(index="source", columns="activation", values="published")
    for row in published().itertuples():
        losses.loc[row.source, row.against] = 0.0
    return losses


@cache
def _of_length() -> pd.DataFrame:
    """Returns a row for each difference in OF_LENGTH, with our mean in the short runs and in the long runs."""
    wanted = [(source, name) for source, names in OF_LENGTH.items() for name in names]
    table = published().set_index(["source", "activation"]).loc[wanted].reset_index()
    for length, model in LENGTHS.items():
        rows = [tested_alone(by_seed("length", model), row.activation, row.against) for row in table.itertuples()]
        table[length] = [comparison.mean for comparison in rows]
    return table


def _by_length() -> str:
    table = _of_length()
    text = "| short runs | long runs | predicting 0 |\n|---|---:|---:|---:|\n"
    titles = {"relu2": "eight activations against ReLU²", "swiglu": "two activations against SwiGLU"}
    for against, name in titles.items():
        rows = table[table["against"] == against]
        errors = [rows[length] - rows["published"] for length in LENGTHS] + [rows["published"]]
        text += f"| {name} | {' | '.join(f'{error.abs().mean():.4f}' for error in errors)} |\n"
    return text
