"""Detects where the training steps of `Trainer.fit` deviate from the recipe.

A subclass, a hook or a callback may add a penalty to the loss, edit the gradients or the weights, or change the
optimiser. Such a run must not be paired with an unmodified run. Checking which methods are overridden would not work,
because most overrides only log. Instead, actbench's LightningModule saves the values that it computes, and compares
them with the values that the Trainer then uses.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

import torch
from lightning.pytorch import Trainer
from torch import Tensor, nn
from torch.optim import Optimizer
from torch.utils.hooks import RemovableHandle

from actbench.activations import Activation
from actbench.training.trainer.record import Record, note_deviation


class Watch:
    """Notes values under labels such as "loss", and records a deviation from the recipe when a value has changed."""

    def __init__(self, module_name: str, callback_names: Sequence[str] = ()):
        # Runs are paired only if their recorded deviations match. These names tell different deviations apart.
        self.suspects = f"{module_name} or {' or '.join(callback_names) or 'a callback'}"
        self._noted: dict[str, object] = {}

    def note(self, what: str, value: object) -> None:
        self._noted[what] = value

    def check(self, what: str, value: object, record: Record) -> None:
        """Records a deviation if `value` differs from the noted value, or if no value was noted.

        A missing note means that the module's own code was skipped.
        """
        if not _are_equal(self._noted.pop(what, None), value):
            self.report_change(what, record)

    def has_changed(self, what: str, value: object) -> bool:
        """Whether the value differs from one that was noted and is not checked yet."""
        return what in self._noted and not _are_equal(self._noted[what], value)

    def report_change(self, what: str, record: Record) -> None:
        note_deviation(record, f"{self.suspects} changed its {what}")


def described(owner: object, settings: Mapping[str, object]) -> str:
    """Describes an object by its class and numeric settings, as in "Penalised(weight=0.1)".

    The settings are included because one class with two different penalty weights trains in two different ways.
    """
    numbers = ", ".join(f"{name}={value}" for name, value in settings.items() if isinstance(value, int | float))
    return f"{type(owner).__name__}({numbers})" if numbers else type(owner).__name__


def users_callbacks(trainer: Trainer) -> list[str]:
    callbacks = [each for each in trainer.callbacks if not type(each).__module__.startswith("lightning.")]
    return [described(callback, vars(callback)) for callback in callbacks]


def just_before_update(optimizer: Optimizer, check: Callable[[Optimizer], None]) -> RemovableHandle:
    """Registers `check` to run after the step's closure, in which Lightning runs its last hooks and clips gradients."""

    def add_check(_: Optimizer, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> tuple[Any, Any]:
        def closure() -> object:
            loss = keywords["closure"]() if "closure" in keywords else None
            check(optimizer)
            return loss

        return arguments, {**keywords, "closure": closure}

    return optimizer.register_step_pre_hook(add_check)


def weight_norms(model: nn.Module) -> Tensor:
    """Returns each weight's norm, as a fingerprint. Skips activation coefficients, which an activation may clamp."""
    activations = [module for module in model.modules() if isinstance(module, Activation)]
    coefficients = {coefficient for activation in activations for coefficient in activation.parameters()}
    return torch.stack([weight.detach().norm() for weight in model.parameters() if weight not in coefficients])


def gradient_norm(parameters: Iterable[nn.Parameter]) -> Tensor:
    """Returns the total gradient norm, as a fingerprint. A copy of the gradients would double their memory."""
    return nn.utils.get_total_norm([parameter.grad for parameter in parameters if parameter.grad is not None])


def optimizer_settings(optimizer: Optimizer) -> object:
    """Returns the optimiser's class, and each group's parameter ids and numeric settings."""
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
