"""The shapes of curves, and how far they are apart, on [-3, 3].

Every distance is the root mean square of the difference.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
from scipy.special import expit, ndtr

from actbench.analysis.curves import Array, SlotCurve, X
from actbench.analysis.model_curves import ModelCurves
from actbench.config.placement import LAYER
from actbench.errors import BadInput

REACH = 3.0  # curves are compared on [-3, 3]
COMPARED = np.abs(X) <= REACH + 1e-9
FLAT = 1e-6  # relative to a curve's largest value: smaller steps are rounding noise and count as flat
REFERENCES: dict[str, Callable[[Array], Array]] = {
    "gelu": lambda x: x * ndtr(x),
    "relu": lambda x: np.maximum(x, 0.0),
    "silu": lambda x: x * expit(x),
}


@dataclass(frozen=True)
class DistanceMap:
    """Distances (rows, columns), each row and column a slot or a model; NaN where a model lacks the slot."""

    title: str
    rows: tuple[str, ...]
    columns: tuple[str, ...]
    values: Array
    of_layers: float  # maximum over layers only, as the pooler's can be far larger; 0 without layers


def shape(y: Array) -> dict[str, Any]:
    """Returns the shape of a curve's values at the points X, as JSON data.

    `rises` and `falls` are fractions of the interval; the rest is flat. `turns` counts the changes of direction.
    `lowest` is the minimum, first reached at `lowest_at`. `nearest` is the closest of REFERENCES, and
    `distance` holds the RMS and maximum difference from each of them.
    """
    x, y = X[COMPARED], y[COMPARED]
    steps = np.diff(y)
    signs = np.where(np.abs(steps) > FLAT * np.abs(y).max(), np.sign(steps), 0.0)
    differences = {name: np.abs(y - reference(x)) for name, reference in REFERENCES.items()}
    rms = {name: float(np.sqrt(np.mean(difference**2))) for name, difference in differences.items()}
    return {
        "rises": float(np.mean(signs > 0)),
        "falls": float(np.mean(signs < 0)),
        "turns": int(np.count_nonzero(np.diff(signs[signs != 0]))),
        "lowest": float(y.min()),
        "lowest_at": float(x[y.argmin()]),
        "nearest": min(rms, key=rms.__getitem__),
        "distance": {name: {"rms": rms[name], "max": float(x.max())} for name, x in differences.items()},
    }


def drift_of(curve: SlotCurve) -> float:
    """Returns the distance of the learned function from the initial one."""
    return float(np.sqrt(np.mean((curve.final - curve.initial)[COMPARED] ** 2)))


def between_slots(model: ModelCurves, slots: Sequence[str]) -> DistanceMap:
    """Returns the pairwise distances between `slots`, skipping any that the model lacks."""
    slots = tuple(slot for slot in slots if slot in model.slots)
    values = _distances([_values(model, [slot]) for slot in slots])
    layers = [slot.startswith(LAYER) for slot in slots]
    return DistanceMap(model.label, slots, slots, values, _largest(values[layers][:, layers]))


def between_models(models: Sequence[ModelCurves], slots: Sequence[str]) -> list[DistanceMap]:
    """Returns the pairwise distances between models: first over all layers, if there are several, then per slot.

    Raises BadInput for fewer than two models, and where they do not have the same layers.
    """
    if len(models) < 2:
        raise BadInput("distances between models need at least two of them")
    layers = [slot for slot in slots if slot.startswith(LAYER)]
    if any(slot not in model.slots for model in models for slot in layers):
        raise BadInput("distances between models need models of as many layers")
    groups = {"All layers": layers} if len(layers) > 1 else {}
    maps = []
    for title, group in {**groups, **{slot: [slot] for slot in slots}}.items():
        present = [model for model in models if group[0] in model.slots]
        names = tuple(model.label for model in present)
        values = _distances([_values(model, group) for model in present])
        maps.append(DistanceMap(title, names, names, values, _largest(values) if group[0] in layers else 0.0))
    return maps


def drift(models: Sequence[ModelCurves], slots: Sequence[str]) -> DistanceMap:
    """Returns the distance from the initial curve, per model and slot."""
    values = np.array(
        [[drift_of(model.slots[slot]) if slot in model.slots else np.nan for slot in slots] for model in models]
    )
    layers = [slot.startswith(LAYER) for slot in slots]
    return DistanceMap("", tuple(model.label for model in models), tuple(slots), values, _largest(values[:, layers]))


def _values(model: ModelCurves, slots: Sequence[str]) -> Array:
    return np.concatenate([model.slots[slot].final[COMPARED] for slot in slots])


def _distances(curves: Sequence[Array]) -> Array:
    """Returns the distances (N, N) between N curves."""
    values = np.array(curves)
    return np.asarray(np.sqrt(((values[:, None] - values[None]) ** 2).mean(-1)))


def _largest(values: Array) -> float:
    return float(np.nanmax(values, initial=0.0))
