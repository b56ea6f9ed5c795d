"""Figures of results: differences from the baseline, loss curves, and performance profiles over tasks.

A cohort is a group of runs that differ only in activation and seeds. A variant is a cohort's runs with one activation.
"""

import json
import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from statistics import fmean, median
from typing import Any, NamedTuple

import numpy as np
import pandas as pd
from matplotlib.axes import Axes
from matplotlib.figure import Figure

from actbench.analysis.aggregates import TaskScores, performance_profile
from actbench.analysis.cohorts import Cohort, cohorts, grouped, named_variants
from actbench.analysis.comparisons import Comparison
from actbench.analysis.findings import Finding
from actbench.analysis.speedups import Curve, LossKind, Resource, Speedup, curves_of, logged_losses, smoothed
from actbench.analysis.verdicts import SIGNIFICANT
from actbench.errors import BadInput, Problem
from actbench.report.figures.colours import MUTED, colours, variant_colours
from actbench.report.figures.drawing import COLUMN, PAGE, Line, LinePanel, line_figure, mean_line, save, style
from actbench.report.numbers import scale_of, significant
from actbench.report.spelling import spelled
from actbench.store import Run
from actbench.store.rows import Row

MAX_AXIS_RATIO = 3.0  # error bars are clipped at this multiple of the median interval's extent from zero
SHORTEST_AXIS = {"nats": 0.002, "points": 0.2}  # so that tiny differences look tiny
SKIPPED_FRACTION = 0.2  # the start of training is not drawn: the initial drop would dwarf all differences
MAX_LABEL = 14  # the longest row label, in characters, that fits a one-column figure
MAX_POINTS = 300  # per line of the interactive chart
MIN_CURVE_POINTS = 6  # a line through fewer validations would suggest a curve that was not measured
MAX_BANDS = 6  # more would hide each other, and the lines
SMOOTHED, RAW, VALIDATED = KINDS = ("training, smoothed", "training, as logged", "validation")
UNITS = {
    "tokens": ((1e9, "tokens (billions)"), (1e6, "tokens (millions)"), (1e3, "tokens (thousands)"), (1, "tokens")),
    "seconds": ((3600, "training time (hours)"), (60, "training time (minutes)"), (1, "training time (seconds)")),
    "flops": ((1e18, "EFLOPs"), (1e15, "PFLOPs"), (1e12, "TFLOPs"), (1, "FLOPs")),
}

Rows = Sequence[Row]


class Dot(NamedTuple):
    """A difference from the baseline with its confidence interval. It is `filled` if statistically significant."""

    label: str
    mean: float
    interval: tuple[float, float]
    filled: bool
    text: str

    @classmethod
    def of(cls, finding: Finding, label: str, digits: int, against: str | None = None) -> Dot:
        """Returns the dot of a finding, which must have a mean difference."""
        mean = finding.difference.mean
        assert mean is not None
        text = significant(mean, digits, "+")
        if against:
            text += f" vs {against}"
        if finding.verdict in ("no verdict", "runs failed"):
            text += ", no verdict"
        return cls(label, mean, finding.difference.interval or (mean, mean), finding.verdict in SIGNIFICANT, text)


def plot_differences(comparisons: Sequence[Comparison], colour_of: Mapping[str, str], path: Path) -> None:
    """Draws a panel for each model, task and corpus: every activation's difference from the baseline, best first.

    A dot is filled if the difference is significant, and hollow otherwise. Raises BadInput if there is no difference to
    draw.
    """
    by_cohort = grouped(comparisons, lambda comparison: comparison.cohort)
    panels = [group for group in by_cohort.values() if len(_dots(group)) > 1]
    if not panels:
        raise BadInput("no differences to draw")
    with style():
        rows = [len(group) for group in panels]
        longest = max(len(comparison.variant.label) + len(comparison.against or "") for comparison in comparisons)
        size = (_width_for(longest), 0.3 + 0.45 * len(panels) + 0.2 * sum(rows))
        figure = Figure(figsize=size, layout="constrained")
        axes = figure.subplots(len(panels), 1, squeeze=False, gridspec_kw={"height_ratios": [n + 0.4 for n in rows]})
        for ax, group in zip(axes[:, 0], panels, strict=True):
            cohort = group[0].cohort
            _draw_intervals(ax, _dots(group), colour_of, SHORTEST_AXIS[scale_of(cohort.task).unit])
            ax.set_title(" ".join(cohort.title), wrap=True)
        is_score = comparisons[0].cohort.task
        axes[-1, 0].set_xlabel("Δ score (points); right is better" if is_score else "Δ loss (nats); left is better")
    save(figure, path)


def plot_dots(dots: Sequence[Dot], x_label: str, path: Path) -> None:
    """Draws one panel of differences, in the given order."""
    with style():
        longest = max(len(dot.label) for dot in dots)
        figure = Figure(figsize=(_width_for(longest), 0.7 + 0.2 * len(dots)), layout="constrained")
        axes = figure.subplots()
        _draw_intervals(axes, dots, colours((dot.label, dot.label) for dot in dots), SHORTEST_AXIS["nats"])
        axes.set_xlabel(spelled(x_label), wrap=True)
    save(figure, path)


def _width_for(label_length: int) -> float:
    return COLUMN if label_length <= MAX_LABEL else PAGE


def _dots(comparisons: Sequence[Comparison]) -> list[Dot]:
    """The baseline and the variants that have a difference, the best first."""
    scale, dots = scale_of(comparisons[0].cohort.task), []
    for comparison in comparisons:
        finding, label = comparison.finding, comparison.variant.label
        if comparison.is_baseline:
            dots.append(Dot(label, 0.0, (0.0, 0.0), True, "baseline"))
        elif finding is not None and finding.difference.mean is not None:
            dots.append(Dot.of(finding, label, scale.digits - 1, comparison.against))
    return sorted(dots, key=lambda dot: -scale.better * dot.mean)


def _draw_intervals(axes: Axes, dots: Sequence[Dot], colour_of: Mapping[str, str], shortest: float) -> None:
    """Draws differences with error bars. An interval far wider than the others ends in an arrow at the edge."""
    extents = [max(map(abs, dot.interval)) for dot in dots if any(dot.interval)] or [0.0]
    farthest_dot = max(abs(dot.mean) for dot in dots)
    farthest_bar = min(max(extents), MAX_AXIS_RATIO * median(extents))
    limit = 1.08 * max(shortest, farthest_dot, farthest_bar)
    axes.axvline(0.0, color=MUTED, linewidth=0.9)
    for y, (label, mean, (low, high), filled, text) in enumerate(dots):
        colour, errors = colour_of[label], [[mean - low], [high - mean]]
        fill = colour if filled else "white"
        axes.errorbar(mean, y, xerr=errors, color=colour, marker="o", markersize=5.5, capsize=2.5, markerfacecolor=fill)
        for end, edge, arrow in ((-low, -limit, "<"), (high, limit, ">")):
            if end > limit:
                axes.plot(edge, y, arrow, color=colour, markersize=5, clip_on=False)
        axes.text(1.04, y, spelled(text), transform=axes.get_yaxis_transform(), va="center", fontsize="small")
    axes.set_yticks(range(len(dots)), [spelled(dot.label) for dot in dots], fontsize="medium")
    axes.set(xlim=(-limit, limit), ylim=(len(dots) - 0.4, -0.6))
    axes.locator_params(axis="x", nbins=3)
    axes.grid(visible=False, axis="y")


def plot_profiles(variants: Sequence[TaskScores], baseline: str, colour_of: Mapping[str, str], path: Path) -> None:
    """Draws one model's performance profiles, with bands where there are enough seeds for an interval.

    After Agarwal et al. 2021 (arXiv:2108.13264), who normalise each task's scores before pooling them. Here, a score
    is normalised by subtracting the baseline's score for the same seed and task.
    """
    gains = {variant.label: variant.scores - variant.baseline for variant in variants if variant.baseline is not None}
    values = np.concatenate([[0.0], *(gain.ravel() for gain in gains.values())])
    margin = 0.03 * (np.ptp(values) or 1.0)
    x = np.linspace(values.min() - margin, values.max() + margin, 201)
    lines = [Line(label, colour_of[label], x, *performance_profile(gain, x)) for label, gain in gains.items()]
    lines.append(Line(baseline, MUTED, np.zeros(2), np.array([0.0, 1.0]), width=0.9))
    x_label = f"gain τ over {baseline} (points)"
    save(line_figure([LinePanel("", x_label, "share of gains above τ", lines)]), path)


def _validate_often(logs: Iterable[Rows]) -> bool:
    """Whether any run has enough validation losses for a curve. `logs` holds each run's logged rows."""
    return any(len(logged_losses(rows, "validation", "step").loss) >= MIN_CURVE_POINTS for rows in logs)


def plot_curves(
    runs: Sequence[Run],
    path: Path,
    against: Sequence[Resource] = ("tokens", "seconds"),
    chosen: Sequence[str] = (),
    colour_of: Mapping[str, str] | None = None,
) -> None:
    """Draws the runs' validation losses (thick) and training losses (thin), with a panel for each cost in `against`.

    If the runs have only a few validation losses, those are drawn as dots, and the training losses are the thick lines.
    Several seeds of one activation are drawn as their mean, with a band from the lowest to the highest seed. For a
    single run, the unsmoothed training loss is drawn too. `chosen` are the grid-searched keys (see `cohorts`).

    Raises BadInput if a run is not a pre-training run, or has logged no losses.
    """
    logs = {run.id: run.metrics() for run in runs}
    problems = [_why_not_drawable(run, logs[run.id]) for run in runs]
    if any(problems):
        raise BadInput(filter(None, problems))
    variants = named_variants(cohorts(runs, chosen))
    colour_of = {**variant_colours(variants.items()), **(colour_of or {})}
    as_dots = not _validate_often(logs.values())
    panels = []
    for spent in against:
        lines = []
        for name, variant in variants.items():
            of_variant = (*variant.runs.values(), *variant.repeats)
            finished = [run for run in of_variant if run.is_finished]
            unfinished = [run for run in of_variant if not run.is_finished]
            if finished:
                lines += _lines(name, colour_of[name], finished, logs, spent, as_dots)
            for run in unfinished:
                label = f"{name} (seed {run.seed}, {run.status})"
                for line in _lines(label, colour_of[name], [run], logs, spent, as_dots):
                    lines.append(line if line.label == VALIDATED else replace(line, style="--"))
        panels.append(_panel("", spent, sorted(lines, key=lambda line: line.label in KINDS)))
    save(line_figure(panels), path)


def plot_differences_over_training(comparisons: Sequence[Comparison], colour_of: Mapping[str, str], path: Path) -> None:
    """Draws each variant's loss minus its baseline's against tokens: training as a line, validation as dots.

    The runs of a pair see the same batches, so most of the noise in the training loss cancels in their difference.
    """
    lines, dots = [], []
    for comparison in comparisons:
        label, colour = comparison.variant.label, colour_of[comparison.variant.label]
        if comparison.against:
            label += f" minus {comparison.against}"
        line = mean_curve(label, colour, _paired_curves(comparison, "train"), skipped=0.0)
        lines.append(line if len(comparisons) <= MAX_BANDS else replace(line, band=None))
        dots.append(_validation_dots(colour, _paired_curves(comparison, "validation")))
    end = max(line.x.max(initial=0.0) for line in lines)
    zero = Line("", MUTED, np.array([0.0, end]), np.zeros(2), width=0.9)
    panel = _panel("", "tokens", [zero, *lines, *dots])
    save(line_figure([replace(panel, y_label="Δ loss (nats)")]), path)


def _paired_curves(comparison: Comparison, kind: LossKind) -> list[Curve]:
    """Returns the variant's loss minus the paired run's for each shared seed, at the token counts that both logged."""
    assert comparison.partner is not None
    differences = []
    for seed in sorted(comparison.variant.runs.keys() & comparison.partner.runs.keys()):
        curve = curves_of(comparison.variant.runs[seed], kind)["tokens"]
        partner = curves_of(comparison.partner.runs[seed], kind)["tokens"]
        tokens, indices, partner_indices = np.intersect1d(curve.spent, partner.spent, return_indices=True)
        if len(tokens):
            differences.append(Curve(tokens, curve.loss[indices] - partner.loss[partner_indices]))
    return differences


def _validation_dots(colour: str, curves: Sequence[Curve]) -> Line:
    """Returns a dot for each validation, averaged over seeds. The last dot averages each seed's final validation."""
    count = min((len(curve.loss) for curve in curves), default=0)
    numbers = [*range(count - 1), -1] if count else []  # with a time budget, the number of validations varies
    x = np.array([fmean(curve.spent[number] for curve in curves) for number in numbers])
    y = np.array([fmean(curve.loss[number] for curve in curves) for number in numbers])
    return Line(VALIDATED, colour, x, y, style="none")


DRAWN_COSTS: tuple[Resource, ...] = ("tokens", "flops")  # wall-clock time depends on the machine's other load


def plot_speedups(speedups: Sequence[Speedup], path: Path, kind: LossKind = "validation") -> None:
    """Draws a row of panels per model, with each variant's mean loss and a band over its seeds.

    A dashed line marks the baseline's final loss.
    """
    panels = []
    for cohort, of_model in grouped(speedups, lambda speedup: speedup.cohort).items():
        baseline = of_model[0].baseline
        variants = {baseline.label: baseline}
        variants |= {speedup.variant.label: speedup.variant for speedup in of_model}
        colour_of = variant_colours(variants.items())
        curves = {}  # by label, seed and resource
        for label, variant in variants.items():
            curves[label] = [curves_of(run, kind) for run in variant.runs.values()]
        for spent in DRAWN_COSTS:
            lines = []
            for label, seeds in curves.items():
                lines.append(mean_curve(label, colour_of[label], [seed[spent] for seed in seeds]))
            final = np.mean([seed[spent].loss[-1] for seed in curves[baseline.label]])
            x = np.concatenate([line.x for line in lines])
            ends = np.array([x.min(), x.max()]) if len(x) else np.zeros(2)
            target = Line("", colour_of[baseline.label], ends, np.full(2, final), style="--", width=0.8)
            panels.append(_panel(cohort.name, spent, [*lines, target]))
    save(line_figure(panels, len(DRAWN_COSTS)), path)


def loss_chart(cohort: Cohort, colour_of: Mapping[str, str]) -> dict[str, object]:
    """Returns the data of the HTML page's interactive chart of a model's losses.

    `lines` describes each activation's mean over seeds, followed by the individual seeds. A line's key "of" is the
    index of its activation. `train` and `validation` each hold the steps, followed by one column per line. Above
    MAX_POINTS points, training losses are averaged over nearby steps, and validation losses are subsampled. If
    `few_validations` is true, the chart initially shows the training loss.
    """
    means, seeds = [], []
    for number, variant in enumerate(cohort.variants):
        shared = {"colour": colour_of[variant.label], "of": number}
        means.append({"label": variant.label, **shared})
        if len(variant.runs) > 1:
            seeds += [{"label": f"{variant.label}, seed {run.seed}", **shared} for run in variant.runs.values()]
    columns = {"validation": _columns(cohort, "validation", "last"), "train": _columns(cohort, "train", "mean")}
    few_validations = not _validate_often(run.metrics() for run in cohort.runs)
    return {"lines": [*means, *seeds], "few_validations": few_validations, **columns}


def _columns(cohort: Cohort, kind: LossKind, reduction: str) -> list[Any]:
    """[steps, losses, losses, ...]; null where a run logged no loss at a step."""
    curves = {run.id: logged_losses(run.metrics(), kind, "step") for run in cohort.runs}
    by_step = {id_: pd.Series(dict(zip(*curve, strict=True)), dtype=float) for id_, curve in curves.items()}
    losses = pd.DataFrame(by_step).sort_index()
    group = np.arange(len(losses)) // max(1, math.ceil(len(losses) / MAX_POINTS))
    steps = losses.index.to_series().groupby(group).max()
    losses = losses.groupby(group).agg(reduction)
    means = [losses[[*variant.ids]].mean(axis=1, skipna=False) for variant in cohort.variants]
    seeds = [losses[id_] for variant in cohort.variants for id_ in variant.ids if len(variant.runs) > 1]
    return list(json.loads(pd.DataFrame([steps, *means, *seeds]).to_json(orient="values", double_precision=4)))


def _why_not_drawable(run: Run, rows: Rows) -> Problem | None:
    if run.kind != "pretrain":
        return Problem(f"run {run.id} is not a pre-training run", hint=f"it is a run of kind {run.kind}")
    if not any(row["kind"] == "train" for row in rows):
        return Problem(f"run {run.id} has logged no losses yet", hint=f"it is {run.status}")
    return None


def _lines(
    label: str, colour: str, runs: Sequence[Run], logs: Mapping[str, Rows], spent: Resource, as_dots: bool
) -> list[Line]:
    """Returns the loss curves of a variant's runs, from their logged rows in `logs`.

    With `as_dots`, validation losses are dots instead of a line.
    """

    def logged(run: Run, kind: LossKind) -> Curve:
        if spent != "flops":
            return logged_losses(logs[run.id], kind, spent)
        tokens, loss = logged_losses(logs[run.id], kind, "tokens")
        return Curve(tokens * float(run.info["model"]["flops_per_token"]), loss)

    training = [logged(run, "train") for run in runs]
    averaged = [Curve(curve.spent, smoothed(curve.loss)) for curve in training]
    validated = [curve for run in runs if len((curve := logged(run, "validation")).spent)]
    if as_dots:
        lines = [mean_curve(label, colour, averaged), _validation_dots(colour, validated)]
    else:
        lines = [mean_curve(SMOOTHED, colour, averaged, 0.8), mean_curve(label, colour, validated, 1.7)]
    if len(runs) == 1:
        lines.insert(0, mean_curve(RAW, f"{colour}60", training, 0.6))  # translucent
    return lines


def mean_curve(
    label: str, colour: str, curves: Sequence[Curve], width: float = 1.5, skipped: float = SKIPPED_FRACTION
) -> Line:
    """Returns the mean curve over a variant's seeds, without the first `skipped` fraction of training.

    Seeds can take different times, so they are averaged at equal fractions of their training. The line ends at their
    mean cost and their mean final loss.
    """
    if not curves:
        return Line(label, colour, np.empty(0), np.empty(0))
    fractions = [curve.spent / curve.spent[-1] for curve in curves]
    grid = np.unique(np.concatenate(fractions))
    grid = grid[grid >= max(skipped, *(each[0] for each in fractions))]
    losses = np.stack([np.interp(grid, each, curve.loss) for each, curve in zip(fractions, curves, strict=True)])
    return mean_line(label, colour, grid * fmean(curve.spent[-1] for curve in curves), losses, width)


def _panel(title: str, spent: str, lines: Sequence[Line]) -> LinePanel:
    """A panel of losses. The x axis uses the largest unit in which its maximum is at least 3."""
    longest = max((float(line.x[-1]) for line in lines if len(line.x)), default=1.0)
    unit, name = next((unit, name) for unit, name in UNITS[spent] if longest >= 3 * unit or unit == 1)
    return LinePanel(title, name, "loss (nats)", [replace(line, x=line.x / unit) for line in lines])
