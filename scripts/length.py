"""The table and the figure of results/decoder.md: both lengths of `try` beside others' long trainings."""

from functools import cache

import pandas as pd
from matplotlib.figure import Figure
from study_tables import RESULTS, by_seed, difference_cell, family

from actbench.config.placement import activation_in_label
from actbench.report.figures.drawing import MUTED, save, style
from actbench.report.numbers import fixed

MODELS = {"first look": "gpt-quiet", "long runs": "gpt-lasting"}
MARKERS = {"first look": ("o", "#bbbbbb"), "long runs": ("o", "#0072b2"), "published": ("x", "black")}


@cache
def differences() -> pd.DataFrame:
    """A row for each published difference, with our mean at each length, and its plain interval as text."""
    table = pd.read_csv(RESULTS / "published-long.csv", index_col="title")
    for length, model in MODELS.items():
        losses = by_seed("length", model).rename(columns=activation_in_label)
        tests = [family(losses, [(row.activation, row.against)])[0] for row in table.itertuples()]
        table[length] = [test.mean for test in tests]
        table[f"{length} in full"] = [difference_cell(test) for test in tests]
    return table


def tables() -> dict[str, str]:
    """Each table without its first heading, by that heading."""
    table = differences()
    text = "| first look [95 %] | long runs [95 %] | published |\n|---|---:|---:|---:|\n"
    for against, name in {"relu2": "these eight", "swiglu": "these two"}.items():
        rows = table[table["against"] == against]
        for title, row in rows.iterrows():
            ours = " | ".join(row[f"{length} in full"] for length in MODELS)
            text += f"| {title} | {ours} | {fixed(3, '+')(row['published'])} |\n"
        errors = " | ".join(f"**{(rows[length] - rows['published']).abs().mean():.4f}**" for length in MODELS)
        text += f"| **mean error of {name}** | {errors} | guessing zero: {rows['published'].abs().mean():.4f} |\n"
    return {"difference in nats": text}


def draw() -> None:
    """Draws images/length.svg: how each difference moves from the first look to the long runs."""
    table = differences()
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
