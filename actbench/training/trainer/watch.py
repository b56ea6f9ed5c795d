"""Observes whether the steps of a fit are the recipe's.

A subclass, a hook or a callback may add a penalty to the loss, edit the gradients, or change the optimiser. Such a
training is no pair of a plain one. The names of the overridden methods cannot tell, because most of them only log. So
the module notes what its own code has made, and compares that with what the Trainer then uses.
"""

from collections.abc import Iterable, Mapping

import torch
from torch import Tensor, nn
from torch.optim import Optimizer

from actbench.training.trainer.record import Record, note_departure


class Watch:
    """Notes values by what they are, such as "loss", and adds a departure to the record when one has changed."""

    def __init__(self, module_name: str):
        self.module_name = module_name  # so that two subclasses with other losses are no pair either
        self._noted: dict[str, object] = {}

    def note(self, what: str, value: object) -> None:
        self._noted[what] = value

    def check(self, what: str, value: object, record: Record) -> None:
        """A value that was never noted counts as changed: the module's own code was left out."""
        if not _are_equal(self._noted.pop(what, None), value):
            self.depart(what, record)

    def is_unchecked(self, what: str) -> bool:
        return what in self._noted

    def depart(self, what: str, record: Record) -> None:
        note_departure(record, f"{self.module_name} or a callback changed its {what}")


def gradient_norm(parameters: Iterable[nn.Parameter]) -> Tensor:
    """It stands for the gradients, of which a copy would take as much memory again."""
    return nn.utils.get_total_norm([parameter.grad for parameter in parameters if parameter.grad is not None])


def optimizer_settings(optimizer: Optimizer) -> object:
    """Its class, and the parameters and the numbers of each group."""
    groups = []
    for group in optimizer.param_groups:
        numbers = {key: value for key, value in group.items() if isinstance(value, int | float | tuple)}
        groups.append((list(map(id, group["params"])), numbers))
    return type(optimizer), groups


def _are_equal(first: object, second: object) -> bool:
    if isinstance(first, Tensor) and isinstance(second, Tensor):
        # NaN equals itself here: a step that diverges has its own error.
        return torch.equal(first.nan_to_num().cpu(), second.nan_to_num().cpu())
    if isinstance(first, Mapping) and isinstance(second, Mapping):
        return first.keys() == second.keys() and all(_are_equal(first[key], second[key]) for key in first)
    return first is not None and first == second
