"""Collects the activation curves of several models, from runs or coefficient files, and describes their shapes.

A slot is an activation site in the model: one feed-forward block, or BERT's pooler.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import TypedDict

import numpy as np
import torch
from scipy.special import expit, ndtr

from actbench.activations import Activation, create
from actbench.activations.functions.coefficients import Entry, matching, read
from actbench.analysis.curves import Array, SlotCurve, X, slot_curves
from actbench.analysis.labels import labels
from actbench.config.finetuning import COEFFICIENT_SETTINGS
from actbench.config.placement import LAYER, POOLER, format_slots, has_custom_block, short_name
from actbench.errors import BadInput, Problem, unknown_name_hint
from actbench.store import Run

BEFORE, PRETRAINED, LIKE_GELU = "before training", "pre-trained", "GELU-like init"
IN_RANGE = np.abs(X) <= 3 + 1e-9  # curves are compared on [-3, 3]
FLAT = 1e-6  # relative to a curve's largest value: smaller steps are rounding noise and count as flat
REFERENCES = {"gelu": X * ndtr(X), "relu": np.maximum(X, 0.0), "silu": X * expit(X)}


@dataclass(frozen=True)
class ModelCurves:
    """The curves of a run, or of a coefficient file's model, by slot."""

    slots: dict[str, SlotCurve]
    label: str  # unique among the models shown
    kind: str  # an activation or a task; models of one kind have one colour
    activation: str  # determines the colour; empty when colouring by task
    start: str  # describes the `initial` curves
    run: str = ""  # empty for a file's model


def curves_of_runs(runs: Sequence[Run]) -> list[ModelCurves]:
    """Returns the runs' curves. Runs of one activation fine-tuned on different tasks are labelled by task.

    Raises BadInput for a run that recorded no activations.
    """
    tasks = [str(run.task) if run.kind == "finetune" else "" for run in runs]
    has_one_activation = len(set(labels(runs, COEFFICIENT_SETTINGS))) == 1
    by_task = has_one_activation and len(set(tasks)) > 1 and all(tasks)
    kinds = tasks if by_task else labels(runs)
    names = [kind if task in ("", kind) else f"{kind}, {task}" for kind, task in zip(kinds, tasks, strict=True)]
    models = []
    for run, kind, label in zip(runs, kinds, _unique_labels(runs, names), strict=True):
        slots = {curve.slot: curve for curve in slot_curves(run)}
        if has_custom_block(run.recipe.model) and not any(slot.startswith(LAYER) for slot in slots):
            raise BadInput(Problem("a custom feed-forward block has no curve to draw", run.id))
        if not slots:
            raise BadInput(Problem("has no feed-forward blocks, and so no activations to draw", run.id))
        activation = "" if by_task else run.activation
        start = PRETRAINED if run.kind == "finetune" else BEFORE
        models.append(ModelCurves(slots, label, kind, activation, start, run.id))
    return models


def _unique_labels(runs: Sequence[Run], names: list[str]) -> list[str]:
    """Returns the runs' names if they are distinct. Otherwise it adds their seeds or, if need be, their IDs."""
    seeds = [f"seeds {run.seed}/{run.info['finetune_seed']}" if run.task else f"seed {run.seed}" for run in runs]
    with_seeds = [f"{name}, {of_run}" for name, of_run in zip(names, seeds, strict=True)]
    with_ids = [f"{name}, {run.id}" for name, run in zip(names, runs, strict=True)]
    return next((each for each in (names, with_seeds) if len(set(each)) == len(runs)), with_ids)


def curves_of_files(references: Sequence[str], pretrained: str | None = None) -> list[ModelCurves]:
    """Reads curves from coefficient files. A reference is FILE.json or FILE.json:MODEL, where MODEL may contain *.

    The initial curve is the GELU approximation, or comes from `pretrained`, FILE.json:MODEL. Raises BadInput for a
    file that cannot be read or does not have the model.
    """
    try:
        references = [name for reference in references for name in matching(reference)]
        models = [read(reference) for reference in references]
        start_name, start_entries = read(pretrained) if pretrained else ("", [])
    except ValueError as error:
        raise BadInput(str(error)) from None
    names = [name for name, _ in models]
    initial = {curve.slot: curve.final for curve in coefficient_curves(start_entries)}
    results = []
    for reference, (name, entries) in zip(references, models, strict=True):
        label = name if names.count(name) == 1 else reference
        curves = coefficient_curves(entries)
        if pretrained:
            missing = [curve.slot for curve in curves if curve.slot not in initial]
            if missing:
                raise BadInput(Problem(f"{start_name} lacks {format_slots(missing)} of {label}", where="--pretrained"))
            curves = [replace(curve, initial=initial[curve.slot]) for curve in curves]
        slots = {curve.slot: curve for curve in curves}
        results.append(ModelCurves(slots, label, label, "raf", PRETRAINED if pretrained else LIKE_GELU))
    return results


def coefficient_curves(entries: Sequence[Entry]) -> list[SlotCurve]:
    """Returns each entry's curve; its initial curve is the GELU approximation with the same version and degrees.

    A single entry applies to every layer. Several entries map to the layers in order. If their number is odd, the last
    entry belongs to the pooler.
    """
    slots = [f"{LAYER}{i}" for i in range(len(entries))]
    if len(entries) == 1:
        slots = ["every layer"]
    elif len(entries) % 2:
        slots[-1] = POOLER
    curves = []
    for slot, entry in zip(slots, entries, strict=True):
        of_same_form = partial(create, "raf", version=entry.version, degrees=entry.degrees)
        learned = of_same_form(numerator=entry.numerator, denominator=entry.denominator)
        curves.append(SlotCurve(slot, "raf", True, _values(of_same_form()), _values(learned)))
    return curves


def chosen_slots(models: Sequence[ModelCurves], names: Sequence[str] | None = None) -> list[str]:
    """Returns the named slots; by default every layer and any other learnable slot.

    Raises BadInput, suggesting the closest match, for a name that no model has.
    """
    curves = [curve for model in models for curve in model.slots.values()]
    slots = list(dict.fromkeys(curve.slot for curve in curves))
    for name in names or ():
        if name not in slots:
            raise BadInput(Problem(f"there is no slot '{name}'", where="--slot", hint=unknown_name_hint(name, slots)))
    if names:
        return list(dict.fromkeys(names))
    learnable = {curve.slot for curve in curves if curve.learnable}
    return [slot for slot in slots if slot.startswith(LAYER) or slot in learnable]


def whole_row_notes(models: Sequence[ModelCurves]) -> list[str]:
    """Returns notes on activations that depend on the whole hidden vector, saying which inputs their curves assume."""
    notes = []
    for curve in (curve for model in models for curve in model.slots.values() if curve.whole_row):
        subject = f"{short_name(curve.activation)}: each output depends on the whole hidden vector"
        rows = "standard normal inputs" if curve.inputs is None else "each layer's inputs on one batch"
        notes.append(f"{subject}; the curve uses the mean norms of {rows}.")
    return list(dict.fromkeys(notes))


def distance(a: Array, b: Array) -> float:
    """Returns the root mean square difference of two curves, or two stacks of curves, on [-3, 3]."""
    return float(np.sqrt(np.mean((a - b)[..., IN_RANGE].ravel() ** 2)))


class Distance(TypedDict):
    """The root mean square difference and the largest difference of two curves."""

    rms: float
    max: float


class Shape(TypedDict):
    """The shape of a curve on [-3, 3]."""

    rises: float  # a fraction of the interval, as is `falls`; the rest is flat
    falls: float
    turns: int  # changes of direction
    lowest: float
    lowest_at: float  # the first x at which the minimum is reached
    nearest: str  # the name of the closest of REFERENCES
    distance: dict[str, Distance]


def shape(curve: Array) -> Shape:
    """Returns the shape of a curve, which is given by its values at the points X."""
    x, y = X[IN_RANGE], curve[IN_RANGE]
    steps = np.diff(y)
    signs = np.where(np.abs(steps) > FLAT * np.abs(y).max(), np.sign(steps), 0.0)
    distances: dict[str, Distance] = {
        name: {"rms": distance(curve, reference), "max": float(np.abs(y - reference[IN_RANGE]).max())}
        for name, reference in REFERENCES.items()
    }
    return {
        "rises": float(np.mean(signs > 0)),
        "falls": float(np.mean(signs < 0)),
        "turns": int(np.count_nonzero(np.diff(signs[signs != 0]))),
        "lowest": float(y.min()),
        "lowest_at": float(x[y.argmin()]),
        "nearest": min(distances, key=lambda name: distances[name]["rms"]),
        "distance": distances,
    }


def _values(module: Activation) -> Array:
    with torch.no_grad():
        values: Array = module.double().eval()(torch.from_numpy(X)).numpy()
    return values
