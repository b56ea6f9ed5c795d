"""The study `transfer` in results.md and the README: our differences to ReLU² beside those at 17 M parameters."""

from functools import cache

import pandas as pd
from matplotlib.figure import Figure
from study_tables import RESULTS, by_seed, family, loss_cell

from actbench.analysis.statistics import t_test
from actbench.report.figures.drawing import MUTED, save, style
from actbench.report.numbers import fixed

CLEAR = 0.01  # nats: a published difference counts for the signs from here on, as the study states
BLUE, RED = "#0072b2", "#d55e00"
NAMED = {  # the offset of each label in the figure, in points
    "gelu": (6, -9), "relu": (-26, 4), "silu": (6, 0), "swiglu2": (-44, 5), "reglu": (-14, 6), "softplus2": (6, 2),
    "relu2_silu": (6, 0),
}  # fmt: skip


@cache
def formulas() -> pd.DataFrame:
    """A row for each formula: the published difference, ours, and whether it counts and agrees."""
    table = pd.read_csv(RESULTS / "published-17M.csv", index_col="activation")
    differences = family(by_seed("transfer", "gpt-femto"), [(name, "relu2") for name in table.index])
    table["difference"] = differences
    table["ours"] = [difference.mean for difference in differences]
    table["counts"] = table["minus_relu2"].abs() >= CLEAR
    table["agrees"] = table["minus_relu2"] * table["ours"] > 0
    return table.sort_values("minus_relu2")


def tables() -> dict[str, str]:
    """Each table without its first heading, by that heading."""
    return {"of the formulas": _summary(), "minus ReLU²": _counted(), "x² minus ReLU²": _longer()}


def _summary() -> str:
    table = formulas()
    counted = table[table["counts"]]
    groups = {
        "0.01 or more from ReLU² there": counted,
        "of these, the worse ones": counted[counted["minus_relu2"] > 0],
        "of these, the better ones": counted[counted["minus_relu2"] < 0],
        "all": table,
    }
    text = "| same sign here | and significant here | rank correlation |\n|---|---:|---:|---:|\n"
    for title, group in groups.items():
        agreeing = group[group["agrees"]]
        n_significant = sum(difference.is_significant for difference in agreeing["difference"])
        correlation = fixed(2)(group["ours"].corr(group["minus_relu2"], method="spearman"))
        text += f"| {title} | {len(agreeing)} of {len(group)} | {n_significant} | {correlation} |\n"
    return text


def _counted() -> str:
    text = "| at 17 M parameters | in `try`'s decoder [95 %] |\n|---|---:|---:|\n"
    for row in formulas().query("counts").itertuples():
        text += f"| {row.formula} | {fixed(3, '+')(row.minus_relu2)} | {loss_cell(row.difference)} |\n"
    return text


def _longer() -> str:
    short, long = (by_seed("transfer", model) for model in ("gpt-femto", "gpt-femto-longer"))
    early, late = short["square"] - short["relu2"], long["square"] - long["relu2"]
    text = "| in `try`'s decoder [95 %, not widened] |\n|---|---:|\n"
    for title, differences in {"after 800 steps": early, "after 3,200": late, "the change": late - early}.items():
        text += f"| {title} | {loss_cell(t_test(list(differences)))} |\n"
    return text


def draw() -> None:
    """Draws images/transfer.svg: a point for each formula, ours against theirs."""
    table = formulas()
    groups = {
        "same sign": (table[table["counts"] & table["agrees"]], BLUE, BLUE),
        "other sign": (table[table["counts"] & ~table["agrees"]], RED, RED),
        "within 0.01 there: not counted": (table[~table["counts"]], MUTED, "white"),
    }
    with style():
        figure = Figure(figsize=(6.4, 3.9), layout="constrained")
        axes = figure.subplots()
        axes.axhline(0, color="black", linewidth=0.8)
        axes.axvline(0, color="black", linewidth=0.8)
        for words, (group, colour, fill) in groups.items():
            label = f"{words} ({len(group)})"
            axes.plot(group["minus_relu2"], group["ours"], "o", color=colour, mfc=fill, ms=5, label=label)
        for name, offset in NAMED.items():
            point = (table.loc[name, "minus_relu2"], table.loc[name, "ours"])
            axes.annotate(table.loc[name, "formula"], point, offset, textcoords="offset points", fontsize=7.5)
        axes.set(xlabel="loss minus ReLU²'s at 17 M parameters, in nats", ylabel="the same in the decoder of try")
        axes.legend(loc="lower right", bbox_to_anchor=(1, 0.15), frameon=True)
    save(figure, RESULTS.parent / "images" / "transfer.svg")
