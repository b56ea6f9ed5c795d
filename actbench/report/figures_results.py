"""Figures of results: differences to the baseline, how the loss fell, and gains over all tasks."""

from __future__ import annotations

import json
import math
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from statistics import median
from typing import Any

import numpy as np
import pandas as pd
from matplotlib.axes import Axes
from matplotlib.figure import Figure

from actbench.analysis.cohorts import Cohort, cohorts, grouped
from actbench.analysis.comparisons import Comparison
from actbench.analysis.speedups import SPENT, Curve, Kind, Speedup, curves_of, smoothed
from actbench.analysis.tasks import OverTasks, performance_profile
from actbench.errors import BadInput, Problem
from actbench.report.figures import MUTED, Line, LinePanel, colours, line_figure, mean_line, save, style
from actbench.report.numbers import digits_for, fixed
from actbench.store import Run

WIDEST = 3.0  # an axis reaches at most this many times as far as the median interval
LEAST_LOSS, LEAST_SCORE = 0.002, 0.2  # the shortest axes, in nats and points, so that tiny differences look tiny
SETTLED = 0.2  # the share of the training that is left out: its first fall would flatten all differences
MAX_POINTS = 300  # of a line on the page: more than a chart has room for
SMOOTHED, RAW = TRAINING = ("training, smoothed", "training, as logged")
UNITS = {
    "tokens": ((1e9, "tokens (billions)"), (1e6, "tokens (millions)"), (1e3, "tokens (thousands)"), (1, "tokens")),
    "seconds": ((3600, "training time (hours)"), (60, "training time (minutes)"), (1, "training time (seconds)")),
    "flops": ((1e18, "EFLOPs"), (1e15, "PFLOPs"), (1e12, "TFLOPs"), (1, "FLOPs")),
}

Rows = Sequence[Mapping[str, Any]]


def plot_differences(comparisons: Sequence[Comparison], colour_of: Mapping[str, str], path: Path) -> None:
    """Draws a panel for each model, task and text: every activation's difference to the baseline, the best first.

    Dots are full where the difference is shown, and hollow elsewhere. Raises BadInput where there is no difference.
    """
    panels = [group for group in grouped(comparisons, lambda c: id(c.cohort)).values() if len(_intervals(group)) > 1]
    if not panels:
        raise BadInput("no differences to draw")
    with style():
        rows, longest = [len(group) for group in panels], max(len(c.variant.label) for c in comparisons)
        size = (4.4 + 0.07 * max(0, longest - 12), 0.5 + 0.45 * len(panels) + 0.25 * sum(rows))
        figure = Figure(figsize=size, layout="constrained")
        axes = figure.subplots(len(panels), 1, squeeze=False, gridspec_kw={"height_ratios": [n + 0.4 for n in rows]})
        for place, group in zip(axes[:, 0], panels, strict=True):
            _draw_intervals(place, group, colour_of)
        better = "points; right is better" if comparisons[0].cohort.task else "nats a token; left is better"
        axes[-1, 0].set_xlabel(f"difference to the baseline, in {better}")
    save(figure, path)


def _intervals(comparisons: Sequence[Comparison]) -> list[tuple[str, float, tuple[float, float], bool, str]]:
    """(label, difference, interval, whether it is shown, text) of the baseline and all beside it, the best first."""
    digits, rows = 3 if comparisons[0].cohort.task is None else 1, []
    for comparison in comparisons:
        difference, label = comparison.difference, comparison.variant.label
        if comparison.is_baseline:
            rows.append((label, 0.0, (0.0, 0.0), True, "baseline"))
        elif difference is not None and difference.mean is not None:
            ends = difference.interval_95 or (difference.mean, difference.mean)
            text = fixed(digits_for([difference.mean], digits), "+")(difference.mean)
            rows.append((label, difference.mean, ends, difference.is_shown, text))
    return sorted(rows, key=lambda row: row[1], reverse=comparisons[0].cohort.task is not None)


def _draw_intervals(axes: Axes, comparisons: Sequence[Comparison], colour_of: Mapping[str, str]) -> None:
    """An interval far wider than the others runs off the axis."""
    cohort, rows = comparisons[0].cohort, _intervals(comparisons)
    widest = [max(map(abs, ends)) for _, _, ends, _, _ in rows if any(ends)] or [0.0]
    least = LEAST_LOSS if cohort.task is None else LEAST_SCORE
    reach = 1.08 * max(least, *(abs(mean) for _, mean, *_ in rows), min(max(widest), WIDEST * median(widest)))
    axes.axvline(0.0, color=MUTED, linewidth=0.9)
    for place, (label, mean, (low, high), is_shown, text) in enumerate(rows):
        colour = colour_of[label]
        axes.errorbar(
            mean, place, xerr=[[mean - low], [high - mean]], color=colour, marker="o", markersize=5.5, capsize=2.5,
            markerfacecolor=colour if is_shown else "white",
        )  # fmt: skip
        axes.text(1.02, place, text, transform=axes.get_yaxis_transform(), va="center", fontsize=8.5)
    axes.set_yticks(range(len(rows)), [label for label, *_ in rows], fontsize=9)
    axes.set(xlim=(-reach, reach), ylim=(len(rows) - 0.4, -0.6))
    axes.set_title(" ".join(filter(None, (cohort.name, cohort.task, cohort.text))))
    axes.locator_params(axis="x", nbins=5)
    axes.grid(visible=False, axis="y")


def plot_profiles(
    variants: Sequence[OverTasks], baseline: str, path: Path, colour_of: Mapping[str, str] | None = None
) -> None:
    """Draws one model's performance profiles, with bands where there are seeds enough for an interval.

    After Agarwal et al. 2021 (arXiv:2108.13264), who normalise each task's scores before they are put together; here
    each score counts as its gain over the baseline's of the same seed and task. Raises BadInput when no variant has a
    baseline.
    """
    gains = {variant.label: variant.gains for variant in variants if variant.gains is not None}
    if not gains:
        raise BadInput(f"no variants to draw profiles of beside {baseline}")
    colour_of = colour_of or colours((variant.label, variant.activation) for variant in variants)
    values = np.concatenate([[0.0], *(gain.ravel() for gain in gains.values())])
    margin = 0.03 * (np.ptp(values) or 1.0)
    x = np.linspace(values.min() - margin, values.max() + margin, 201)
    profiles = {label: performance_profile(gain, x) for label, gain in gains.items()}
    lines = [Line(label, colour_of[label], x, profile.share, profile.band) for label, profile in profiles.items()]
    lines.append(Line(baseline, MUTED, np.zeros(2), np.array([0.0, 1.0]), width=0.9))
    x_label = f"gain τ over {baseline} at the same seed and task (points)"
    save(line_figure([LinePanel("", x_label, "share of gains above τ", lines)]), path)


def plot_curves(runs: Sequence[Run], path: Path) -> None:
    """Draws the runs' validation losses, thick, and training losses, thin, against tokens and against time.

    Seeds of one activation share a colour; where there are several, their mean is drawn in a band from the lowest to
    the highest. A single run's training losses are drawn as logged, too. Raises BadInput without runs, and for runs
    that are not pre-trainings or have logged nothing.
    """
    if not runs:
        raise BadInput("no runs to draw losses of")
    logs = {run.id: run.metrics() for run in runs}
    if problems := [problem for run in runs if (problem := _why_not(run, logs[run.id]))]:
        raise BadInput(problems)
    setups = cohorts(runs)
    variants = {
        f"{cohort.name}: {variant.label}" if len(setups) > 1 else variant.label: variant
        for cohort in setups
        for variant in cohort.variants
    }
    colour_of = colours((name, variant.first.activation) for name, variant in variants.items())
    panels = []
    for spent in ("tokens", "seconds"):
        lines = []
        for name, variant in variants.items():
            rows = [logs[run.id] for run in (*variant.runs.values(), *variant.repeats)]
            lines += _lines(name, colour_of[name], rows, spent)
        panels.append(_panel("", spent, sorted(lines, key=lambda line: line.label in TRAINING)))
    save(line_figure(panels), path)


def plot_speedups(speedups: Sequence[Speedup], path: Path, kind: Kind = "validation") -> None:
    """Draws one row per model: each variant's mean loss, seeds in a band, and the baseline's final loss, dashed."""
    panels = []
    for of_model in grouped(speedups, lambda speedup: id(speedup.cohort)).values():
        variants = [of_model[0].baseline, *{speedup.variant.label: speedup.variant for speedup in of_model}.values()]
        colour_of = colours((variant.label, variant.first.activation) for variant in variants)
        curves = {variant.label: [curves_of(run, kind) for run in variant.runs.values()] for variant in variants}
        for spent in SPENT:
            lines = [
                mean_curve(label, colour_of[label], [curve[spent] for curve in of_seeds])
                for label, of_seeds in curves.items()
            ]
            final = np.mean([curve[spent].loss[-1] for curve in curves[variants[0].label]])
            x = np.concatenate([line.x for line in lines])
            ends = np.array([x.min(), x.max()]) if len(x) else np.zeros(2)
            level = Line("", colour_of[variants[0].label], ends, np.full(2, final), style="--", width=0.8)
            panels.append(_panel(of_model[0].cohort.name, spent, [*lines, level]))
    save(line_figure(panels, len(SPENT)), path)


def loss_chart(cohort: Cohort, colour_of: Mapping[str, str]) -> dict[str, Any]:
    """The data of the page's interactive chart of a model's losses.

    `lines` are the activations' means over seeds, then the seeds of each; `of` is the number of the activation. For
    either kind of loss there are the steps, then one column per line. Training losses are averaged over nearby steps
    where there are many; of the validation losses, every few are taken.
    """
    means, seeds = [], []
    for number, variant in enumerate(cohort.variants):
        shared = {"colour": colour_of[variant.label], "of": number}
        means.append({"label": variant.label, **shared})
        if len(variant.runs) > 1:
            seeds += [{"label": f"{variant.label}, seed {run.seed}", **shared} for run in variant.runs.values()]
    columns = {kind: _columns(cohort, kind, thinned) for kind, thinned in (("validation", "last"), ("train", "mean"))}
    return {"lines": [*means, *seeds], **columns}


def _columns(cohort: Cohort, kind: str, thinned: str) -> list[Any]:
    """[steps, losses, losses, ...]; null where a run logged no loss at a step."""
    logged = {
        run.id: pd.Series({row["step"]: row["loss"] for row in run.metrics() if row["kind"] == kind}, dtype=float)
        for variant in cohort.variants
        for run in variant.runs.values()
    }
    losses = pd.DataFrame(logged).sort_index()
    group = np.arange(len(losses)) // max(1, -(-len(losses) // MAX_POINTS))
    steps, losses = losses.index.to_series().groupby(group).max(), losses.groupby(group).agg(thinned)
    means = [losses[[*variant.ids]].mean(axis=1, skipna=False) for variant in cohort.variants]
    seeds = [losses[id_] for variant in cohort.variants for id_ in variant.ids if len(variant.runs) > 1]
    return list(json.loads(pd.DataFrame([steps, *means, *seeds]).to_json(orient="values", double_precision=4)))


def _why_not(run: Run, rows: Rows) -> Problem | None:
    if run.kind != "pretrain":
        return Problem(f"run {run.id} is not a pre-training run", hint=f"it is a {run.kind} run")
    if not any(row["kind"] == "train" for row in rows):
        return Problem(f"run {run.id} has logged no losses yet", hint=f"it is {run.status}")
    return None


def _lines(name: str, colour: str, runs: Sequence[Rows], spent: str) -> list[Line]:
    """The losses of a variant's runs, each given by its logged rows."""
    training, validation = ([_curve(rows, kind, spent) for rows in runs] for kind in ("train", "validation"))
    averaged = [Curve(curve.spent, smoothed(curve.loss)) for curve in training]
    validated = [curve for curve in validation if len(curve.spent)]
    return [
        *([mean_curve(RAW, f"{colour}60", training, 0.6)] if len(runs) == 1 else []),
        mean_curve(SMOOTHED, colour, averaged, 0.8),
        mean_curve(name if len(runs) == 1 else f"{name} ({len(runs)} runs)", colour, validated, 1.7),
    ]


def _curve(rows: Rows, kind: str, spent: str) -> Curve:
    points = [(row[spent], row["loss"]) for row in rows if row["kind"] == kind and math.isfinite(row["loss"])]
    return Curve(*np.array(points, dtype=float).reshape(-1, 2).T)


def mean_curve(label: str, colour: str, curves: Sequence[Curve], width: float = 1.5) -> Line:
    """The mean of a variant's seeds, over the range that all of them cover, without the initial drop."""
    if not curves:
        return Line(label, colour, np.empty(0), np.empty(0))
    start, end = max(curve.spent[0] for curve in curves), min(curve.spent[-1] for curve in curves)
    logged = np.unique(np.concatenate([curve.spent for curve in curves]))
    grid = logged[(logged >= max(start, SETTLED * end)) & (logged <= end)]
    return mean_line(label, colour, grid, np.stack([np.interp(grid, c.spent, c.loss) for c in curves]), width)


def _panel(title: str, spent: str, lines: Sequence[Line]) -> LinePanel:
    """The panel, its horizontal axis in the largest unit of which there are three."""
    # Seeds that logged a loss or two may have no time in common.
    longest = max((float(line.x[-1]) for line in lines if len(line.x)), default=1.0)
    unit, name = next((unit, name) for unit, name in UNITS[spent] if longest >= 3 * unit or unit == 1)
    return LinePanel(title, name, "loss (nats a token)", [replace(line, x=line.x / unit) for line in lines])
