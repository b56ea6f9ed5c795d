"""What a swapped activation trains, and what it saves.

It trains one vector, `offset`, and its coefficients are origin + basis @ offset. With a whitening basis, any optimiser
takes whitened steps. Its state dict has the coefficients under the formula's own names, the three tensors for an exact
resume, and a record from which another process builds it again.
"""

import json
import warnings
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any

import torch
from pydantic import BaseModel, ValidationError
from torch import Tensor, nn
from torch.nn.utils import parametrize

from actbench.activations.base import LOW_PRECISION, Activation
from actbench.activations.options import create
from actbench.activations.registry import is_built_in
from actbench.errors import BadInput, Problem

# A model without the activation has no use for this key, so torch and transformers show it to whoever loads one.
RECORD = "swapped_activation_needs_actbench_restore"
CAST_TOO_LATE = "cast the model before actbench.swap: in 16 bits, small steps of the coefficients are rounded away"
BEYOND_LIMITS = 1e4  # a value of a coefficient that a function which clamps it would change


class Record(BaseModel):
    """How an activation was built. `fitted` are the options that the fit has added to the user's."""

    slot: str
    name: str
    options: dict[str, Any]
    fitted: dict[str, Any]
    width: int

    def build(self) -> Activation:
        """A new activation on the CPU. Raises BadInput as `create` does."""
        with fp32_by_default():
            return create(self.name, width=self.width, **{**self.options, **self.fitted})


@contextmanager
def fp32_by_default() -> Iterator[None]:
    """Makes new tensors fp32, also where the user's program has another default."""
    default = torch.get_default_dtype()
    torch.set_default_dtype(torch.float32)
    try:
        yield
    finally:
        torch.set_default_dtype(default)


class Coordinates(nn.Module):
    """An activation's coefficients as origin + basis @ offset. A `basis` of None stands for the identity.

    `origin` and `offset` have all parameters, flattened and joined. Each of G sets of K coefficients uses the `basis`
    (K, K). `origin` and `basis` are not buffers, because `model.to(torch.bfloat16)` would round buffers.
    """

    def __init__(self, parameters: Mapping[str, Tensor], basis: Tensor | None):
        super().__init__()
        self.names = list(parameters)
        self.sizes = [parameter.numel() for parameter in parameters.values()]
        self.origin = torch.cat([parameter.detach().flatten() for parameter in parameters.values()])
        self.basis = basis
        self.offset = nn.Parameter(torch.zeros_like(self.origin))

    def forward(self) -> Tensor:
        """The coefficients, in the order of `origin` and in at least fp32."""
        origin = self.origin.to(self.offset.device)
        basis = None if self.basis is None else self.basis.to(self.offset.device)
        if not torch.compiler.is_compiling():  # either side effect would break up the compiler's graph
            self.origin, self.basis = origin, basis  # so that they are copied to a new device only once
            if self.offset.dtype in LOW_PRECISION and self.training:
                warnings.warn(CAST_TOO_LATE, stacklevel=1)
        if basis is None:
            return origin + self.offset
        by_set = self.offset.view(-1, 1, len(basis))  # (G, 1, K)
        change = (basis * by_set).sum(-1)  # (G, K); autocast would compute `@` in bf16
        by_parameter = change.split([size // len(change) for size in self.sizes], dim=1)
        return origin + torch.cat([part.flatten() for part in by_parameter])


class _Coefficient(nn.Module):
    """Computes one of an activation's former parameters from the coordinates."""

    def __init__(self, coordinates: Coordinates, index: int):
        super().__init__()
        self.coordinates: Coordinates
        vars(self)["coordinates"] = coordinates  # not as a submodule: the activation has them
        self.index = index

    def forward(self, original: Tensor) -> Tensor:
        coefficient: Tensor = self.coordinates().split(self.coordinates.sizes)[self.index]
        return coefficient.view(original.shape)


def trainable(activation: Activation) -> dict[str, nn.Parameter]:
    """The parameters that learn, by name."""
    return {name: parameter for name, parameter in activation.named_parameters() if parameter.requires_grad}


def coordinates_of(activation: nn.Module) -> Coordinates | None:
    """The coordinates of a swapped activation; None if it was not swapped in, or keeps its own parameters."""
    return getattr(activation, "swap_coordinates", None)


def record_of(module: nn.Module) -> Record | None:
    """The record of a swapped activation; None for any other module."""
    return vars(module).get("swap_record")


def prepare(activation: Activation, record: Record, basis: Tensor | None) -> None:
    """Makes the activation learn in the coordinates of `basis`, and keep `record` in its state dict."""
    vars(activation)["swap_record"] = record
    activation.register_state_dict_post_hook(_after_saving)
    activation.register_load_state_dict_pre_hook(_before_loading)
    parameters = trainable(activation)
    if not parameters or _clamps_in_place(record):
        return
    coordinates = Coordinates(parameters, basis)
    for index, (name, parameter) in enumerate(parameters.items()):
        path, _, attribute = name.rpartition(".")
        owner = activation.get_submodule(path)
        delattr(owner, attribute)
        owner.register_buffer(attribute, parameter.detach())  # it only gives the shape now, and no optimiser sees it
        parametrize.register_parametrization(owner, attribute, _Coefficient(coordinates, index), unsafe=True)
    activation.swap_coordinates = coordinates


@torch.no_grad()
def _clamps_in_place(record: Record) -> bool:
    """Whether a call writes to the coefficients. They must then stay parameters: a computed value would forget it."""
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


def _original_key(name: str) -> str:
    """The key that torch gives a parametrised tensor in a state dict."""
    path, dot, attribute = name.rpartition(".")
    return f"{path}{dot}parametrizations.{attribute}.original"


@torch.no_grad()
def _after_saving(activation: Activation, state: dict[str, Any], prefix: str, _: Any) -> None:
    text = activation.swap_record.model_dump_json()  # type: ignore[operator, union-attr]
    state[prefix + RECORD] = torch.tensor(list(text.encode()), dtype=torch.uint8, device="cpu")
    coordinates = coordinates_of(activation)
    if coordinates is None:
        return
    for name in coordinates.names:
        del state[prefix + _original_key(name)]
        path, _, attribute = name.rpartition(".")
        state[prefix + name] = getattr(activation.get_submodule(path), attribute).clone()
    state[f"{prefix}swap_coordinates.origin"] = coordinates.origin
    if coordinates.basis is not None:
        state[f"{prefix}swap_coordinates.basis"] = coordinates.basis


@torch.no_grad()
def _before_loading(activation: Activation, state: dict[str, Any], prefix: str, *lists: Any) -> None:
    *_, missing, _, errors = lists
    ours: Any = record_of(activation)
    if prefix + RECORD not in state:
        missing.append(prefix + RECORD)
    else:
        saved = read_record(state.pop(prefix + RECORD), prefix + RECORD)
        if _function(saved) != _function(ours):
            hint = "actbench.restore(model, state) builds what was saved"
            errors.append(f"{saved.slot} was saved as {_function(saved)}, but is {_function(ours)} ({hint})")
            return
        vars(activation)["swap_record"] = saved.model_copy(update={"slot": ours.slot})
        if "range" in saved.fitted:  # it depends on the sample, which need not be the same
            vars(activation)["range"] = tuple(saved.fitted["range"])

    coordinates = coordinates_of(activation)
    if coordinates is not None and all(prefix + name in state for name in coordinates.names):
        _load_coefficients(coordinates, state, prefix)


def _function(record: Record) -> str:
    """What must be the same for a state dict to fit. A user's file may have moved."""
    options = {**record.options, **record.fitted}
    for key in ("numerator", "denominator", "range") if record.fitted else ():
        del options[key]
    return f"{record.name.rpartition(':')[2]} {json.dumps(options, sort_keys=True)}".removesuffix(" {}")


def _load_coefficients(coordinates: Coordinates, state: dict[str, Any], prefix: str) -> None:
    """Takes the coordinates from `state`. The formula's own coefficients decide, if somebody has edited them."""
    values = []
    for name in coordinates.names:
        state[prefix + _original_key(name)] = value = state.pop(prefix + name)
        values.append(value.flatten())
    coefficients = torch.cat(values).to(coordinates.origin)
    key = f"{prefix}swap_coordinates"
    origin = state.pop(f"{key}.origin", coefficients)
    basis = state.pop(f"{key}.basis", coordinates.basis)
    offset = state.setdefault(f"{key}.offset", torch.zeros_like(coefficients))
    if coefficients.shape != coordinates.origin.shape:
        return  # torch reports the shapes

    coordinates.origin = origin.to(coefficients, copy=True)
    coordinates.basis = None if basis is None else basis.to(coefficients, copy=True)
    coordinates.offset.copy_(offset)
    if not torch.allclose(coordinates().to(coefficients), coefficients):
        coordinates.origin = coefficients
        state[f"{key}.offset"] = torch.zeros_like(coefficients)


def read_record(tensor: Tensor, where: str) -> Record:
    """The record that a state dict has under the key `where`. Raises BadInput if it is damaged."""
    try:
        return Record.model_validate_json(bytes(tensor.long().tolist()))
    except (ValidationError, ValueError, TypeError):
        raise BadInput(Problem("damaged: it does not describe an activation", key=where)) from None
