"""The function that each layer of a run has learned, with a sample of the layer's inputs."""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property

import numpy as np
import torch
from torch import Tensor

from actbench.activations import Activation, curve
from actbench.analysis.curves import input_samples, rebuild, recorded_slots
from actbench.config.placement import LAYER, short_name
from actbench.errors import BadInput, Problem
from actbench.store import Run

POINTS = 1024  # quantiles of a layer's inputs, so that fits and errors are weighted by the input density


@dataclass(frozen=True)
class Learned:
    """One layer's function after training. `rows` (R, F) are a sample of its inputs."""

    slot: str
    module: Activation
    rows: Tensor

    @cached_property
    def x(self) -> Tensor:
        """The quantiles (POINTS,) of the layer's inputs, in fp64."""
        return torch.from_numpy(np.quantile(self.rows.double().numpy(), (np.arange(POINTS) + 0.5) / POINTS))

    @torch.no_grad()
    def at(self, x: Tensor) -> Tensor:
        """Evaluates the activation as a scalar function, averaged over channels.

        If the activation normalises its input, the norms are fixed at their means over `rows`.
        """
        return curve(self.module, x.float(), self.rows).double()


def learned_functions(runs: Sequence[Run]) -> list[list[Learned]]:
    """For each run, its layers' functions. Raises BadInput unless all runs have learned the same kind of function."""
    by_run = [_of_run(run) for run in runs]
    names = {short_name(run.activation) for run in runs}
    if len(names) > 1:
        hint = "give runs of one activation"
        raise BadInput(Problem(f"the runs have different activations: {', '.join(sorted(names))}", hint=hint))
    if len({layer.module.gated for layers in by_run for layer in layers}) > 1:
        raise BadInput("some layers are gated and others are not, so no single function can represent them all")
    return by_run


def _of_run(run: Run) -> list[Learned]:
    slots = [slot for slot in recorded_slots(run) if slot["name"].startswith(LAYER)]
    if all(slot["final"] == slot["initial"] for slot in slots):
        why = "its coefficients did not move" if any(slot["final"] for slot in slots) else "it has no coefficients"
        hint = "give runs of a learnable activation, such as raf or poly_norm"
        raise BadInput(Problem(f"the activation learned nothing: {why}", run.id, hint=hint))
    samples = input_samples(run)
    layers = []
    for slot in slots:
        if slot["name"] in samples:  # the batch may not have reached an expert
            rows = torch.from_numpy(samples[slot["name"]])
            layers.append(Learned(slot["name"], rebuild(run, slot, slot["final"]), rows))
    if not layers:
        hint = "they weight the fit; an exported archive may omit activation_inputs.safetensors"
        raise BadInput(Problem("the run kept no sample of its layers' inputs", run.id, hint=hint))
    if any(layer.module.gated and not _is_linear_in_value(layer) for layer in layers):
        raise BadInput(
            Problem("its gate is not of the form f(gate) * value, so no scalar function can represent it", run.id)
        )
    return layers


@torch.no_grad()
def _is_linear_in_value(layer: Learned) -> bool:
    gate, value = layer.rows, layer.rows.flip(-1)
    with_unit_value = layer.module(gate.clone(), torch.ones_like(value))
    return torch.allclose(layer.module(gate.clone(), value.clone()), with_unit_value * value, rtol=1e-3, atol=1e-5)
