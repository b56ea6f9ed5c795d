"""Figures of learned activations, as in RAFT's paper: their curves, and the distances between them.

A "slot" is the name of an activation site, such as "layers.0" or "pooler".
"""

import io
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Literal

import numpy as np
from matplotlib.figure import Figure
from PIL import Image

from actbench.analysis.curves import EDGES, Array, SlotCurve, X, curves_over_training
from actbench.analysis.model_curves import BEFORE, PRETRAINED, ModelCurves, chosen_slots, distance, whole_row_notes
from actbench.config.placement import LAYER, POOLER
from actbench.errors import BadInput, Problem
from actbench.report.figures.colours import MUTED, colours, progress_colours, shades
from actbench.report.figures.drawing import (
    HeatMap,
    Line,
    LinePanel,
    figure_format,
    heat_figure,
    line_figure,
    save,
    style,
)
from actbench.store import Run
from actbench.store.atomic import replacing

TYPICAL_RANGE = (-1.0, 4.1)  # the range of the fixed functions on [-4, 4]
CHANNELS = "range over channels (line: mean)"
MAX_INITIAL_CURVES = 3  # dotted curves in a panel: more would hide what was learned
MAX_LINES, MAX_PANELS, MAX_FRAMES = 40, 6, 60  # limits on the number of training steps that are drawn
FRAME_MS, LAST_MS, FRAME_DPI = 150, 2000, 90  # how long an animation shows a step, and the last one

AxisLimits = tuple[float, float]
Measure = Callable[[Sequence[ModelCurves], Sequence[str]], list[HeatMap]]  # (models, slots) -> distances


def plot_by_layer(models: Sequence[ModelCurves], path: Path, slots: Sequence[str] | None = None) -> None:
    """Draws a panel for each layer, or only for `slots`.

    A panel shows each model's curve, its initial curve (dotted), and a histogram of its inputs.

    Raises BadInput if no model has one of the `slots`.
    """
    slots = chosen_slots(models, slots)
    # Models of one kind have shades of one colour.
    colour_of = colours((model.kind, model.activation) for model in models)
    kinds = [model.kind for model in models]
    shades_of = {kind: iter(shades(colour_of[kind], kinds.count(kind))) for kind in set(kinds)}
    model_colours = [next(shades_of[kind]) for kind in kinds]
    save(_by_layer(models, slots, model_colours, _y_limits(models, slots)), path)


def plot_by_model(models: Sequence[ModelCurves], path: Path, slots: Sequence[str] | None = None) -> None:
    """Draws one panel per model and one line per layer, darker for later layers.

    Each panel has its own y axis, because on a shared axis a cubic function would make the other curves look flat.
    Raises BadInput if no model has one of the `slots`.
    """
    slots = chosen_slots(models, slots)
    save(line_figure([panel for model in models for panel in _model_panels([model], slots)]), path)


def plot_over_training(
    run: Run, path: Path, by: Literal["layer", "step"] = "layer", slots: Sequence[str] | None = None
) -> None:
    """Draws how the curves changed over training, from the coefficients logged at each validation or epoch.

    With `by="layer"`, each layer has a panel, with curves from light (early) to dark (late). With `by="step"`, each
    step has a panel, with the layers overlaid. A .gif has one frame per step and one panel per layer.

    Raises BadInput if the suffix is not svg, png, pdf or gif, if the run logged no coefficients, or if one of the
    `slots` is unknown.
    """
    animated = figure_format(path, animated=True) == "gif"
    if animated and by == "step":
        raise BadInput(Problem("a .gif shows one step after another, with one panel per layer", where=str(path)))
    start = PRETRAINED if run.kind == "finetune" else BEFORE
    max_steps = MAX_LINES if by == "layer" else MAX_PANELS
    if animated:
        max_steps = MAX_FRAMES
    models = []
    for step, curves in curves_over_training(run, max_steps).items():
        by_slot = {curve.slot: curve for curve in curves}
        models.append(ModelCurves(by_slot, f"step {step:,}", "", run.activation, start, run.id))
    slots = chosen_slots(models, slots)
    ylim = _y_limits(models, slots)
    if animated:
        colour = list(colours([("", run.activation)]).values())
        _animate([_by_layer([model], slots, colour, ylim) for model in models], path)
    elif by == "step":
        save(line_figure(_model_panels(models, slots), per_row=len(models)), path)
    else:
        unnamed = [replace(model, label="") for model in models[1:-1]]  # the legend has the first and the last step
        save(_by_layer([models[0], *unnamed, models[-1]], slots, progress_colours(len(models)), ylim), path)


def plot_distances(
    measure: Measure, models: Sequence[ModelCurves], path: Path, slots: Sequence[str] | None = None
) -> list[HeatMap]:
    """Draws and returns the heat maps of `measure`, which is `between_slots`, `between_models` or `drift`.

    Raises BadInput if no model has one of the `slots`.
    """
    slots = chosen_slots(models, slots)
    maps = measure(models, slots)
    # Only the layers set the colour scale, because the pooler's distances can be far larger.
    vmax = _largest(measure(models, _layers(slots))) or _largest(maps) or 1.0
    title = "RMS difference on [−3, 3]"
    if measure is drift:
        title += f" to: {initial_label(models)}"
    save(heat_figure([_with_readable_labels(heat) for heat in maps], title, vmax, whole_row_notes(models)), path)
    return maps


def between_slots(models: Sequence[ModelCurves], slots: Sequence[str]) -> list[HeatMap]:
    """Returns a heat map for each model, with the pairwise distances between its curves at `slots`."""
    maps = []
    for model in models:
        curves = {slot: model.slots[slot].final for slot in slots if slot in model.slots}
        if curves:
            maps.append(_pairwise(model.label, curves))
    return maps


def between_models(models: Sequence[ModelCurves], slots: Sequence[str]) -> list[HeatMap]:
    """Returns the pairwise distances between models: first over all layers, if there are several, then per layer.

    Raises BadInput for fewer than two models, or if the models do not have the same layers.
    """
    if len(models) < 2:
        raise BadInput("distances between models need at least two models")
    layers = _layers(slots)
    if any(slot not in model.slots for model in models for slot in layers):
        raise BadInput("distances between models need models with the same number of layers")
    groups = {"All layers": layers} if len(layers) > 1 else {}
    groups |= {slot: [slot] for slot in slots}
    maps = []
    for title, group in groups.items():
        stacks = {}
        for model in models:
            if group[0] in model.slots:
                stacks[model.label] = np.array([model.slots[slot].final for slot in group])
        maps.append(_pairwise(title, stacks))
    return maps


def drift(models: Sequence[ModelCurves], slots: Sequence[str]) -> list[HeatMap]:
    """Returns one heat map of each curve's distance from its initial curve, by model and layer; NaN if missing."""
    values = np.full((len(models), len(slots)), np.nan)
    for row, model in enumerate(models):
        for column, slot in enumerate(slots):
            if slot in model.slots:
                values[row, column] = distance(model.slots[slot].final, model.slots[slot].initial)
    return [HeatMap("", [model.label for model in models], slots, values)]


def panel_title(slot: str) -> str:
    """Returns the display name of an activation site. Layers are counted from 1, as in the papers."""
    match = re.fullmatch(r"layers\.(\d+)(?:\.(.+))?", slot)
    if match is None:
        return slot.capitalize()
    return f"Layer {int(match[1]) + 1}" + (f", {match[2]}" if match[2] else "")


def initial_label(models: Sequence[ModelCurves]) -> str:
    """Returns the label of the models' initial curves, as in "before training"."""
    return " or ".join(sorted({model.start for model in models}))


def _by_layer(
    models: Sequence[ModelCurves], slots: Sequence[str], colour_of: Sequence[str], ylim: Mapping[str, AxisLimits]
) -> Figure:
    panels = []
    for slot in slots:
        shown = [(model, colour) for model, colour in zip(models, colour_of, strict=True) if slot in model.slots]
        curves = [(model.label, colour, model.slots[slot]) for model, colour in shown]
        inputs = {}  # equal histograms are drawn once
        for _, colour, curve in curves:
            if curve.inputs is not None:
                inputs[curve.inputs.tobytes()] = Line("", colour, EDGES, curve.inputs)
        panel = _panel(panel_title(slot), curves, initial_label(models), ylim[slot])
        panels.append(replace(panel, inputs=list(inputs.values())))
    return line_figure(panels)


def _model_panels(models: Sequence[ModelCurves], slots: Sequence[str]) -> list[LinePanel]:
    layers = _layers(slots)
    colour_of = dict(zip(layers, progress_colours(len(layers)), strict=True))
    panels = []
    for model in models:
        present = [slot for slot in slots if slot in model.slots]
        curves = [(panel_title(slot), colour_of.get(slot, MUTED), model.slots[slot]) for slot in present]
        if curves:
            ylim = _y_range(models, _layers(present) or present)
            panels.append(_panel(model.label, curves, initial_label(models), ylim))
    return panels


def _panel(title: str, curves: Sequence[tuple[str, str, SlotCurve]], start: str, ylim: AxisLimits) -> LinePanel:
    """Returns a panel of (label, colour, curve). Initial curves are dotted, and grey if several are identical."""
    dotted: dict[bytes, Line] = {}
    for _, colour, curve in curves:
        if curve.learnable:
            key = curve.initial.tobytes()
            dotted[key] = Line(start, MUTED if key in dotted else colour, X, curve.initial, style=":", width=1.1)
    learned = [Line(label, colour, X, curve.final, curve.channels, width=1.3) for label, colour, curve in curves]
    shown = dotted.values() if len(dotted) <= MAX_INITIAL_CURVES else ()
    band_label = CHANNELS if any(line.band for line in learned) else ""
    return LinePanel(title, "input x", "f(x)", [*learned, *shown], ylim=ylim, band_label=band_label)


def _y_limits(models: Sequence[ModelCurves], slots: Sequence[str]) -> dict[str, AxisLimits]:
    """Returns the y limits of each activation site. All layers share theirs, so that they can be compared."""
    layers = _layers(slots)
    return {slot: _y_range(models, layers if slot in layers else [slot]) for slot in slots}


def _y_range(models: Sequence[ModelCurves], slots: Sequence[str]) -> AxisLimits:
    """Returns y limits that show each curve in full over the range that holds 99% of its inputs.

    Outside that range, a curve can widen the limits only as far as TYPICAL_RANGE.
    """
    curves = [model.slots[slot] for model in models for slot in slots if slot in model.slots]
    where_inputs_fall = [y[_input_range(curve)] for curve in curves for y in curve.channels or [curve.final]]
    elsewhere = [curve.final.clip(*TYPICAL_RANGE) for curve in curves]
    values = np.concatenate(where_inputs_fall + elsewhere)
    margin = 0.06 * (float(np.ptp(values)) or 1.0)
    return float(values.min()) - margin, float(values.max()) + margin


def _input_range(curve: SlotCurve) -> slice:
    """Returns the slice of X that covers 99% of the inputs, or all of X if the inputs are unknown."""
    if curve.inputs is None or not curve.inputs.any():
        return slice(None)
    cumulative = np.cumsum(curve.inputs) / curve.inputs.sum()
    quantiles = np.interp((0.005, 0.995), cumulative, EDGES[1:])
    low, high = np.searchsorted(X, quantiles)
    return slice(int(low), int(high) + 1)


def _layers(slots: Sequence[str]) -> list[str]:
    return [slot for slot in slots if slot.startswith(LAYER)]


def _with_readable_labels(heat: HeatMap) -> HeatMap:
    return HeatMap(_label(heat.title), list(map(_label, heat.rows)), list(map(_label, heat.columns)), heat.values)


def _label(slot_or_label: str) -> str:
    return panel_title(slot_or_label) if slot_or_label.startswith(LAYER) or slot_or_label == POOLER else slot_or_label


def _pairwise(title: str, curves: Mapping[str, Array]) -> HeatMap:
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
