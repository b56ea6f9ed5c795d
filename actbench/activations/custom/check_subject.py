"""Helpers for check.py: the activation under test, its test inputs and its gradients."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, Literal

import torch
from torch import Tensor, nn

from actbench.activations.base import Activation, ElementwiseActivation
from actbench.activations.constructor import construct, is_gated, suitable_width
from actbench.activations.validation import options_model

Status = Literal["pass", "fail", "note"]

WIDTH = 8


class Finding(Exception):
    def __init__(self, words: str, status: Status = "fail"):
        super().__init__(words)
        self.status = status


@dataclass(frozen=True)
class Subject:
    cls: type[Activation]
    options: Mapping[str, Any] = field(default_factory=dict)

    @cached_property
    def width(self) -> int:
        return suitable_width(self.cls, self.options, WIDTH)

    def make(self, **overrides: Any) -> Activation:
        return construct(self.cls, {**self.options, **overrides}, self.width).eval()

    def make_fp64(self, **overrides: Any) -> Activation:
        """Returns a new fp64 instance, with its coefficients perturbed away from kinks and their initial values."""
        module = self.make(**overrides).double()
        with torch.no_grad():
            for parameter in module.parameters():
                steps = torch.arange(parameter.numel(), dtype=parameter.dtype).view_as(parameter)
                parameter.add_(0.05 + 0.01 * torch.sin(steps))
        return module

    def inputs(self, *shape: int, amplitude: float = 2.0, dtype: torch.dtype = torch.float32) -> list[Tensor]:
        """Returns one tensor per input, in [-amplitude, amplitude]. Avoids round numbers, where kinks tend to be."""
        positions = torch.arange(torch.Size(shape).numel(), dtype=torch.float64)
        phases = (0.3, 1.1) if is_gated(self.cls, self.options) else (0.3,)
        waves = [amplitude * torch.sin(1.7 * positions + phase) for phase in phases]
        return [wave.view(shape).to(dtype) for wave in waves]

    def sharings(self) -> dict[str, dict[str, Any]]:
        """Returns the coefficient-sharing modes to test, as {message prefix: options}, the configured mode first."""
        modes: dict[str, dict[str, Any]] = {"": {}}
        is_left_open = "sharing" in options_model(self.cls).model_fields and "sharing" not in self.options
        if is_left_open and issubclass(self.cls, ElementwiseActivation):
            modes["by channel, "] = {"sharing": "channel"}
            modes["in 2 groups, "] = {"sharing": 2}
        return modes


def leaves_of(module: nn.Module, inputs: Sequence[Tensor]) -> dict[str, Tensor]:
    input_names = ("x",) if len(inputs) == 1 else ("gate", "value")
    leaves = dict(zip(input_names, inputs, strict=True))
    for name, parameter in module.named_parameters():
        if parameter.requires_grad:
            leaves[name] = parameter
    return leaves


def gradients_of(function: Callable[..., Tensor], module: nn.Module, inputs: Sequence[Tensor]) -> dict[str, Tensor]:
    inputs = [x.detach().requires_grad_() for x in inputs]
    leaves = leaves_of(module, inputs)
    output = function(*map(torch.clone, inputs))  # the function may modify its inputs in place
    # A different weight per output.
    weights = torch.cos(torch.arange(output.numel(), dtype=torch.float64)).to(output.dtype)
    loss = (output * weights.view_as(output)).sum()
    gradients = torch.autograd.grad(loss, list(leaves.values()), materialize_grads=True)
    return dict(zip(leaves, gradients, strict=True))


def within(limit: float, values: dict[str, Tensor], expected: dict[str, Tensor], reference: str) -> float:
    """Returns the largest error, relative to 1 + |expected|. Raises a Finding when it is over the limit."""
    errors = {}
    for name in expected:
        relative = (values[name] - expected[name]).abs() / (1 + expected[name].abs())
        errors[name] = relative.nan_to_num(nan=torch.inf).max().item()
    worst = max(errors, key=lambda name: errors[name])
    if errors[worst] > limit:
        tensor = worst if worst.startswith("the ") else f"the gradient of {worst}"
        raise Finding(f"{tensor} differs by {errors[worst]:.1e} from {reference}")
    return errors[worst]
