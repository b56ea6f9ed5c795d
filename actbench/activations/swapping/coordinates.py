"""What a swapped activation trains: one vector, `offset`. Its coefficients are origin + basis @ offset.

With a whitening basis, any optimiser takes whitened steps.
"""

import functools
from collections.abc import Callable, Mapping
from typing import Any, Self

import torch
from torch import Tensor, nn

from actbench.activations.base import LOW_PRECISION
from actbench.activations.swapping.sharding import Host, in_dtype_of_group

# Fills the buffer of a coefficient's name, so that a dict made from `named_buffers` is not mistaken for an edit.
# NaN would fail a program's checks of its buffers. 16 bits hold this number exactly.
NO_VALUE = -24576.0


class Coordinates(nn.Module):
    """An activation's coefficients as origin + basis @ offset. A `basis` of None stands for the identity.

    `origin` and `offset` have all parameters, flattened and joined. Each of G sets of K coefficients uses the `basis`
    (K, K).
    """

    origin: Tensor
    basis: Tensor | None
    host: Host | None = None  # from the swap until FSDP shards the offset

    def __init__(self, parameters: Mapping[str, Tensor], basis: Tensor | None):
        super().__init__()
        self.shapes = {name: tuple(parameter.shape) for name, parameter in parameters.items()}
        self.sizes = [parameter.numel() for parameter in parameters.values()]
        self.register_buffer("origin", torch.cat([parameter.detach().flatten() for parameter in parameters.values()]))
        self.register_buffer("basis", basis)
        self.offset = nn.Parameter(torch.zeros_like(self.origin))
        self.before_cast = dict(self.named_buffers())

    def __setattr__(self, name: str, value: Any) -> None:
        """Notices when `fully_shard` replaces the offset with its shard. torch has no hook for that moment."""
        if name == "offset" and hasattr(value, "full_tensor") and self.host is not None:
            value = in_dtype_of_group(value, self, self.host)
            self.host = None  # FSDP sets it again in every step
        super().__setattr__(name, value)

    def _apply(self, fn: Callable[[Tensor], Tensor], recurse: bool = True) -> Self:
        """Keeps the offset's precision through `model.bfloat16()`, which would round its small steps away."""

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
        """The buffers by name, without the rounding of `model.to(torch.bfloat16)`, which would change the function."""
        if self.origin.dtype not in LOW_PRECISION:
            return {name: getattr(self, name) for name in self.before_cast}
        constants = {name: tensor.to(self.origin.device) for name, tensor in self.before_cast.items()}
        if not torch.compiler.is_compiling():  # a side effect would break up the compiler's graph
            self.before_cast = constants  # so that they are copied to a new device only once
        return constants

    def joined(self, offset: Tensor, origin: Tensor, basis: Tensor | None = None) -> Tensor:
        """The coefficients that these tensors give, in the order of `origin`."""
        if offset.is_meta or (basis is not None and basis.is_meta):  # `from_pretrained` places them in any order
            return origin.to("meta")
        offset = offset.to(origin.device)
        if basis is None:
            return origin + offset
        basis = basis.clone()  # DDP writes to buffers at each call, when an earlier call's backward may still need them
        by_set = offset.view(-1, 1, len(basis))  # (G, 1, K)
        change = (basis * by_set).sum(-1)  # (G, K); autocast would compute `@` in bf16
        by_parameter = change.split([size // len(change) for size in self.sizes], dim=1)
        return origin + torch.cat([part.flatten() for part in by_parameter])


def add_coordinates(activation: nn.Module, basis: Tensor | None) -> None:
    """Replaces the parameters that learn with values that are computed from coordinates in `basis`."""
    parameters = trainable(activation)
    coordinates = Coordinates(parameters, basis)
    for name, parameter in parameters.items():
        path, _, attribute = name.rpartition(".")
        owner = activation.get_submodule(path)
        # The buffer keeps the coefficient's key and shape, and a property in front of it gives the value.
        # torch's `parametrize` works by such a subclass too, but renames the key.
        delattr(owner, attribute)
        owner.register_buffer(attribute, torch.full_like(parameter, NO_VALUE))
        cls: type = type(owner)
        owner.__class__ = _with_coefficient(cls, name)
    activation.swap_coordinates = coordinates
    _link(activation)
    activation.register_forward_pre_hook(_link)


@functools.cache  # blocks share a compiled graph only if their modules have the same classes
def _with_coefficient(cls: type, name: str) -> type:
    coefficient = property(lambda owner: owner.swap_source()[name])
    return type(cls.__name__, (cls,), {name.rpartition(".")[2]: coefficient})


def _link(activation: Any, *_: Any) -> None:
    """Points the modules that have coefficients to the activation's coordinates, which are not their submodule.

    Each call does it again, because a replica of DataParallel is made with the original's pointers.
    """
    if torch.compiler.is_compiling():
        return
    for name in activation.swap_coordinates.shapes:
        owner = activation.get_submodule(name.rpartition(".")[0])
        vars(owner)["swap_source"] = activation.swap_coordinates


def coordinates_of(activation: nn.Module) -> Coordinates | None:
    """The coordinates of a swapped activation; None if it was not swapped in, or keeps its own parameters."""
    return getattr(activation, "swap_coordinates", None)


def trainable(activation: nn.Module) -> dict[str, nn.Parameter]:
    """The parameters that learn, by name."""
    return {name: parameter for name, parameter in activation.named_parameters() if parameter.requires_grad}


def gathered(tensor: Tensor) -> Tensor:
    """The whole tensor. If FSDP has sharded it, every process must call this."""
    if not hasattr(tensor, "full_tensor"):
        return tensor
    sharded: Any = tensor
    if sharded.is_cpu:  # it may have been offloaded, and NCCL gathers only on GPUs
        sharded = sharded.to(sharded.device_mesh.device_type)
    whole: Tensor = sharded.full_tensor()
    return whole
