"""Raises an error if an optimiser created before the swap keeps training without the new parameters."""

import gc
from collections.abc import Collection
from typing import Any

from torch import nn
from torch.optim import Optimizer

from actbench.errors import BadInput, Problem

MADE_BEFORE_SWAP = Problem(
    "this optimiser was created before actbench.swap, so the new parameters would never be trained",
    hint="create the optimiser after the swap, from actbench.parameter_groups(model, ...)",
)


def watch_optimizers(model: nn.Module, old_parameters: Collection[nn.Parameter]) -> None:
    """Makes each existing optimiser of the model check, when it steps, that some optimiser holds the new parameters.

    The check waits for a step, because an optimiser may be left over from earlier training and never be used again.
    """
    old_ids = set(map(id, old_parameters))
    new = [parameter for parameter in model.parameters() if id(parameter) not in old_ids]
    if not new:
        return

    def check(optimizer: Optimizer, args: Any, kwargs: Any) -> None:
        with_gradients = {id(parameter) for parameter in new if parameter.grad is not None}
        missing = with_gradients - _held_by(optimizer)
        if missing and missing - _held_by(*_all_optimizers()):  # finding all optimisers is slow, so it comes second
            raise BadInput(MADE_BEFORE_SWAP)
        if with_gradients:
            new.clear()  # one successful check is enough

    for optimizer in _all_optimizers():
        if _held_by(optimizer) & old_ids:
            optimizer.register_step_pre_hook(check)


def _all_optimizers() -> list[Optimizer]:
    """Finds all optimisers through the garbage collector.

    For a wrapper such as accelerate's, only the optimiser inside it is returned.
    """
    return [each for each in gc.get_objects() if issubclass(type(each), Optimizer) and "param_groups" in vars(each)]


def _held_by(*optimizers: Optimizer) -> set[int]:
    return {id(each) for optimizer in optimizers for group in optimizer.param_groups for each in group["params"]}
