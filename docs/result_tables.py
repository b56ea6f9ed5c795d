"""The league's tables and figure and RAFT's tables in results.md, from the measurements in results/."""

from collections.abc import Callable
from functools import cache
from pathlib import Path
from statistics import fmean

import pandas as pd
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D

from actbench.analysis.grids import GRID_SEED
from actbench.analysis.statistics import Difference, corrected, paired_difference
from actbench.config.reading.resolve import read_chain
from actbench.config.shipped import FOLDER
from actbench.report.figures.drawing import save, style
from actbench.report.numbers import fixed, mean_and_sd, mean_sd, p_value
from actbench.report.tables.league import GROUPS as ORDER

DOCS = Path(__file__).parent
DIFFERENCE = ["difference.mean", "difference.interval_95.low", "difference.interval_95.high"]
GROUPS = {  # the legend's words and colour
    "better": ("better than GELU", "#0072b2"),
    "not shown": ("not significant\nafter correction", "#707070"),
    "worse": ("worse than GELU", "#d55e00"),
}
PANELS = {  # title, and the ends of the axis in nats
    "league": ("Decoder, 0.5 M parameters", (-0.07, 0.11)),
    "league-wider": ("Decoder, 1.8 M: the best five", (-0.07, 0.11)),
    "league-bert": ("BERT, 0.2 M (wider axis)", (-0.12, 0.33)),
}
TITLE = "Activations as written, in short runs: much of a difference here may be scale"
CAPTION = (
    "Validation loss minus GELU's, in nats, with 95 % interval. "
    "Rows are grouped by the left panel's verdict, not ranked.\n"
    "At 1.8 M, rbf's lead did not hold on another split and rate; "
    "post hoc, swiglu and geglu are 0.02 below GELU at its learning rate.\n"
    "500 steps, best of 3 learning rates each, 6 paired seeds; intervals are corrected for multiple tests. By actbench."
)
BERT_BASE = "bert-base-uncased"
PUBLISHED = {BERT_BASE: "BERT-base", "distilbert-base-uncased": "DistilBERT"}
TASKS = {  # name, metric, and the score of the majority answer on the development set
    "sst2": ("SST-2", "accuracy", "50.9"),
    "stsb": ("STS-B", "mean of Pearson and Spearman", "no correlation"),
    "qnli": ("QNLI (a subset)", "accuracy", "50.4"),
    "mrpc": ("MRPC", "mean of accuracy and F1", "74.8"),
    "rte": ("RTE", "accuracy", "52.7"),
}
nats, points = fixed(3, "+"), fixed(1, "+")


def tables() -> dict[str, str]:
    """Each table without its first heading, by that heading."""
    leagues = {"decoder": "league", "wider decoder": "league-wider", "BERT": "league-bert"}
    others = {"at GELU's rate": _at_gelus_rate(), "100 examples, GELU": _tasks(), "RAF's rate": _rates()}
    for model, name in PUBLISHED.items():
        others |= {name: _raft(model), f"{name}, whitened": _whitened(model)}
    return {heading: _league(name) for heading, name in leagues.items()} | others


def _read(name: str) -> pd.DataFrame:
    return pd.read_csv(DOCS / "results" / f"{name}.csv")


@cache
def _differences_by_test(study: str, *models: str) -> dict[tuple[str, str, str], Difference]:
    """A study's differences by model, activation and partner, corrected as one family of tests."""
    runs, differences = _read("league-runs").query(f"seed != {GRID_SEED}"), {}
    stated = read_chain(FOLDER / "studies" / f"{study}.yaml").data.get("comparisons", ())
    pairs = [(pair["activation"], pair["against"]) for pair in stated]
    for model in models:
        losses = runs[runs["model"] == model].pivot(index="seed", columns="activation", values="validation_loss")
        for name, partner in [*((name, "gelu") for name in losses if name != "gelu"), *pairs]:
            differences[model, name, partner] = paired_difference(dict(losses[name]), dict(losses[partner]))
    return dict(zip(differences, corrected(list(differences.values())), strict=True))


def _rows(name: str) -> pd.DataFrame:
    """A league's table with each activation's `group`, corrected `p` and interval, by group and then by name."""
    rows = _read(name).assign(group="baseline", p=float("nan"))
    tests = _differences_by_test("league", "gpt-nano", "bert-short")
    tests = tests | _differences_by_test("league-wider", "gpt-nano-256")
    for index, row in rows.iterrows():
        if difference := tests.get((row["model"], row["activation"], "gelu")):
            rows.loc[index, ["group", "p"]] = difference.loss_verdict, difference.holm_p
            rows.loc[index, DIFFERENCE[1:]] = difference.interval
    return rows.assign(rank=rows["group"].map(ORDER.index)).sort_values(["rank", "activation"])


def _league(name: str) -> str:
    text = "| verdict | Δ loss [95 %] | p | lr | speed | tokens | seconds |\n|---|---|---:|---:|---:|---:|---:|---:|\n"
    for _, row in _rows(name).iterrows():
        mean, low, high = row[DIFFERENCE]
        if row["group"] == "baseline":
            result, cost = f"(loss {row['validation_loss']:.3f}) |", "100 % | 100 %"
        else:
            result = f"{nats(mean)} [{nats(low)}, {nats(high)}] | {p_value(row['p'])}"
            cost = f"{row['tokens.percent']:.0f} % | {row['seconds_percent']:.0f} %"
            if pd.isna(row["tokens.percent"]):
                cost = f"{row['tokens.reached']:.0f} of {row['tokens.pairs']:.0f} |"
        rate, speed = row["chosen.optimizer.lr"], row["speed_ratio"]
        text += f"| {row['activation']} | {row['group']} | {result} | {rate:g} | {speed:.2f} | {cost} |\n"
    return text


def _at_gelus_rate() -> str:
    """The wider decoder's gated activations at the rate that GELU had, against GELU and PolyNorm."""
    runs = _read("league-runs").query(f"seed != {GRID_SEED}")
    losses = runs.pivot(index="seed", columns=["model", "activation"], values="validation_loss")
    text = "| Δ loss to gelu [95 %] | to poly_norm |\n|---|---:|---:|\n"
    for name, again in losses["gpt-nano-256 (gelu's rate)"].dropna().items():
        cells = [_gain(again, losses["gpt-nano-256", partner].dropna(), nats) for partner in ("gelu", "poly_norm")]
        text += f"| {name} | {' | '.join(cells)} |\n"
    return text


def _finetunings(model: str, values: str) -> pd.DataFrame:
    """A published model's results in percent: a row for each seed, a column for each task, activation and rate."""
    runs = _read("raft-runs").query(f"model == '{model}'").fillna({"activation_lr": 0})
    return 100 * runs.pivot(index="seed", columns=["task", "activation", "activation_lr"], values=values)


def _raft(model: str) -> str:
    """A published model's scores for each activation and rate that has all seeds on all tasks with RAFs."""
    scores = _finetunings(model, "score").dropna(axis="columns")
    tasks = [task for task in TASKS if (task, "raf", 0) in scores]
    selection = _finetunings(model, "selection").dropna(axis="columns").mean().sort_index()
    text = "".join(f"| {TASKS[task][0]} | Δ [95 %] " for task in tasks) + "| mean Δ |\n"
    text += f"|---|{'---:|---:|' * len(tasks)}---:|\n"
    text += "| GELU " + "".join(f"| {_mean_and_sd(scores[task, 'gelu', 0])} |  " for task in tasks) + "|  |\n"
    chosen = {task: selection[task, "raf"].drop(0).idxmax() for task in tasks}
    for rate in sorted(set.intersection(*({*scores[task]["raf"]} for task in tasks))):
        cells, gains = [f"RAF, learning at {rate:g}" if rate else "RAF, fixed"], []
        for task in tasks:
            of_seeds, baseline = scores[task, "raf", rate], scores[task, "gelu", 0]
            score = _mean_and_sd(of_seeds)
            cells += [f"**{score}**" if rate == chosen[task] else score, _gain(of_seeds, baseline)]
            gains.append((of_seeds - baseline).mean())
        text += f"| {' | '.join(cells)} | {points(fmean(gains))} |\n"
    if model == BERT_BASE:
        text += f"| *the paper: pre-trained with RAF, eight tasks* |{' |' * 2 * len(tasks)} *+5.71* |\n"
    return text


def _rates() -> str:
    """BERT-base's scores on the selection set by the rate of its RAFs, and the number of seeds of each rate."""
    selection = _finetunings(BERT_BASE, "selection")
    by_task = selection.mean().unstack(["activation", "activation_lr"]).drop(columns=[("raf", 0)]).dropna()
    by_task = by_task.sort_index(axis="columns")
    seeds = selection.count().unstack("task").min(axis="columns")[by_task.columns]
    text = "".join(f"| {rate or '(GELU)'} " for _, rate in by_task) + f"|\n|---|{'---:|' * len(seeds)}\n"
    for task in (task for task in TASKS if task in by_task.index):
        text += f"| {TASKS[task][0]} | {' | '.join(map(fixed(1), by_task.loc[task]))} |\n"
    return text + f"| seeds | {' | '.join(map(fixed(0), seeds))} |\n"


def _whitened(model: str) -> str:
    """A published model's scores with whitened RAFs at each rate, and how far the functions moved."""
    runs = _read("raft-whitened-runs").query(f"model == '{model}'").fillna({"activation_lr": 0})
    scores = 100 * runs.pivot(index="seed", columns=["task", "activation_lr"], values="score")
    text = "| SST-2 | Δ [95 %] | STS-B (a subset) | Δ [95 %] | moved by |\n|---|---:|---:|---:|---:|---:|\n"
    text += f"| GELU | {_mean_and_sd(scores['sst2', 0])} |  | {_mean_and_sd(scores['stsb', 0])} |  |  |\n"
    for rate, at_rate in runs.query("activation == 'raf'").groupby("activation_lr"):
        cells = [f"RAF, learning at {rate:g}"]
        for task in ("sst2", "stsb"):
            cells += [_mean_and_sd(scores[task, rate]), _gain(scores[task, rate], scores[task, 0])]
        text += f"| {' | '.join(cells)} | {at_rate['moved'].median():.3f} |\n"
    return text


def _tasks() -> str:
    """What each published model learns of each task with GELU."""
    by_model = [_finetunings(model, "score") for model in PUBLISHED]
    text = f"| metric | {' | '.join(PUBLISHED.values())} | a constant answer |\n|---|---|---:|---:|---:|\n"
    for task, (title, metric, constant) in TASKS.items():
        cells = [_mean_and_sd(scores[task, "gelu", 0]) for scores in by_model]
        text += f"| {title} | {metric} | {' | '.join(cells)} | {constant} |\n"
    return text


def _gain(values: pd.Series, baseline: pd.Series, show: Callable[[float], str] = points) -> str:
    difference = paired_difference(dict(values), dict(baseline))
    assert difference.mean is not None and difference.interval_95 is not None
    low, high = difference.interval_95
    return f"{show(difference.mean)} [{show(low)}, {show(high)}]"


def _mean_and_sd(scores: pd.Series) -> str:
    return mean_and_sd(1)(mean_sd(scores))


def draw_league() -> None:
    """Draws images/league.svg: a panel for each model, with the activations as in the decoder's table."""
    order = _differences("league").index
    with style():
        figure = Figure(figsize=(10.5, 7.1), layout="constrained")
        figure.suptitle(TITLE, fontsize=14, fontweight="bold")
        panels = figure.subplots(1, len(PANELS), sharey=True)
        legend: dict[str, Line2D] = {}
        for axes, (name, (title, reach)) in zip(panels, PANELS.items(), strict=True):
            legend |= _draw_panel(axes, _differences(name).reindex(order), reach)
            axes.set_title(title, fontsize=10)
        panels[0].set_yticks(range(len(order)), order, fontsize=9.5)
        panels[0].set_ylim(len(order) - 0.4, -0.8)
        box = {"frameon": True, "framealpha": 1, "edgecolor": "gray", "facecolor": "white"}
        panels[1].legend([*legend.values()], [*legend], loc="lower center", fontsize=9.5, **box)
        figure.supxlabel(CAPTION, fontsize=9)
    save(figure, DOCS / "images" / "league.svg")


def _differences(name: str) -> pd.DataFrame:
    return _rows(name).fillna(dict.fromkeys(DIFFERENCE, 0.0)).set_index("activation")


def _draw_panel(axes: Axes, rows: pd.DataFrame, reach: tuple[float, float]) -> dict[str, Line2D]:
    """Returns a dot of each group, for the legend. A difference beyond the axis is an arrow at its end."""
    legend: dict[str, Line2D] = {}
    axes.axvline(0, color="black", linewidth=0.9)
    for place, row in rows.reset_index().dropna(subset="group").iterrows():
        (mean, low, high), (label, colour) = row[DIFFERENCE], GROUPS.get(row["group"], ("", "black"))
        axes.plot([low, high], [place, place], color=colour, linewidth=1.6)
        fill, marker = "white" if row["group"] == "not shown" else colour, "o" if mean < reach[1] else ">"
        (dot,) = axes.plot(min(mean, reach[1]), place, marker, color=colour, mfc=fill, ms=6, clip_on=False)
        if label:
            legend.setdefault(label, dot)
            axes.text(1.03, place, nats(mean), transform=axes.get_yaxis_transform(), va="center")
    for place in range(1, len(rows), 2):
        axes.axhspan(place - 0.5, place + 0.5, color="#f3f3f3", linewidth=0, zorder=0)
    axes.set(xlim=reach, xlabel="← lower loss than GELU")
    axes.locator_params(axis="x", nbins=5)
    axes.grid(visible=False, axis="y")
    return legend
