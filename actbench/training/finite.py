"""Locates the first NaN or infinity in a model."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from functools import partial
from typing import Any

from torch import Tensor, nn
from torch.utils.hooks import RemovableHandle

from actbench.nn.build import activation_slots
from actbench.training.distributed import local


@contextlib.contextmanager
def watch_finite(model: nn.Module) -> Iterator[list[str]]:
    """Collects the names of non-finite values, in the order they are computed inside the `with` block."""
    places: list[str] = []
    hooks: list[RemovableHandle] = []
    activations = {activation: f"the activation of {slot}" for slot, activation in activation_slots(model).items()}

    def check(place: str, value: Any) -> None:
        if isinstance(value, Tensor) and not local(value.detach()).to_dense().isfinite().all():
            places.append(place)

    def check_pass(name: str, module: nn.Module, inputs: tuple[Any, ...], output: Any) -> None:
        check(f"the output of {name}", output)
        for x in inputs:
            if isinstance(x, Tensor) and x.requires_grad:
                x.register_hook(partial(check, f"the gradient by the input of {name}"))

    for path, module in model.named_modules():
        name, is_activation = activations.get(module, path), module in activations
        parameters = dict(module.named_parameters(recurse=is_activation))
        if parameters or is_activation:
            hooks.append(module.register_forward_hook(partial(check_pass, name)))
        for parameter_name, parameter in parameters.items():
            check(f"'{parameter_name}' of {name}", parameter)
            if parameter.requires_grad:
                hooks.append(parameter.register_hook(partial(check, f"the gradient of '{parameter_name}' of {name}")))
    try:
        yield places
    finally:
        for hook in hooks:
            hook.remove()
