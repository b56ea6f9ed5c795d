"""Draws the activations that `actbench.swap` has put into somebody's model."""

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
from actbench.analysis.curves import EDGES, SlotCurve, X
from actbench.analysis.model_curves import BEFORE, ModelCurves
from actbench.errors import BadInput, Problem
from actbench.report.figures.activations import plot_by_layer


def plot_swapped(model: nn.Module, path: Path, sample: Any) -> None:
    """See `actbench.plot_activations`."""
    with evaluating(model):
        slots = [slot for slot in all_slots(model) if record_of(slot.get()) and not slot.is_set_aside]
    if not slots:
        raise BadInput(Problem("the model has no swapped activation", hint="call actbench.swap or actbench.restore"))
    inputs = {} if sample is None else observe(model, sample, slots).inputs
    titles = _titles([slot.name for slot in slots])
    curves = {
        title: _slot_curve(title, slot.get(), inputs.get(slot)) for title, slot in zip(titles, slots, strict=True)
    }
    name = " and ".join(dict.fromkeys(each.activation for each in curves.values()))
    plot_by_layer([ModelCurves(curves, name, name, name, BEFORE)], path, titles)


def _titles(names: list[str]) -> list[str]:
    """The report's names for layers, each with what its number alone does not say, such as "decoder"."""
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
def _slot_curve(title: str, activation: Activation, inputs: Tensor | None) -> SlotCurve:
    activation = copy_on_cpu(activation, torch.float32).eval()
    points = torch.from_numpy(X).float()
    rows = normal_inputs() if inputs is None else inputs
    final = curve(activation, points, rows).double().numpy()
    coordinates = coordinates_of(activation)
    if coordinates is not None:
        coordinates.offset.zero_()
    initial = curve(activation, points, rows).double().numpy()
    histogram = None if inputs is None else np.histogram(inputs.numpy(), EDGES)[0] / inputs.numel()
    return SlotCurve(title, activation.name, coordinates is not None, initial, final, histogram, activation.whole_row)
