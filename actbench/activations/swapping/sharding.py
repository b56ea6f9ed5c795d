"""Lets FSDP2 shard an activation's fp32 parameters together with 16-bit weights.

All trainable parameters in an FSDP group must have the same dtype. An activation trains better in fp32, so it is
cast down only when `fully_shard` puts it into a group with 16-bit weights.
"""

import warnings
import weakref
from typing import Any

from torch import nn

from actbench.activations.base import LOW_PRECISION

SHARDED_IN_16_BITS = (
    "fully_shard needs one dtype, so the swapped activations are trained in 16 bits, which loses small updates: "
    "to keep fp32, call fully_shard on each activation before you shard the block that contains it"
)


class Host:
    """A weak reference to the model that holds an activation. Deep-copying the activation does not copy the model."""

    def __init__(self, model: nn.Module):
        self.model = weakref.ref(model)

    def __deepcopy__(self, copies: dict[int, Any]) -> Host:
        copied_model = copies.get(id(self.model()))
        return self if copied_model is None else Host(copied_model)


def in_dtype_of_group(shard: nn.Parameter, owner: nn.Module, host: Host) -> nn.Parameter:
    """Returns the new shard of `owner`, cast to 16 bits if the trainable weights in its FSDP group are 16-bit."""
    model = host.model()
    if model is None or shard.dtype in LOW_PRECISION:
        return shard
    for weight in _group_of(owner, model).parameters():
        if weight.requires_grad and shard.requires_grad and weight.dtype in LOW_PRECISION:
            warnings.warn(SHARDED_IN_16_BITS, stacklevel=1)
            return nn.Parameter(shard.detach().to(weight.dtype))
    return shard


def _group_of(owner: nn.Module, model: nn.Module) -> nn.Module:
    """The innermost module around `owner` that `fully_shard` was called on, or else the model."""
    from torch.distributed.fsdp import fully_shard

    name = next((name for name, module in model.named_modules() if module is owner), "")
    while name and fully_shard.state(model.get_submodule(name)) is None:  # type: ignore[attr-defined]
        name = name.rpartition(".")[0]
    return model.get_submodule(name)
