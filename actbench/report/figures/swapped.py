"""Draws the activations of a model in memory, whether `actbench.swap` inserted them or its recipe specified them."""

from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from actbench.activations import Activation, curve
from actbench.activations.describe import normal_inputs
from actbench.activations.swapping.coordinates import coordinates_of
from actbench.activations.swapping.observation import evaluating, observe
from actbench.activations.swapping.record import record_of
from actbench.activations.swapping.slots import all_slots, copy_on_cpu
from actbench.activations.whitening import recorded_inputs
from actbench.analysis.curves import EDGES, SlotCurve, X
from actbench.analysis.model_curves import BEFORE, ModelCurves
from actbench.config.placement import POOLER
from actbench.errors import BadInput, Problem
from actbench.report.figures.activations import plot_by_layer

Pairs = dict[str, tuple[Activation, Activation]]  # activation site -> (current activation, initial activation)


def plot_swapped(model: nn.Module, path: Path, sample: Any, of_recipe: Pairs) -> None:
    """See `actbench.plot_activations`."""
    curves = _swapped_curves(model, sample) or _recipes_curves(model, sample, of_recipe)
    if not curves:
        raise BadInput(Problem("the model has no swapped activation", hint="call actbench.swap or actbench.restore"))
    name = " and ".join(dict.fromkeys(each.activation for each in curves.values()))
    plot_by_layer([ModelCurves(curves, name, name, name, BEFORE)], path, list(curves))


def _swapped_curves(model: nn.Module, sample: Any) -> dict[str, SlotCurve]:
    with evaluating(model):
        slots = [slot for slot in all_slots(model) if record_of(slot.get()) and not slot.is_set_aside]
    if not slots:
        return {}
    inputs = {} if sample is None else observe(model, sample, slots).inputs
    titles = _titles([slot.name for slot in slots])
    return {title: _slot_curve(title, slot.get(), inputs.get(slot)) for title, slot in zip(titles, slots, strict=True)}


def _recipes_curves(model: nn.Module, sample: Any, pairs: Pairs) -> dict[str, SlotCurve]:
    with torch.no_grad(), recorded_inputs({slot: activation for slot, (activation, _) in pairs.items()}) as samples:
        if sample is not None:
            observe(model, sample, [])
    curves = {}
    for slot, (activation, start) in pairs.items():
        if slot != POOLER or list(activation.parameters()):
            inputs = samples[slot][0].cpu() if slot in samples else None
            curves[slot] = _slot_curve(slot, activation, inputs, start)
    return curves


def _titles(names: list[str]) -> list[str]:
    """Turns module names into layer titles. A title keeps any distinguishing part of the path, such as "decoder"."""
    paths = [name.split(".") for name in names]
    common = set(paths[0]).intersection(*paths)
    titles = []
    for path in paths:
        number = next((part for part in path if part.isdigit()), None)
        if number is None:
            return names
        path.remove(number)
        rest = [part for part in path if part not in common]
        titles.append(".".join(["layers", number, *rest]))
    return titles if len(set(titles)) == len(names) else names


@torch.no_grad()
def _slot_curve(
    title: str, activation: Activation, inputs: Tensor | None, start: Activation | None = None
) -> SlotCurve:
    activation = copy_on_cpu(activation, torch.float32).eval()
    points = torch.from_numpy(X).float()
    rows = normal_inputs() if inputs is None else inputs
    final = curve(activation, points, rows).double().numpy()
    coordinates = coordinates_of(activation)
    if coordinates is not None:
        coordinates.offset.zero_()
    is_learnable = bool(list(activation.parameters())) if start else coordinates is not None
    initial = curve((start or activation).eval(), points, rows).double().numpy()
    histogram = None if inputs is None else np.histogram(inputs.numpy(), EDGES)[0] / inputs.numel()
    return SlotCurve(title, activation.name, is_learnable, initial, final, histogram, activation.whole_row)
