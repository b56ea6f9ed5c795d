"""The league's tables and figure and RAFT's table in results.md, from the measurements in results/."""

from __future__ import annotations

from pathlib import Path

import pandas as pd
from matplotlib.figure import Figure
from matplotlib.lines import Line2D

from actbench.analysis.statistics import paired_difference
from actbench.report.figures import save, style
from actbench.report.numbers import fixed, p_value, with_interval

DOCS = Path(__file__).parent
DIFFERENCE = ["difference.mean", "difference.interval_95.low", "difference.interval_95.high"]
GROUPS = {  # the legend's words and colour
    "better": ("better than GELU", "#0072b2"),
    "not shown": ("no difference shown", "#707070"),
    "worse": ("worse than GELU", "#d55e00"),
}
REACH = (-0.05, 0.1)  # of the figure's axis, in nats
nats = fixed(3, "+")


def tables() -> dict[str, str]:
    """Each table without its first heading, by that heading."""
    return {"width 128": _league("league"), "width 256": _league("league-wider"), "DistilBERT with": _raft()}


def _read(name: str) -> pd.DataFrame:
    return pd.read_csv(DOCS / "results" / f"{name}.csv")


def _league(name: str) -> str:
    text = "| group | Δ loss [95 %] | p | rate | speed | tokens | seconds |\n|---|---|---:|---:|---:|---:|---:|---:|\n"
    for _, row in _read(name).iterrows():
        mean, low, high = row[DIFFERENCE]
        if row["group"] == "baseline":
            result, cost = f"(loss {row['validation_loss']:.3f}) |", "100 % | 100 %"
        else:
            result = f"{nats(mean)} [{nats(low)}, {nats(high)}] | {p_value(row['difference.holm_p'])}"
            cost = f"{row['tokens.percent']:.0f} % | {row['seconds_percent']:.0f} %"
            if pd.isna(row["tokens.percent"]):
                cost = f"{row['tokens.reached']:.0f} of {row['tokens.pairs']:.0f} |"
        rate, speed = row["chosen.optimizer.lr"], row["speed_ratio"]
        text += f"| {row['activation']} | {row['group']} | {result} | {rate:g} | {speed:.2f} | {cost} |\n"
    return text


def _raft() -> str:
    runs = _read("raft-distilbert-runs").fillna({"activation_lr": 0})
    scores = 100 * runs.pivot(index="seed", columns=["activation", "activation_lr"], values="accuracy")
    text = "| accuracy, mean ± sd | difference to GELU [95 %] |\n|---|---:|---:|\n"
    for (activation, rate), of_seeds in sorted(scores.items()):
        difference = paired_difference(dict(of_seeds), dict(scores["gelu", 0]))
        name = "GELU" if activation == "gelu" else f"RAF, learning at {rate:g}" if rate else "RAF, fixed"
        change = "" if activation == "gelu" else with_interval(difference.mean, difference.interval_95, 1, "+")
        text += f"| {name} | {of_seeds.mean():.1f} ± {of_seeds.std():.1f} | {change} |\n"
    return text


def draw_league() -> None:
    """Draws images/league.svg. A difference beyond the axis is an arrow at its end."""
    rows = _read("league").fillna(dict.fromkeys(DIFFERENCE, 0.0)).sort_values(DIFFERENCE[0], ignore_index=True)
    with style():
        figure = Figure(figsize=(6.4, 6.6), layout="constrained")
        figure.suptitle(f"{len(rows)} activations in a small language model", fontsize=14, fontweight="bold")
        axes = figure.add_subplot()
        axes.axvline(0, color="black", linewidth=0.9)
        legend: dict[str, Line2D] = {}
        for place, row in rows.iterrows():
            (mean, low, high), (label, colour) = row[DIFFERENCE], GROUPS.get(row["group"], ("", "black"))
            axes.plot([low, high], [place, place], color=colour, linewidth=1.6)
            fill, marker = "white" if row["group"] == "not shown" else colour, "o" if mean < REACH[1] else ">"
            (dot,) = axes.plot(min(mean, REACH[1]), place, marker, color=colour, mfc=fill, ms=6, clip_on=False)
            if label:
                legend.setdefault(label, dot)
                axes.text(1.03, place, nats(mean), transform=axes.get_yaxis_transform(), va="center")
        about = (
            "Decoder of 0.5 M parameters, 0.5 M tokens. Best of 3 learning rates each,\n6 paired seeds; by actbench."
        )
        axes.set_title(f"{about} Verdicts are corrected for {len(rows) + 2} tests.", fontsize=8.5, fontweight="normal")
        axes.set_yticks(rows.index, rows["activation"], fontsize=9.5)
        axes.set(xlim=REACH, ylim=(len(rows) - 0.4, -0.8))
        axes.set_xlabel("validation loss minus GELU's, in nats, with 95 % interval; left is better")
        axes.grid(visible=False, axis="y")
        axes.legend([*legend.values()], [*legend], loc="upper right", fontsize=9.5)
    save(figure, DOCS / "images" / "league.svg")
