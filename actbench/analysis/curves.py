"""Rebuilds a run's activation functions before, during and after training, with histograms of their inputs.

A slot is an activation site in the model: one feed-forward block, or BERT's pooler.
"""

from collections.abc import Mapping
from copy import deepcopy
from dataclasses import dataclass

import numpy as np
import torch
from numpy.typing import NDArray
from safetensors import SafetensorError, safe_open
from safetensors.numpy import load_file

from actbench.activations import Activation, curve
from actbench.activations.custom.faults import changes_buffers
from actbench.activations.describe import normal_inputs
from actbench.activations.options import SMALL_WIDTH
from actbench.activations.registry import is_built_in
from actbench.analysis.grids import tuning_mode
from actbench.config.finetuning import trained_kinds
from actbench.config.model import ActivationSpec
from actbench.config.placement import EXPERT, POOLER, find_copy
from actbench.config.reading.resolve import read_recorded_settings
from actbench.config.scale import create_scaled
from actbench.errors import BadInput, Problem
from actbench.store import Run
from actbench.store.archive import WEIGHTS
from actbench.store.installed_code import check_installed_code
from actbench.store.schema import Activations, Coefficients, Slot

Array = NDArray[np.float64]

X: Array = -4 + 0.01 * np.arange(800, dtype=np.float64)  # the points at which curves are drawn
EDGES: Array = np.linspace(-4, 4, 65)  # bin edges of the input histograms


@dataclass(frozen=True)
class SlotCurve:
    """One slot's function at the points X, before and after training. Raises BadInput for inf or NaN."""

    slot: str
    activation: str
    learnable: bool
    initial: Array
    final: Array
    inputs: Array | None = None  # the fraction of inputs in each bin of EDGES; None if the run has no sample of them
    whole_row: bool = False  # depends on the whole hidden vector; drawn with the run's inputs, or else Gaussian ones
    channels: tuple[Array, Array] | None = None  # the lowest and highest value of any channel; `final` is their mean

    def __post_init__(self) -> None:
        if not (np.isfinite(self.initial).all() and np.isfinite(self.final).all()):
            hint = "its coefficients may be too large"
            raise BadInput(
                Problem(f"the activation function of {self.slot} is infinite or undefined somewhere", hint=hint)
            )


def slot_curves(run: Run) -> list[SlotCurve]:
    """Returns the curves of all of a run's slots, in the model's order.

    Raises BadInput when the run has no activations, or coefficients that do not fit their activation.
    """
    samples = input_samples(run)
    return [_slot_curve(run, slot, samples.get(slot["name"])) for slot in recorded_slots(run)]


def curves_over_training(run: Run, max_steps: int) -> dict[int, list[SlotCurve]]:
    """Returns the curves of all slots at step 0 and after every validation or epoch, keyed by step.

    Each curve's `final` holds the function at that step. At most `max_steps` evenly spaced steps are returned,
    including the first and the last. Raises BadInput in the same cases as `slot_curves`, and also if the run logged no
    coefficients or only their summary statistics, or if training changed a buffer.
    """
    slots, samples = recorded_slots(run), input_samples(run)
    logged = {0: {}, **logged_coefficients(run)}
    steps = list(logged)
    evenly_spaced = np.linspace(0, len(steps) - 1, min(max_steps, len(steps))).round().astype(int)
    for slot in slots:
        _check_constant_buffers(run, slot)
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
            hint = f"it is not a training run: name its parent, {run.info.get('parent')}"
        raise BadInput(Problem(f"run {run.id} recorded no activations", hint=hint))
    return run.read("activations.json", Activations)["slots"]


def input_samples(run: Run) -> dict[str, NDArray[np.float32]]:
    """Returns each slot's inputs on one batch, (R, F); empty if the run saved none. Raises BadInput if damaged."""
    name = "activation_inputs.safetensors"
    if not (run.folder / name).exists():  # this file is large, so it is optional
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
        hint = f"tune={mode} keeps them frozen"
    raise BadInput(Problem(f"run {run.id} logged no coefficients", hint=hint))


def _logged(run: Run, slot: Slot, values: Mapping[str, Coefficients]) -> Coefficients:
    """Returns a slot's coefficients from one logged step, or its initial coefficients if that step has none for it."""
    coefficients = values.get(slot["name"], slot["initial"])
    if any(isinstance(numbers, dict) for numbers in coefficients.values()):
        message = f"run {run.id}, slot {slot['name']}: individual coefficients were not logged"
        raise BadInput(Problem(message, hint="above a thousand, only their mean and standard deviation are logged"))
    return coefficients


def _slot_curve(run: Run, slot: Slot, sample: NDArray[np.float32] | None) -> SlotCurve:
    points = torch.from_numpy(X).float()
    rows = normal_inputs() if sample is None else torch.from_numpy(sample)
    initial = _before_training(run, slot)
    final = rebuild(run, slot, slot["final"])
    with torch.no_grad():
        before = curve(initial, points, rows).double().numpy()
        after = curve(final, points, rows).double().numpy()
    inputs = None if sample is None else np.histogram(sample, EDGES)[0] / max(1, sample.size)
    learnable = bool(slot["final"]) or not _have_same_buffers(initial, final)
    name, band = slot["activation"]["name"], _range_over_channels(final, points)
    return SlotCurve(slot["name"], name, learnable, before, after, inputs, final.whole_row, band)


@torch.no_grad()
def _range_over_channels(module: Activation, points: torch.Tensor) -> tuple[Array, Array] | None:
    if module.whole_row or module.block_width is None or not module.differs_by_channel:
        return None
    k, c = module.matched_scale
    values = c * module.channel_curves(k * points).double().numpy()
    return (values.min(1), values.max(1)) if np.ptp(values, axis=1).any() else None


def rebuild(run: Run, slot: Slot, coefficients: Coefficients) -> Activation:
    """Returns the slot's activation with these coefficients, and with its buffers as they were after training."""
    module = _with_coefficients(run, slot, coefficients)
    _load_buffers(module, run, slot, of=run)
    return module


def _before_training(run: Run, slot: Slot) -> Activation:
    """Returns the slot's activation as it was before this run's training.

    Fine-tuning and continued pre-training start with the parent's buffers, unless they swap the activation.
    """
    module = _with_coefficients(run, slot, slot["initial"])
    if run.parent_id and _has_own_buffers(module, run, slot):
        parent = Run(run.folder.parent / run.parent_id)
        if not parent.is_finished or _has_activation(parent, slot):
            _load_buffers(module, run, slot, of=parent)
    return module


def _has_activation(run: Run, slot: Slot) -> bool:
    return any((each["name"], each["activation"]) == (slot["name"], slot["activation"]) for each in recorded_slots(run))


def _has_own_buffers(module: Activation, run: Run, slot: Slot) -> bool:
    """Whether the module is a user's activation with buffers. The buffers of built-in activations are constant."""
    return bool(list(module.buffers())) and not is_built_in(find_copy(slot["activation"]["name"], run.file))


def _load_buffers(module: Activation, run: Run, slot: Slot, of: Run) -> None:
    """Loads the module's buffers from the weights of the run `of`.

    Raises BadInput if those weights are missing and the activation changes its buffers in training.
    """
    if not _has_own_buffers(module, run, slot):
        return
    if (of.folder / WEIGHTS).exists():
        prefix = _prefix_in_weights(slot["name"])
        with safe_open(of.file(WEIGHTS), framework="pt") as weights:
            keys = weights.keys()
            for name, buffer in module.named_buffers():
                for key in keys:
                    if f".{key}".endswith(f".{prefix}.{name}"):  # a fine-tuned model has another prefix before it
                        buffer.detach().copy_(weights.get_tensor(key))
    elif changes_buffers(deepcopy(module).train(), slot.get("width", SMALL_WIDTH)):
        message = f"its activation changes its buffers in training, and the weights of {of.id} are missing"
        raise BadInput(Problem(message, run.id, hint="fine-tune with --keep-weights, or export without --no-weights"))


def _prefix_in_weights(slot: str) -> str:
    """The path of a slot's activation in the model, as `nn.build.activation_slots` finds it."""
    layer, _, expert = slot.partition(EXPERT)
    prefix = f"{POOLER}.activation" if slot == POOLER else f"{layer}.feed_forward.activation"
    return f"{prefix}.experts.{expert}" if expert else prefix


def _check_constant_buffers(run: Run, slot: Slot) -> None:
    with_last_buffers = rebuild(run, slot, slot["initial"])
    if not _have_same_buffers(_before_training(run, slot), with_last_buffers):
        message = "its activation changes its buffers in training, and only their last values are saved"
        raise BadInput(Problem(message, run.id, hint="leave out --form to draw it before and after training"))


def _have_same_buffers(first: Activation, second: Activation) -> bool:
    return all(map(torch.equal, first.buffers(), second.buffers(), strict=True))


def _with_coefficients(run: Run, slot: Slot, coefficients: Coefficients) -> Activation:
    check_installed_code(run)
    where = f"run {run.id}, slot {slot['name']}"
    recorded = {**slot["activation"], "name": find_copy(slot["activation"]["name"], run.file)}
    module = create_scaled(read_recorded_settings(recorded, ActivationSpec, where), slot.get("width"))
    expected = {name for name, _ in module.named_parameters()}
    if expected != set(coefficients):
        raise BadInput(f"{where}: coefficients {sorted(coefficients)}, expected {sorted(expected)}")
    try:
        state = {name: torch.tensor(value) for name, value in coefficients.items()}
        module.load_state_dict(state, strict=False)  # the buffers are in the run's weights
    except (RuntimeError, TypeError, ValueError) as error:
        raise BadInput(f"{where}: {error}") from None
    return module.eval()
