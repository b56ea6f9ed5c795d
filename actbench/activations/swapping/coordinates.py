"""Reparametrises a swapped activation's coefficients as origin + basis @ offset. Only the vector `offset` is trained.

If `basis` is a whitening matrix (see ../whitening.py), any optimiser takes its steps in whitened coordinates.
"""

import functools
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Self

import torch
from torch import Tensor, nn

from actbench.activations.base import LOW_PRECISION
from actbench.activations.custom.isolation import is_installed
from actbench.activations.swapping.read_only import NOT_WRITABLE, ReadOnly
from actbench.activations.swapping.sharding import Host, in_dtype_of_group
from actbench.errors import BadInput

# Each coefficient keeps its name through a buffer, which is filled with this placeholder. Loading a dict made from
# `named_buffers` is then not mistaken for an edit of the coefficients. The placeholder is exact in fp16 and bf16. It is
# not NaN, which would fail a user's checks for finite buffers.
NO_VALUE = -24576.0


class Coordinates(nn.Module):
    """An activation's coefficients as origin + basis @ offset. A `basis` of None stands for the identity.

    `origin` and `offset` cover all parameters, flattened and concatenated. The same `basis` (K, K) is applied to each
    of the G sets of K coefficients.
    """

    origin: Tensor
    basis: Tensor | None
    host: Host | None = None  # set from the swap until FSDP shards the offset
    is_in_call = False  # the activation's own code gets plain tensors, which are faster than `ReadOnly` ones

    def __init__(self, parameters: Mapping[str, Tensor], basis: Tensor | None):
        super().__init__()
        self.shapes = {name: tuple(parameter.shape) for name, parameter in parameters.items()}
        self.sizes = [parameter.numel() for parameter in parameters.values()]
        self.register_buffer("origin", torch.cat([parameter.detach().flatten() for parameter in parameters.values()]))
        self.register_buffer("basis", basis)
        self.offset = nn.Parameter(torch.zeros_like(self.origin))
        self.before_cast = dict(self.named_buffers())

    def __setattr__(self, name: str, value: Any) -> None:
        """Intercepts `fully_shard` replacing the offset with its shard, for which torch has no hook."""
        if name == "offset" and hasattr(value, "full_tensor") and self.host is not None:
            value = in_dtype_of_group(value, self, self.host)
            self.host = None  # FSDP reassigns the offset in every step
        super().__setattr__(name, value)

    def _apply(self, fn: Callable[[Tensor], Tensor], recurse: bool = True) -> Self:
        """Keeps the offset's dtype under `model.bfloat16()`, since small updates would be lost to rounding."""

        def without_rounding(tensor: Tensor) -> Tensor:
            new = fn(tensor)
            is_offset = tensor is self.offset or tensor is self.offset.grad
            is_rounded = new.dtype != tensor.dtype and new.dtype in LOW_PRECISION
            return tensor.to(new.device) if is_offset and is_rounded else new

        return super()._apply(without_rounding, recurse)

    def forward(self) -> dict[str, Tensor]:
        """The coefficients by name, in at least fp32."""
        parts = self.joined(gathered(self.offset), **self.constants()).split(self.sizes)
        return {name: part.view(self.shapes[name]) for name, part in zip(self.shapes, parts, strict=True)}

    def constants(self) -> dict[str, Tensor]:
        """Returns the buffers by name, without any rounding to 16 bits, since rounding would change the function."""
        if self.origin.dtype not in LOW_PRECISION:
            return {name: getattr(self, name) for name in self.before_cast}
        constants = {name: tensor.to(self.origin.device) for name, tensor in self.before_cast.items()}
        if not torch.compiler.is_compiling():  # a side effect would cause a graph break
            self.before_cast = constants  # so that they are copied to a new device only once
        return constants

    def joined(self, offset: Tensor, origin: Tensor, basis: Tensor | None = None) -> Tensor:
        """Returns origin + basis @ offset as a flat vector, in the order of `origin`."""
        if offset.is_meta or (basis is not None and basis.is_meta):  # `from_pretrained` loads them in any order
            return origin.to("meta")
        offset = offset.to(origin.device)
        if basis is None:
            return origin + offset
        # DDP overwrites buffers at each call, while an earlier call's backward may still need them.
        basis = basis.clone()
        by_set = offset.view(-1, 1, len(basis))  # (G, 1, K)
        change = (basis * by_set).sum(-1)  # (G, K); autocast would compute `@` in bf16
        by_parameter = change.split([size // len(change) for size in self.sizes], dim=1)
        return origin + torch.cat([part.flatten() for part in by_parameter])


def add_coordinates(activation: nn.Module, basis: Tensor | None) -> None:
    """Replaces the trainable parameters with values computed from coordinates in `basis`."""
    parameters = trainable(activation)
    coordinates = Coordinates(parameters, basis)
    for name, parameter in parameters.items():
        path, _, attribute = name.rpartition(".")
        owner = activation.get_submodule(path)
        # The buffer preserves the coefficient's state-dict key and shape, and a property of the same name returns the
        # value. torch's `parametrize` also uses a subclass with a property, but it renames the key.
        delattr(owner, attribute)
        owner.register_buffer(attribute, torch.full_like(parameter, NO_VALUE))
        cls: type = type(owner)
        owner.__class__ = _with_coefficient(cls, name)
    activation.swap_coordinates = coordinates
    _link(activation)
    activation.register_forward_pre_hook(_before_call)
    activation.register_forward_hook(_after_call)


class _Coefficient(property):
    """An attribute whose value is computed from the coordinates."""


@functools.cache  # blocks share a compiled graph only if their modules have the same classes
def _with_coefficient(cls: Any, name: str) -> type:
    attribute = name.rpartition(".")[2]

    def coefficient(owner: Any) -> Tensor:
        source = owner.swap_source  # during recomputation, a function that returns the saved coefficients
        value: Tensor = source()[name]
        if torch.compiler.is_compiling() or not isinstance(source, Coordinates) or source.is_in_call:
            return value
        return value.as_subclass(ReadOnly)

    def set_attribute(owner: Any, key: str, value: Any) -> None:
        # Libraries assign the placeholder buffer when they load or replicate a model, which does no harm.
        is_coefficient = isinstance(getattr(type(owner), key, None), _Coefficient)
        if is_coefficient and not is_installed(Path(sys._getframe(1).f_code.co_filename).resolve()):
            raise BadInput(NOT_WRITABLE)
        cls.__setattr__(owner, key, value)

    return type(cls.__name__, (cls,), {attribute: _Coefficient(coefficient), "__setattr__": set_attribute})


def _before_call(activation: Any, *_: Any) -> None:
    if not torch.compiler.is_compiling():
        _link(activation)
        activation.swap_coordinates.is_in_call = True


def _after_call(activation: Any, *_: Any) -> None:
    if not torch.compiler.is_compiling():
        activation.swap_coordinates.is_in_call = False


def _link(activation: Any) -> None:
    """Gives each module that has coefficients a reference to the coordinates, without registering a submodule.

    This is repeated before every call, because a DataParallel replica starts with the original's references.
    """
    for name in activation.swap_coordinates.shapes:
        owner = activation.get_submodule(name.rpartition(".")[0])
        vars(owner)["swap_source"] = activation.swap_coordinates


def coordinates_of(activation: nn.Module) -> Coordinates | None:
    return getattr(activation, "swap_coordinates", None)


def trainable(activation: nn.Module) -> dict[str, nn.Parameter]:
    return {name: parameter for name, parameter in activation.named_parameters() if parameter.requires_grad}


def gathered(tensor: Tensor) -> Tensor:
    """Returns the full tensor. If FSDP has sharded it, every rank must call this function."""
    if not hasattr(tensor, "full_tensor"):
        return tensor
    sharded: Any = tensor
    if sharded.is_cpu:  # it may have been offloaded, and NCCL gathers only on GPUs
        sharded = sharded.to(sharded.device_mesh.device_type)
    whole: Tensor = sharded.full_tensor()
    return whole
