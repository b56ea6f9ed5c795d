"""Saving and loading of a swapped activation.

The activation's state dict is an ordinary one: each entry is a floating-point parameter or buffer, with a shape that
does not depend on the sample. It holds the coefficients under their usual names, the reparametrisation in which they
are trained (coordinates.py; needed to resume exactly), and the record of how the activation was built (record.py). The
hooks in this module keep these entries consistent.

Do not add or rename keys: peft looks up each key in a saved adapter, including adapters from earlier releases.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import torch
from torch import Tensor, nn

from actbench.activations.base import Activation
from actbench.activations.registry import is_built_in
from actbench.activations.swapping.bypass import report_calls
from actbench.activations.swapping.code_hashes import remember_code
from actbench.activations.swapping.coordinates import (
    NO_VALUE,
    Coordinates,
    add_coordinates,
    coordinates_of,
    gathered,
    trainable,
)
from actbench.activations.swapping.recomputing import recompute_in_backward
from actbench.activations.swapping.record import RECORD, SwapRecord, read_record
from actbench.activations.swapping.value import defer_until_value
from actbench.errors import BadInput, Problem

BEYOND_LIMITS = 1e4  # a coefficient value that any in-place clamp would change
ROUNDING = 0.01  # the relative change of saved coefficients that a cast or an average can explain


def prepare(activation: Activation, record: SwapRecord, basis: Tensor | None) -> None:
    """Sets the activation up to train in the coordinates of `basis`, and to store `record` in its state dict."""
    set_record(activation, record)
    remember_code(activation, record.name)
    if record.takes_value:
        defer_until_value(activation)
    # Weight decay on the coordinates would pull towards the initial values, but in `try` it pulls towards zero.
    decays_to_zero = record.from_scratch and activation.weight_decay > 0
    if trainable(activation) and not decays_to_zero and not _clamps_in_place(record):
        add_coordinates(activation, basis)
        if is_built_in(record.name):
            recompute_in_backward(activation)
    report_calls(activation, record.name)
    activation.register_state_dict_post_hook(_after_saving)
    activation.register_load_state_dict_pre_hook(_before_loading)


def rebuild(record: SwapRecord, state: Mapping[str, Tensor], prefix: str) -> Activation:
    """Builds on the CPU the activation saved under `prefix`. Raises BadInput if its tensors do not fit."""
    with torch.device("cpu"), torch.inference_mode(False):
        activation = record.build()
        tensors = {key.removeprefix(prefix): gathered(state[key]) for key in state if key.startswith(prefix)}
        basis = tensors.get("swap_coordinates.basis")
        prepare(activation, record, None if basis is None else torch.eye(len(basis), dtype=torch.float32))
        try:
            activation.load_state_dict(tensors)
        except RuntimeError as error:
            raise BadInput(Problem(" ".join(str(error).split()), key=prefix.removesuffix("."))) from error
    return activation


def refuse_code(record: SwapRecord, remedy: str) -> None:
    if record.code():
        message = f"the activation of {record.slot} runs code that the checkpoint names: {record.code()}"
        raise BadInput(Problem(message, hint=f"if you trust that code, {remedy}"))


def set_record(activation: nn.Module, record: SwapRecord) -> None:
    """Attaches the record to the activation. For a fitted RAF, also sets the range, which depends on the sample."""
    vars(activation)["swap_record"] = record
    with torch.inference_mode(False):
        if record.fitted:
            ends = vars(activation)["range"] = tuple(record.fitted["range"])
            vars(activation)["range_tensors"] = [torch.tensor(end, dtype=torch.float32, device="cpu") for end in ends]
        signs = record.as_tensor()
        activation.register_buffer(RECORD, signs.to(getattr(activation, RECORD, signs).device))


@torch.no_grad()
def _clamps_in_place(record: SwapRecord) -> bool:
    """Whether the forward pass modifies the coefficients in place. Writes to computed coefficients would be lost."""
    if is_built_in(record.name):
        return False
    with torch.device("cpu"), torch.random.fork_rng(devices=[]):
        activation = record.build()
        parameters = trainable(activation).values()
        for value in (-BEYOND_LIMITS, BEYOND_LIMITS):
            for parameter in parameters:
                parameter.fill_(value)
            with suppress(Exception):  # the user's code may refuse such values
                activation(torch.ones(2, record.width))
            if any((parameter != value).any() for parameter in parameters):
                return True
    return False


@torch.no_grad()
def _after_saving(activation: Any, state: dict[str, Any], prefix: str, _: Any) -> None:
    signs = activation.swap_record.as_tensor()  # `to_empty` may have wiped the buffer
    state[prefix + RECORD] = signs.to(state.get(prefix + RECORD, signs).device)
    coordinates = coordinates_of(activation)
    if coordinates is not None:
        for name, coefficient in coordinates().items():
            state[prefix + name] = coefficient.clone()  # safetensors refuses views of one tensor
        for name, constant in coordinates.constants().items():
            state[f"{prefix}swap_coordinates.{name}"] = constant


@torch.no_grad()
def _before_loading(activation: Any, state: dict[str, Any], prefix: str, *lists: Any) -> None:
    *_, errors = lists
    key = prefix + RECORD
    if key in state and not state[key].is_meta:
        ours, saved = activation.swap_record, read_record(state[key], key)
        if saved.function() != ours.function():
            hint = "actbench.restore(model, state) builds what was saved"
            errors.append(f"{saved.slot} was saved as {saved.function()}, but is {ours.function()} ({hint})")
            del state[key]  # otherwise torch would also report a shape mismatch
            return
        unchanged = {"slot": ours.slot, "name": ours.name, "takes_value": ours.takes_value}
        set_record(activation, saved.model_copy(update=unchanged))
        state[key] = activation.swap_record.as_tensor().to(state[key].device)

    coordinates = coordinates_of(activation)
    if coordinates is not None and any(prefix + name in state for name in coordinates.shapes):
        _sync_coordinates(coordinates, state, prefix)


def _sync_coordinates(coordinates: Coordinates, state: dict[str, Any], prefix: str) -> None:
    """Updates the coordinates in `state` to match its coefficients, which may have been edited or averaged."""
    key = f"{prefix}swap_coordinates"
    offset = state.setdefault(f"{key}.offset", coordinates.offset.detach())
    if offset.shape != coordinates.origin.shape or offset.is_meta:
        return  # torch reports it
    if coordinates.basis is None:  # whitening may have failed for this model, but not for the saved one
        state.pop(f"{key}.basis", None)
    constants = {}
    for name, ours in coordinates.constants().items():
        constant = state.get(f"{key}.{name}", ours)
        constants[name] = constant.to(offset.device, torch.promote_types(constant.dtype, torch.float32), copy=True)

    computed = coordinates.joined(gathered(offset), **constants)
    coefficients = computed.clone()
    for name, part in zip(coordinates.shapes, coefficients.split(coordinates.sizes), strict=True):
        saved = state.get(prefix + name)
        if saved is not None and saved.numel() == len(part):
            state[prefix + name] = no_value = torch.full_like(saved, NO_VALUE, dtype=part.dtype)
            if not torch.allclose(saved.to(part.dtype), no_value, rtol=ROUNDING):
                part.copy_(saved.flatten())
    if not (coefficients - computed).norm() <= ROUNDING * coefficients.norm():  # edited, so reset the origin
        constants["origin"] = coefficients
        state[f"{key}.offset"] = torch.zeros_like(offset)
    elif not torch.allclose(computed, coefficients):
        constants["origin"] += coefficients - computed

    coordinates.before_cast = constants
    for name, constant in constants.items():
        state[f"{key}.{name}"] = constant
