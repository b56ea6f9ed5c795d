"""Rebuilds a run's activation functions before, during and after training, with histograms of their inputs.

A slot is a place in the model that holds an activation: one feed-forward block, or BERT's pooler.
"""

from collections.abc import Mapping
from dataclasses import dataclass

import numpy as np
import torch
from numpy.typing import NDArray
from safetensors import SafetensorError
from safetensors.numpy import load_file

from actbench.activations import Activation, curve
from actbench.activations.describe import normal_inputs
from actbench.analysis.grids import tuning_mode
from actbench.config.finetuning import trained_kinds
from actbench.config.model import ActivationSpec
from actbench.config.placement import find_copy
from actbench.config.reading.resolve import read_recorded_settings
from actbench.config.scale import create_scaled
from actbench.errors import BadInput, Problem
from actbench.store import Run
from actbench.store.schema import Activations, Coefficients, Slot

Array = NDArray[np.float64]

X: Array = -4 + 0.01 * np.arange(800, dtype=np.float64)  # the points at which curves are drawn
EDGES: Array = np.linspace(-4, 4, 65)  # bin edges of the input histograms


@dataclass(frozen=True)
class SlotCurve:
    """One slot's function at the points X, before and after training. Raises BadInput for infinities."""

    slot: str
    activation: str
    learnable: bool
    initial: Array
    final: Array
    inputs: Array | None = None  # the fraction of inputs in each bin of EDGES; None if the run has no sample of them
    whole_row: bool = False  # depends on the whole hidden vector, which is sampled from the run or else Gaussian

    def __post_init__(self) -> None:
        if not (np.isfinite(self.initial).all() and np.isfinite(self.final).all()):
            hint = "its coefficients may be too large"
            raise BadInput(Problem(f"the function of slot {self.slot} is infinite or undefined somewhere", hint=hint))


def slot_curves(run: Run) -> list[SlotCurve]:
    """Returns the curves of all of a run's slots, in the model's order.

    Raises BadInput when the run has no activations, or coefficients that do not fit their activation.
    """
    samples = input_samples(run)
    return [_slot_curve(run, slot, samples.get(slot["name"])) for slot in recorded_slots(run)]


def curves_over_training(run: Run, max_steps: int) -> dict[int, list[SlotCurve]]:
    """Returns the curves of all slots at step 0 and after every validation or epoch; `final` is that step's.

    Returns at most `max_steps` evenly spaced steps, including the first and the last. Raises BadInput as
    `slot_curves` does, and when the run logged no coefficients or only their summary statistics.
    """
    slots, samples = recorded_slots(run), input_samples(run)
    logged = {0: {}, **logged_coefficients(run)}
    steps = list(logged)
    evenly_spaced = np.linspace(0, len(steps) - 1, min(max_steps, len(steps))).round().astype(int)
    curves: dict[int, list[SlotCurve]] = {}
    for index in evenly_spaced:
        step = steps[index]
        curves[step] = []
        for slot in slots:
            at_step: Slot = {**slot, "final": _logged(run, slot, logged[step])}
            curves[step].append(_slot_curve(run, at_step, samples.get(slot["name"])))
    return curves


def recorded_slots(run: Run) -> list[Slot]:
    """Returns the slots of activations.json. Raises BadInput when the run has no such file or it is damaged."""
    if not run.file("activations.json").exists():
        hint = f"it is {run.status}; activations are written at the end of training"
        if not run.is_training:
            hint = f"it trained nothing: name its parent, {run.info.get('parent')}"
        raise BadInput(Problem(f"run {run.id} recorded no activations", hint=hint))
    return run.read("activations.json", Activations)["slots"]


def input_samples(run: Run) -> dict[str, NDArray[np.float32]]:
    """Returns the inputs of each slot on one batch, (R, F); nothing when the run has none. Raises BadInput."""
    name = "activation_inputs.safetensors"
    if not (run.folder / name).exists():  # a large file, which figures can do without
        return {}
    path = run.file(name)
    try:
        return load_file(path)
    except SafetensorError as error:
        raise BadInput(Problem(f"damaged: {error}", where=str(path))) from None


def logged_coefficients(run: Run) -> dict[int, dict[str, Coefficients]]:
    """Returns the coefficients in a run's metrics, by step and slot. Raises BadInput if it logged none."""
    by_step = {row["step"]: row["values"] for row in run.metrics() if row["kind"] == "coefficients"}
    if by_step:
        return by_step
    hint = "they are logged at every validation of pre-training, and after every epoch of fine-tuning"
    mode = tuning_mode(run)
    if run.info["model"]["activation_parameters"] == 0:
        hint = "its activations have none"
    elif "activation" not in trained_kinds(mode):
        hint = f"tune={mode} leaves them as they were"
    raise BadInput(Problem(f"run {run.id} logged no coefficients", hint=hint))


def _logged(run: Run, slot: Slot, values: Mapping[str, Coefficients]) -> Coefficients:
    """Returns a slot's coefficients in a metrics row; the initial ones where the row lacks the slot."""
    coefficients = values.get(slot["name"], slot["initial"])
    if any(isinstance(numbers, dict) for numbers in coefficients.values()):
        message = f"run {run.id}, slot {slot['name']}: individual coefficients were not logged"
        raise BadInput(Problem(message, hint="above a thousand, only their mean and standard deviation are logged"))
    return coefficients


def _slot_curve(run: Run, slot: Slot, sample: NDArray[np.float32] | None) -> SlotCurve:
    points = torch.from_numpy(X).float()
    rows = normal_inputs() if sample is None else torch.from_numpy(sample)
    initial = rebuild(run, slot, slot["initial"])
    final = rebuild(run, slot, slot["final"])
    with torch.no_grad():
        before = curve(initial, points, rows).double().numpy()
        after = curve(final, points, rows).double().numpy()
    inputs = None if sample is None else np.histogram(sample, EDGES)[0] / max(1, sample.size)
    name, learnable = slot["activation"]["name"], bool(slot["final"])
    return SlotCurve(slot["name"], name, learnable, before, after, inputs, final.whole_row)


def rebuild(run: Run, slot: Slot, coefficients: Coefficients) -> Activation:
    """Returns the slot's activation with these coefficients."""
    where = f"run {run.id}, slot {slot['name']}"
    recorded = {**slot["activation"], "name": find_copy(slot["activation"]["name"], run.file)}
    module = create_scaled(read_recorded_settings(recorded, ActivationSpec, where), slot.get("width"))
    expected = {name for name, _ in module.named_parameters()}
    if expected != set(coefficients):
        raise BadInput(f"{where}: coefficients {sorted(coefficients)}, expected {sorted(expected)}")
    try:
        state = {name: torch.tensor(value) for name, value in coefficients.items()}
        module.load_state_dict(state, strict=False)  # buffers are not recorded
    except (RuntimeError, TypeError, ValueError) as error:
        raise BadInput(f"{where}: {error}") from None
    return module.eval()
