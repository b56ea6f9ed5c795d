"""Figures of learned activations, as in RAFT's paper: their curves, distances, and coefficients over training."""

import io
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Literal, NamedTuple

import numpy as np
from matplotlib.figure import Figure
from PIL import Image

from actbench.analysis.cohorts import cohorts, grouped, named_variants
from actbench.analysis.curves import EDGES, SlotCurve, X, curves_over_training, logged_coefficients, recorded_slots
from actbench.analysis.model_curves import BEFORE, PRETRAINED, ModelCurves, chosen_slots, distance, whole_row_notes
from actbench.config.placement import LAYER, POOLER
from actbench.errors import BadInput, Problem
from actbench.report.figures.drawing import (
    MUTED,
    PALETTE,
    HeatMap,
    Line,
    LinePanel,
    colours,
    figure_format,
    heat_figure,
    line_figure,
    progress_colours,
    save,
    shades,
    style,
)
from actbench.report.numbers import join, mean_and_sd, mean_sd
from actbench.report.tables.table import Table, number, text
from actbench.store import Run
from actbench.store.atomic import replacing

TYPICAL_RANGE = (-1.0, 4.1)  # the range of the fixed functions on [-4, 4]
MAX_INITIAL_CURVES = 3  # dotted curves in a panel: more would hide what was learned
MAX_LINES, MAX_PANELS, MAX_FRAMES = 40, 6, 60  # limits on the number of training steps that are drawn
FRAME_MS, LAST_MS, FRAME_DPI = 150, 2000, 90  # how long an animation shows a step, and the last one

AxisLimits = tuple[float, float]
Measure = Callable[[Sequence[ModelCurves], Sequence[str]], list[HeatMap]]  # (models, slots) -> distances


def plot_by_layer(models: Sequence[ModelCurves], path: Path, slots: Sequence[str] | None = None) -> None:
    """Draws a panel for each slot, or each of `slots`: every model's curve, initial curve (dotted) and inputs.

    Raises BadInput for a slot that no model has.
    """
    slots = chosen_slots(models, slots)
    # Models of one kind have shades of one colour.
    colour_of, kinds = colours((model.kind, model.activation) for model in models), [model.kind for model in models]
    shades_of = {kind: iter(shades(colour_of[kind], kinds.count(kind))) for kind in set(kinds)}
    save(_by_layer(models, slots, [next(shades_of[kind]) for kind in kinds], _y_limits(models, slots)), path)


def plot_by_model(models: Sequence[ModelCurves], path: Path, slots: Sequence[str] | None = None) -> None:
    """Draws one panel per model and one line per slot, darker for later layers. Raises as `plot_by_layer`."""
    save(_by_model(models, chosen_slots(models, slots)), path)


def plot_over_training(
    run: Run, path: Path, by: Literal["layer", "step"] = "layer", slots: Sequence[str] | None = None
) -> None:
    """Draws how the curves moved, from the coefficients that the run logged at its validations or epochs.

    By layer: one panel per slot, with its curves from light (early) to dark (late). By step: a strip with one
    panel per step and the layers overlaid. A .gif has one frame per step and one panel per slot. Raises BadInput
    for another suffix than svg, png, pdf and gif, for a run that logged no coefficients, and for an unknown slot.
    """
    animated = figure_format(path, animated=True) == "gif"
    if animated and by == "step":
        raise BadInput(Problem("a .gif shows one step after another, with one panel per layer", where=str(path)))
    start = PRETRAINED if run.kind == "finetune" else BEFORE
    max_steps = MAX_FRAMES if animated else MAX_LINES if by == "layer" else MAX_PANELS
    models = [
        ModelCurves({curve.slot: curve for curve in curves}, f"step {step:,}", "", run.activation, start, run.id)
        for step, curves in curves_over_training(run, max_steps).items()
    ]
    slots = chosen_slots(models, slots)
    ylim = _y_limits(models, slots)
    if animated:
        colour = list(colours([("", run.activation)]).values())
        _animate([_by_layer([model], slots, colour, ylim) for model in models], path)
    elif by == "step":
        save(_by_model(models, slots, per_row=len(models)), path)
    else:
        unnamed = [replace(model, label="") for model in models[1:-1]]  # the legend has the first and the last step
        save(_by_layer([models[0], *unnamed, models[-1]], slots, progress_colours(len(models)), ylim), path)


def plot_distances(
    measure: Measure, models: Sequence[ModelCurves], path: Path, slots: Sequence[str] | None = None
) -> list[HeatMap]:
    """Draws and returns the maps of `between_slots`, `between_models` or `drift`. Raises as `plot_by_layer`."""
    slots = chosen_slots(models, slots)
    maps = measure(models, slots)
    # The layers set the scale, as the pooler's distances can be far larger.
    vmax = _largest(measure(models, _layers(slots))) or _largest(maps) or 1.0
    heat = [HeatMap(_label(m.title), [*map(_label, m.rows)], [*map(_label, m.columns)], m.values) for m in maps]
    title = "RMS difference on [−3, 3]" + (f" to: {initial_label(models)}" if measure is drift else "")
    save(heat_figure(heat, title, vmax, whole_row_notes(models)), path)
    return maps


def between_slots(models: Sequence[ModelCurves], slots: Sequence[str]) -> list[HeatMap]:
    """Returns for each model the pairwise distances between those of `slots` that it has."""
    curves = [
        (model.label, {slot: model.slots[slot].final for slot in slots if slot in model.slots}) for model in models
    ]
    return [_pairwise(label, by_slot) for label, by_slot in curves if by_slot]


def between_models(models: Sequence[ModelCurves], slots: Sequence[str]) -> list[HeatMap]:
    """Returns the pairwise distances between models: first over all layers, if there are several, then per slot.

    Raises BadInput for fewer than two models, and where they do not have the same layers.
    """
    if len(models) < 2:
        raise BadInput("distances between models need at least two of them")
    layers = _layers(slots)
    if any(slot not in model.slots for model in models for slot in layers):
        raise BadInput("distances between models need models of as many layers")
    groups = ({"All layers": layers} if len(layers) > 1 else {}) | {slot: [slot] for slot in slots}
    return [
        _pairwise(title, {m.label: np.array([m.slots[s].final for s in group]) for m in models if group[0] in m.slots})
        for title, group in groups.items()
    ]


def drift(models: Sequence[ModelCurves], slots: Sequence[str]) -> list[HeatMap]:
    """Returns one map of the distances from the initial curve, by model and slot; NaN where a model lacks the slot."""
    curves = [[model.slots.get(slot) for slot in slots] for model in models]
    values = np.array([[distance(curve.final, curve.initial) if curve else np.nan for curve in row] for row in curves])
    return [HeatMap("", [model.label for model in models], slots, values)]


def panel_title(slot: str) -> str:
    """A slot's name for readers: layers count from 1, as in the papers."""
    match = re.fullmatch(r"layers\.(\d+)(?:\.(.+))?", slot)
    if match is None:
        return slot.capitalize()
    return f"Layer {int(match[1]) + 1}" + (f", {match[2]}" if match[2] else "")


def initial_label(models: Sequence[ModelCurves]) -> str:
    """What the models' initial curves are, as in "before training"."""
    return " or ".join(sorted({model.start for model in models}))


def _by_layer(
    models: Sequence[ModelCurves], slots: Sequence[str], colour_of: Sequence[str], ylim: Mapping[str, AxisLimits]
) -> Figure:
    panels = []
    for slot in slots:
        shown = [(model, colour) for model, colour in zip(models, colour_of, strict=True) if slot in model.slots]
        curves = [(model.label, colour, model.slots[slot]) for model, colour in shown]
        inputs = {
            c.inputs.tobytes(): Line("", colour, EDGES, c.inputs) for _, colour, c in curves if c.inputs is not None
        }
        panel = _panel(panel_title(slot), curves, initial_label(models), ylim[slot])
        panels.append(replace(panel, inputs=list(inputs.values())))
    return line_figure(panels)


def _by_model(models: Sequence[ModelCurves], slots: Sequence[str], per_row: int | None = None) -> Figure:
    layers = _layers(slots)
    colour_of = dict(zip(layers, progress_colours(len(layers)), strict=True))
    ylim = _y_limits(models, slots)[(layers or slots)[0]]
    panels = []
    for model in models:
        curves = [(panel_title(s), colour_of.get(s, MUTED), model.slots[s]) for s in slots if s in model.slots]
        if curves:
            panels.append(_panel(model.label, curves, initial_label(models), ylim))
    return line_figure(panels, per_row)


def _panel(title: str, curves: Sequence[tuple[str, str, SlotCurve]], start: str, ylim: AxisLimits) -> LinePanel:
    """A panel of (label, colour, curve). Initial curves are dotted, and grey where several are the same."""
    dotted: dict[bytes, Line] = {}
    for _, colour, curve in curves:
        if curve.learnable:
            key = curve.initial.tobytes()
            dotted[key] = Line(start, MUTED if key in dotted else colour, X, curve.initial, style=":", width=1.1)
    learned = [Line(label, colour, X, curve.final, width=1.3) for label, colour, curve in curves]
    shown = dotted.values() if len(dotted) <= MAX_INITIAL_CURVES else ()
    return LinePanel(title, "input", "", [*learned, *shown], ylim=ylim)


def _y_limits(models: Sequence[ModelCurves], slots: Sequence[str]) -> dict[str, AxisLimits]:
    """Each slot's vertical range. Layers share one, so that they can be compared."""
    layers = _layers(slots)
    return {slot: _y_range(models, layers if slot in layers else [slot]) for slot in slots}


def _y_range(models: Sequence[ModelCurves], slots: Sequence[str]) -> AxisLimits:
    """Returns limits that show the curves where 99 % of the inputs fall; elsewhere, only within TYPICAL_RANGE."""
    curves = [model.slots[slot] for model in models for slot in slots if slot in model.slots]
    values = np.concatenate([part for c in curves for part in (c.final[_input_range(c)], c.final.clip(*TYPICAL_RANGE))])
    margin = 0.06 * (float(np.ptp(values)) or 1.0)
    return float(values.min()) - margin, float(values.max()) + margin


def _input_range(curve: SlotCurve) -> slice:
    """The points among which 99 % of the inputs fall; all where no inputs are known."""
    if curve.inputs is None or not curve.inputs.any():
        return slice(None)
    low, high = np.searchsorted(X, np.interp((0.005, 0.995), np.cumsum(curve.inputs) / curve.inputs.sum(), EDGES[1:]))
    return slice(int(low), int(high) + 1)


def _layers(slots: Sequence[str]) -> list[str]:
    return [slot for slot in slots if slot.startswith(LAYER)]


def _label(slot_or_label: str) -> str:
    return panel_title(slot_or_label) if slot_or_label.startswith(LAYER) or slot_or_label == POOLER else slot_or_label


def _pairwise(title: str, curves: Mapping[str, Any]) -> HeatMap:
    values = np.array([[distance(a, b) for b in curves.values()] for a in curves.values()])
    return HeatMap(title, list(curves), list(curves), values)


def _largest(maps: Sequence[HeatMap]) -> float:
    return max((float(np.nanmax(heat.values, initial=0.0)) for heat in maps), default=0.0)


def _animate(figures: Sequence[Figure], path: Path) -> None:
    """Writes one frame per figure; the last is shown longer."""
    frames = []
    for figure in figures:
        picture = io.BytesIO()
        with style():
            figure.savefig(picture, format="png", dpi=FRAME_DPI)
        frames.append(Image.open(picture).convert("RGB"))
    durations = [FRAME_MS] * (len(frames) - 1) + [LAST_MS]
    path.parent.mkdir(parents=True, exist_ok=True)
    with replacing(path) as temporary:
        frames[0].save(temporary, "gif", save_all=True, append_images=frames[1:], duration=durations, loop=0)


class Trajectory(NamedTuple):
    """One coefficient of one slot of a run: its value at every step it was logged, the first before training.

    `activation` is the variant's unique name. Where a slot has several sets of coefficients, a value is their mean.
    """

    activation: str
    run: str
    slot: str
    coefficient: str
    steps: list[int]
    values: list[float]


def trajectories(runs: Sequence[Run]) -> list[Trajectory]:
    """Returns the runs' coefficients, in the order of variants, seeds and slots.

    Raises BadInput for a run that logged none, or different ones at different steps.
    """
    paths: list[Trajectory] = []
    for name, variant in named_variants(cohorts(runs)).items():
        for run in variant.runs.values():
            try:
                paths += _trajectories_of(name, run)
            except (KeyError, TypeError, ValueError) as error:
                message = f"damaged: the coefficients of one step do not fit those of another ({error!r})"
                raise BadInput(Problem(message, str(run.folder / "metrics.jsonl"))) from None
    return paths


def plot_coefficients(paths: Sequence[Trajectory], file: Path) -> None:
    """Draws one panel per variant and slot, with one colour per coefficient and one line per seed."""
    panels = []
    for variant, of_variant in grouped(paths, lambda path: path.activation).items():
        names = list(dict.fromkeys(path.coefficient for path in of_variant))
        palette = PALETTE if len(names) <= len(PALETTE) else progress_colours(len(names))
        for slot, of_slot in grouped(of_variant, lambda path: path.slot).items():
            lines = []
            for path in of_slot:
                colour = palette[names.index(path.coefficient)]
                lines.append(Line(path.coefficient, colour, np.array(path.steps), np.array(path.values), width=1.1))
            panels.append(LinePanel(f"{variant}, {panel_title(slot).lower()}", "step", "value", lines))
    save(line_figure(panels), file)


def coefficients_table(paths: Sequence[Trajectory]) -> Table:
    """One row per variant, slot and coefficient: its value before and after training, and the change, over seeds."""
    rows, groups = [], grouped(paths, lambda path: (path.activation, path.slot, path.coefficient))
    for (variant, slot, name), seeds in groups.items():
        first, last = ([path.values[end] for path in seeds] for end in (0, -1))
        where = {"activation": variant, "slot": slot, "coefficient": name, "seeds": len(seeds)}
        values = {"first": mean_sd(first), "last": mean_sd(last), "moved": mean_sd(np.subtract(last, first))}
        rows.append({**where, **values, "runs": [path.run for path in seeds]})
    ends = join(f"{step:,}" for step in sorted({path.steps[-1] for path in paths}))
    note = f"First: before training, or where it was logged first; last: after {ends} steps."
    columns = [text("activation"), text("slot"), text("coefficient"), number("seeds")]
    columns += [number(title, show=mean_and_sd(4)) for title in ("first", "last", "moved")]
    return Table.of("coefficients", "Coefficients over training, mean ± sd over seeds", columns, rows, [note])


def _trajectories_of(variant: str, run: Run) -> Iterator[Trajectory]:
    rows = logged_coefficients(run)
    slots = {slot["name"]: slot for slot in recorded_slots(run)} if run.manifest is not None else {}
    for slot, parameters in next(iter(rows.values())).items():
        recorded: Mapping[str, Any] = slots.get(slot, {"activation": run.info["recipe"]["model"]["activation"]})
        several_sets = recorded["activation"].get("sharing", "layer") != "layer"  # they lie along the first axis
        for name, first in parameters.items():
            shape = () if isinstance(first, Mapping) else np.shape(first)[several_sets:]
            size = shape[-1] if shape else 1
            logged = {step: values[slot][name] for step, values in rows.items()}
            if name in recorded.get("initial", {}):
                logged = {0: recorded["initial"][name], **logged}
            history = [  # a set of many coefficients is logged by its mean
                [value["mean"]] if isinstance(value, Mapping) else np.reshape(value, (-1, size)).mean(0)
                for value in logged.values()
            ]
            for index, values in enumerate(np.array(history, dtype=float).T):
                indexed = f"{name}[{index}]" if size > 1 else name
                yield Trajectory(variant, run.id, slot, indexed, list(logged), values.tolist())
