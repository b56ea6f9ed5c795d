"""Figures of loss curves. A variant is the runs of one activation in one model."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from statistics import fmean

import numpy as np

from actbench.analysis.cohorts import cohorts, named_variants
from actbench.analysis.losses import Curve, LossKind, Resource, loss_curve
from actbench.analysis.results import Results
from actbench.analysis.rows import Comparison, Setup, runs_of
from actbench.errors import BadInput, Problem
from actbench.report.figures.colours import activation_colours, variant_colours
from actbench.report.figures.drawing import Line, LinePanel, line_figure, mean_line, save
from actbench.store import Run

SKIPPED_FRACTION = 0.2  # the start of training is not drawn: the initial drop would dwarf all differences
MAX_BANDS = 6  # more would hide each other, and the lines
UNITS = {
    "tokens": ((1e9, "tokens (billions)"), (1e6, "tokens (millions)"), (1e3, "tokens (thousands)"), (1, "tokens")),
    "seconds": ((3600, "training time (hours)"), (60, "training time (minutes)"), (1, "training time (seconds)")),
    "flops": ((1e18, "EFLOPs"), (1e15, "PFLOPs"), (1e12, "TFLOPs"), (1, "FLOPs")),
}


def plot_curves(
    runs: Sequence[Run],
    path: Path,
    against: Sequence[Resource] = ("tokens", "seconds"),
    chosen: Sequence[str] = (),
) -> None:
    """Draws the runs' training losses as lines and validation losses as dots, with a panel for each cost in `against`.

    Several seeds of one activation are drawn as their mean, with a band from the lowest to the highest seed. `chosen`
    are the grid-searched keys (see `cohorts`).

    Raises BadInput if a run is not a pre-training run, or has logged no losses.
    """
    if problems := list(filter(None, map(_why_not_drawable, runs))):
        raise BadInput(problems)
    variants = named_variants(cohorts(runs, chosen))
    colour_of = variant_colours(variants.items())
    panels = []
    for spent in against:
        lines: list[Line] = []
        for name, variant in variants.items():
            of_variant = (*variant.runs.values(), *variant.repeats)
            if finished := [run for run in of_variant if run.is_finished]:
                lines += _loss_lines(name, colour_of[name], finished, spent)
            for run in of_variant:
                if not run.is_finished:
                    line, dots = _loss_lines(f"{name} (seed {run.seed}, {run.status})", colour_of[name], [run], spent)
                    lines += [replace(line, style="--"), dots]
        panels.append(_panel("", spent, lines))
    save(line_figure(panels), path)


def plot_training(results: Results, models: Sequence[Setup], path: Path) -> None:
    """Draws a row for each model: the activations' losses against tokens, and their differences from the baseline."""
    colour_of, has_pairs = activation_colours(results), any(each.pairs for each in results.pretraining)
    panels = []
    for setup in models:
        lines: list[Line] = []
        for label, runs in results.finished_runs(setup).items():
            lines += _loss_lines(label, colour_of[label], runs, "tokens")
        panels.append(_panel(setup.model, "tokens", lines))
        if has_pairs:
            paired = [each for each in results.pretraining if each.setup == setup and each.role == "baseline"]
            panel = _panel(setup.model, "tokens", _difference_lines(paired, colour_of))
            panels.append(replace(panel, y_label="Δ loss (nats)", marks_zero=True))
    save(line_figure(panels, per_row=2), path)


def _loss_lines(label: str, colour: str, runs: Sequence[Run], spent: Resource) -> tuple[Line, Line]:
    line = mean_curve(label, colour, [loss_curve(run, "train", spent) for run in runs])
    dots = _validation_dots(colour, [loss_curve(run, "validation", spent) for run in runs])
    is_drawn = dots.x >= SKIPPED_FRACTION * dots.x.max(initial=0.0)
    return line, replace(dots, x=dots.x[is_drawn], y=dots.y[is_drawn])


def _difference_lines(comparisons: Sequence[Comparison], colour_of: Mapping[str, str]) -> list[Line]:
    """The runs of a pair see the same batches, so most of the noise in the training loss cancels in the difference."""
    lines = []
    for each in comparisons:
        line = mean_curve("", colour_of[each.activation], _paired_curves(each, "train"), skipped=0.0)
        lines.append(line if len(comparisons) <= MAX_BANDS else replace(line, band=None))
        lines.append(_validation_dots(colour_of[each.activation], _paired_curves(each, "validation")))
    return lines


def _paired_curves(comparison: Comparison, kind: LossKind) -> list[Curve]:
    """Returns each pair's difference in loss, at the token counts that both runs logged."""
    sides = comparison.observations, comparison.baseline_observations
    runs, baseline_runs = ({run.seed: run for run in runs_of(side)} for side in sides)
    differences = []
    for seed in sorted(runs.keys() & baseline_runs.keys()):
        curve, partner = (loss_curve(run, kind) for run in (runs[seed], baseline_runs[seed]))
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
    return Line("validation", colour, x, y, style="none")


DRAWN_COSTS: tuple[Resource, ...] = ("tokens", "flops")  # wall-clock time depends on the machine's other load


def plot_against_cost(results: Results, path: Path, kind: LossKind) -> None:
    """Draws a row of panels for each model that has a comparison. A dashed line marks the baseline's final loss."""
    colour_of = activation_colours(results)
    panels = []
    for setup in dict.fromkeys(each.setup for each in results.pretraining if each.pairs):
        runs = results.finished_runs(setup)
        baseline = next(iter(runs))
        for spent in DRAWN_COSTS:
            curves = {label: [loss_curve(run, kind, spent) for run in runs[label]] for label in runs}
            lines = [mean_curve(label, colour_of[label], curves[label]) for label in runs]
            x = np.unique(np.concatenate([line.x for line in lines]))
            target = Line("", colour_of[baseline], x, np.repeat(lines[0].y[-1:], len(x)), style="--", width=0.8)
            panels.append(_panel(setup.model, spent, [*lines, target]))
    save(line_figure(panels, len(DRAWN_COSTS)), path)


def _why_not_drawable(run: Run) -> Problem | None:
    if run.kind != "pretrain":
        return Problem(f"run {run.id} is not a pre-training run", hint=f"it is a run of kind {run.kind}")
    if not any(row["kind"] == "train" for row in run.metrics()):
        return Problem(f"run {run.id} has logged no losses yet", hint=f"it is {run.status}")
    return None


def mean_curve(label: str, colour: str, curves: Sequence[Curve], skipped: float = SKIPPED_FRACTION) -> Line:
    """Returns the mean curve over a variant's seeds, without the first `skipped` fraction of training.

    Seeds can take different times, so they are averaged at equal fractions of their training. The line ends at their
    mean cost and their mean final loss.
    """
    curves = [curve for curve in curves if len(curve.loss)]
    if not curves:
        return Line(label, colour, np.empty(0), np.empty(0))
    fractions = [curve.spent / curve.spent[-1] for curve in curves]
    grid = np.unique(np.concatenate(fractions))
    grid = grid[grid >= max(skipped, *(each[0] for each in fractions))]
    losses = np.stack([np.interp(grid, each, curve.loss) for each, curve in zip(fractions, curves, strict=True)])
    return mean_line(label, colour, grid * fmean(curve.spent[-1] for curve in curves), losses)


def _panel(title: str, spent: str, lines: Sequence[Line]) -> LinePanel:
    """A panel of losses. The x axis uses the largest unit in which its maximum is at least 3."""
    longest = max((float(line.x[-1]) for line in lines if len(line.x)), default=1.0)
    unit, name = next((unit, name) for unit, name in UNITS[spent] if longest >= 3 * unit or unit == 1)
    return LinePanel(title, name, "loss (nats)", [replace(line, x=line.x / unit) for line in lines])
