"""The learned activations as in RAFT's figures: by layer, by model with its layers overlaid, and over training."""

from __future__ import annotations

import io
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Literal

import numpy as np
from matplotlib.figure import Figure
from PIL import Image

from actbench.analysis.curves import SlotCurve, curves_over_training
from actbench.analysis.model_curves import BEFORE, PRETRAINED, ModelCurves, chosen_slots, whole_row_notes
from actbench.analysis.shapes import DistanceMap, between_models, between_slots, drift
from actbench.config.placement import LAYER, POOLER
from actbench.errors import BadInput, Problem
from actbench.report.figures import (
    MUTED,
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
from actbench.store import Run
from actbench.store.atomic import replacing

USUAL = (-1.0, 4.1)  # the range of the fixed functions on [-4, 4]
MAX_STARTS = 3  # dotted curves in a panel: more would hide what was learned
LINES, COLUMNS, FRAMES = 40, 6, 60  # steps drawn at most in a panel, in a strip, in an animation
FRAME_MS, LAST_MS, FRAME_DPI = 150, 2000, 90  # how long an animation shows a step, and the last one

Limits = tuple[float, float]


def plot_by_layer(models: Sequence[ModelCurves], path: Path, slots: Sequence[str] | None = None) -> None:
    """Draws a panel for each slot, or each of `slots`: every model's curve, its start, dotted, and its inputs.

    Raises BadInput for a slot that no model has.
    """
    slots = chosen_slots(models, slots)
    # Models of one kind have shades of one colour.
    colour_of, kinds = colours((model.kind, model.activation) for model in models), [model.kind for model in models]
    shades_of = {kind: iter(shades(colour_of[kind], kinds.count(kind))) for kind in set(kinds)}
    save(_by_layer(models, slots, [next(shades_of[kind]) for kind in kinds], _limits(models, slots)), path)


def plot_by_model(models: Sequence[ModelCurves], path: Path, slots: Sequence[str] | None = None) -> None:
    """Draws one panel per model and one line per slot, darker for later layers. Raises as above."""
    save(_by_model(models, chosen_slots(models, slots)), path)


def plot_over_training(
    run: Run, path: Path, by: Literal["layer", "step"] = "layer", slots: Sequence[str] | None = None
) -> None:
    """Draws how the curves moved, from the coefficients that the run logged at its validations or epochs.

    By layer: one panel per slot, with its curves from light (early) to dark (late). By step: a strip with one
    panel per step and the layers overlaid. A .gif has one frame per step and one panel per slot. Raises BadInput
    for another suffix than svg, png, pdf and gif, for a run that logged no coefficients, and for an unknown slot.
    """
    moving = figure_format(path, moving=True) == "gif"
    if moving and by == "step":
        raise BadInput(Problem("a .gif shows one step after another, a panel a layer", where=str(path)))
    start = PRETRAINED if run.kind == "finetune" else BEFORE
    models = [
        ModelCurves({curve.slot: curve for curve in curves}, f"step {step:,}", "", run.activation, start, run.id)
        for step, curves in curves_over_training(run, FRAMES if moving else LINES if by == "layer" else COLUMNS).items()
    ]
    slots = chosen_slots(models, slots)
    limits = _limits(models, slots)
    if moving:
        colour = list(colours([("", run.activation)]).values())
        _animate([_by_layer([model], slots, colour, limits) for model in models], path)
    elif by == "step":
        save(_by_model(models, slots, per_row=len(models)), path)
    else:
        unnamed = [replace(model, label="") for model in models[1:-1]]  # the legend has the first and the last step
        save(_by_layer([models[0], *unnamed, models[-1]], slots, progress_colours(len(models)), limits), path)


def plot_distances(
    models: Sequence[ModelCurves], path: Path, by: Literal["layer", "model"], slots: Sequence[str] | None = None
) -> list[DistanceMap]:
    """Draws and returns the distances between each model's layers, or between the models at each layer.

    Raises BadInput for an unknown slot, and for models that cannot be compared.
    """
    slots = chosen_slots(models, slots)
    if by == "layer":
        maps = between_models(models, slots)
    else:
        maps = [between_slots(model, slots) for model in models if not model.slots.keys().isdisjoint(slots)]
    _plot_maps(maps, "RMS difference on [−3, 3]", models, path)
    return maps


def plot_drift(models: Sequence[ModelCurves], path: Path, slots: Sequence[str] | None = None) -> DistanceMap:
    """Draws and returns how far each model's (row) layers (columns) are from their start. Raises as above."""
    distances = drift(models, chosen_slots(models, slots))
    _plot_maps([distances], f"RMS difference on [−3, 3] to: {starts(models)}", models, path)
    return distances


def panel_title(slot: str) -> str:
    """A slot's name for readers: layers count from 1, as in the papers."""
    match = re.fullmatch(r"layers\.(\d+)(?:\.(.+))?", slot)
    if match is None:
        return slot.capitalize()
    number, rest = int(match[1]) + 1, match[2]
    return f"Layer {number}, {rest}" if rest else f"Layer {number}"


def starts(models: Sequence[ModelCurves]) -> str:
    """What the models' initial curves are, as in "before training"."""
    return " or ".join(sorted({model.start for model in models}))


def _by_layer(
    models: Sequence[ModelCurves], slots: Sequence[str], colour_of: Sequence[str], limits: Mapping[str, Limits]
) -> Figure:
    panels = []
    for slot in slots:
        shown = [(model, colour) for model, colour in zip(models, colour_of, strict=True) if slot in model.slots]
        curves = [(model.label, colour, model.slots[slot]) for model, colour in shown]
        inputs = {c.inputs.fractions.tobytes(): (c.inputs, colour) for _, colour, c in curves if c.inputs is not None}
        panel = _panel(panel_title(slot), curves, starts(models), limits[slot])
        panels.append(replace(panel, inputs=list(inputs.values())))
    return line_figure(panels)


def _by_model(models: Sequence[ModelCurves], slots: Sequence[str], per_row: int | None = None) -> Figure:
    layers = [slot for slot in slots if slot.startswith(LAYER)]
    colour_of = dict(zip(layers, progress_colours(len(layers)), strict=True))
    limits = _limits(models, slots)[(layers or slots)[0]]
    panels = []
    for model in models:
        curves = [(panel_title(s), colour_of.get(s, MUTED), model.slots[s]) for s in slots if s in model.slots]
        if curves:
            panels.append(_panel(model.label, curves, starts(models), limits))
    return line_figure(panels, per_row)


def _panel(title: str, curves: Sequence[tuple[str, str, SlotCurve]], start: str, limits: Limits) -> LinePanel:
    """A panel of (label, colour, curve). Initial curves are dotted, and grey where several are the same."""
    dotted: dict[bytes, Line] = {}
    for _, colour, curve in curves:
        if curve.learnable:
            key = curve.initial.tobytes()
            dotted[key] = Line(start, MUTED if key in dotted else colour, curve.x, curve.initial, style=":", width=1.1)
    learned = [Line(label, colour, curve.x, curve.final, width=1.3) for label, colour, curve in curves]
    shown = dotted.values() if len(dotted) <= MAX_STARTS else ()
    return LinePanel(title, "input", "", [*learned, *shown], limits=limits)


def _limits(models: Sequence[ModelCurves], slots: Sequence[str]) -> dict[str, Limits]:
    """Each slot's vertical range. Layers share one, so that they compare."""
    layers = [slot for slot in slots if slot.startswith(LAYER)]
    return {slot: _range(models, layers if slot in layers else [slot]) for slot in slots}


def _range(models: Sequence[ModelCurves], slots: Sequence[str]) -> Limits:
    """Holds the learned curves wherever 99 % of the inputs fall, and elsewhere their part in the usual range."""
    curves = [model.slots[slot] for model in models for slot in slots if slot in model.slots]
    values = np.concatenate([part for c in curves for part in (c.final[_frequent(c)], c.final.clip(*USUAL))])
    margin = 0.06 * (float(np.ptp(values)) or 1.0)
    return float(values.min()) - margin, float(values.max()) + margin


def _frequent(curve: SlotCurve) -> slice:
    """The points among which 99 % of the inputs fall; all where no inputs are known."""
    if curve.inputs is None or not curve.inputs.fractions.any():
        return slice(None)
    reached = np.cumsum(curve.inputs.fractions) / curve.inputs.fractions.sum()
    low, high = np.searchsorted(curve.x, np.interp((0.005, 0.995), reached, curve.inputs.edges[1:]))
    return slice(int(low), int(high) + 1)


def _plot_maps(maps: Sequence[DistanceMap], measure: str, models: Sequence[ModelCurves], path: Path) -> None:
    def name(slot_or_label: str) -> str:
        is_slot = slot_or_label.startswith(LAYER) or slot_or_label == POOLER
        return panel_title(slot_or_label) if is_slot else slot_or_label

    heat = [HeatMap(name(m.title), [*map(name, m.rows)], [*map(name, m.columns)], m.values) for m in maps]
    darkest = max(m.of_layers for m in maps) or max(float(np.nanmax(m.values, initial=0.0)) for m in maps)
    save(heat_figure(heat, measure, darkest or 1.0, whole_row_notes(models)), path)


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
