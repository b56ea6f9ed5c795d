"""Raises when an optimiser that was made before the swap goes on training without the new parameters."""

import gc
from collections.abc import Collection
from typing import Any

from torch import nn
from torch.optim import Optimizer

from actbench.errors import BadInput, Problem

MADE_BEFORE_SWAP = Problem(
    "this optimiser was made before actbench.swap, so the parameters that the swap has added would never learn",
    hint="make the optimiser after the swap, from actbench.parameter_groups(model, ...)",
)


def watch_optimizers(model: nn.Module, old_parameters: Collection[nn.Parameter]) -> None:
    """An earlier optimiser may only be left over from an earlier training. So it is checked when it takes a step."""
    old_ids = set(map(id, old_parameters))
    new = [parameter for parameter in model.parameters() if id(parameter) not in old_ids]

    def check(optimizer: Optimizer, args: Any, kwargs: Any) -> None:
        learning = {id(parameter) for parameter in new if parameter.grad is not None}
        if learning and not learning <= _held_by(optimizer) and not learning <= _held_by(*_all_optimizers()):
            raise BadInput(MADE_BEFORE_SWAP)
        if learning:
            new.clear()  # once is enough

    for optimizer in _all_optimizers() if new else ():
        if _held_by(optimizer) & old_ids:
            optimizer.register_step_pre_hook(check)


def _all_optimizers() -> list[Optimizer]:
    """torch keeps no list of them. Wrappers such as accelerate's are left out, since the wrapped one is found too."""
    return [each for each in gc.get_objects() if issubclass(type(each), Optimizer) and "param_groups" in vars(each)]


def _held_by(*optimizers: Optimizer) -> set[int]:
    return {id(each) for optimizer in optimizers for group in optimizer.param_groups for each in group["params"]}
