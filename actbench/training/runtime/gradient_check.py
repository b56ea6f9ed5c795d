"""Checks that a compiled step gives the same gradients as the same step in eager mode.

A compiler can be wrong without any error. In torch 2.11, if an autograd.Function changes its result in place, compiled
code passes no gradient to anything before it (pytorch/pytorch#180642). A user's activation may be such a function.
"""

import math
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass

import torch
from torch import Tensor, nn

from actbench.activations import Activation
from actbench.nn.build import activation_parameters
from actbench.nn.custom_block import CustomBlock
from actbench.training.runtime.distributed import World, local

# The allowed relative difference between a parameter's compiled and eager gradients. Rounding itself causes far less,
# but it can also route a token to another expert, or move an input across a kink of the activation.
TOLERANCE = {"fp32": 0.2, "bf16": 0.5}
# The fraction of the total gradient norm that may be rounding error. If the terms of a parameter's gradient cancel,
# only this error remains.
ROUNDING = {"fp32": 1e-4, "bf16": 1e-2}
NEGLIGIBLE = 1e-6  # below this fraction of the total norm, a gradient may really be zero


@dataclass(frozen=True)
class Reference:
    """The uncompiled gradients of a step by parameter name: this process's shards, on the CPU."""

    gradients: dict[str, Tensor]
    is_random: bool  # an activation uses torch's generator, which gives other numbers in compiled code

    @property
    def has_zeros(self) -> bool:
        """Whether any parameter's gradient is all zeros, as happens upstream of a zero-initialised projection."""
        return any(gradient.numel() and not gradient.any() for gradient in self.gradients.values())


def take_reference(model: nn.Module, passes: Callable[[], object], device: torch.device) -> Reference:
    """Runs the forward and backward passes without the compiler, and copies the gradients that they leave."""
    with torch.compiler.set_stance("force_eager"):
        is_random = _activations_draw(model, passes, device)
    gradients = {}
    for name, parameter in model.named_parameters():
        if parameter.grad is not None:
            gradients[name] = local(parameter.grad).to("cpu", copy=True)
    return Reference(gradients, is_random)


def disagreement(model: nn.Module, reference: Reference, precision: str, world: World) -> str | None:
    """Returns a message if the model's gradients differ from the reference by more than rounding, and None otherwise.

    Every process must call it, and all get the same answer.
    """
    norms = torch.stack(world.all_gather(_norms(model, reference))).norm(dim=0)  # over the shards
    is_random = any(world.all_gather(reference.is_random))
    total = float(norms[:, 0].norm())
    if not math.isfinite(total):  # the run diverges, with or without the compiler
        return None
    coefficients = activation_parameters(model)
    # Check the last layer first, because a wrong gradient also corrupts the gradients of all earlier layers.
    rows = list(zip(model.named_parameters(), norms.tolist(), strict=True))
    for (name, parameter), (uncompiled, compiled, difference) in reversed(rows):
        if not math.isfinite(compiled):
            return f"the compiled gradient of {name} is not finite"
        may_cancel = parameter.ndim < 2 and parameter not in coefficients  # for example, a bias before a norm
        if compiled == 0 and not may_cancel and uncompiled > NEGLIGIBLE * total:
            return f"the compiled gradient of {name} is zero"
        allowed = TOLERANCE[precision] * uncompiled + ROUNDING[precision] * total
        if difference > allowed and not is_random:
            return f"the compiled gradient of {name} is off by {difference:.2g}, at a norm of {uncompiled:.2g}"

    # A single coefficient's gradient can be smaller than the rounding error allowed for bf16. So all coefficients are
    # also checked together, where their gradients do not cancel.
    is_coefficient = torch.tensor([parameter in coefficients for parameter in model.parameters()])
    uncompiled, _, difference = norms[is_coefficient].norm(dim=0).tolist()
    if difference > TOLERANCE[precision] * uncompiled + ROUNDING["fp32"] * total and not is_random:
        return f"the compiled gradient of the coefficients is off by {difference:.2g}, at a norm of {uncompiled:.2g}"
    return None


def _norms(model: nn.Module, reference: Reference) -> Tensor:
    """Returns three norms per parameter: for the reference gradient, the model's gradient, and their difference."""
    rows = []
    none = torch.zeros(())
    for name, parameter in model.named_parameters():
        uncompiled = reference.gradients.get(name, none)
        compiled = none if parameter.grad is None else local(parameter.grad).cpu()
        rows.append(torch.stack([uncompiled.norm(), compiled.norm(), (compiled - uncompiled).norm()]))
    return torch.stack(rows).double()


def _activations_draw(model: nn.Module, passes: Callable[[], object], device: torch.device) -> bool:
    """Runs the passes, and returns whether an activation or a user's block drew random numbers from torch.

    Fused attention draws its dropout masks from torch too, but it is seeded before each block and is the same kernel
    with and without the compiler. So its masks agree, and do not stand in the way of comparing the gradients.
    """
    states_before: dict[nn.Module, Tensor] = {}
    has_drawn = False

    def note_state(module: nn.Module, *_: object) -> None:
        states_before[module] = _generator_state(device)

    def compare_state(module: nn.Module, *_: object) -> None:
        nonlocal has_drawn
        has_drawn |= not torch.equal(states_before[module], _generator_state(device))

    with ExitStack() as hooks:
        for module in model.modules():
            if isinstance(module, Activation | CustomBlock):
                hooks.enter_context(module.register_forward_pre_hook(note_state))
                hooks.enter_context(module.register_forward_hook(compare_state))
        passes()
    return has_drawn


def _generator_state(device: torch.device) -> Tensor:
    """The state of torch's generators for the CPU and for the device, as bytes."""
    if device.type == "cuda":
        return torch.cat([torch.get_rng_state(), torch.cuda.get_rng_state(device)])
    return torch.get_rng_state()


def snapshot(model: nn.Module) -> Callable[[], None]:
    """Returns a function that undoes what forward passes do to the model, such as updating running statistics."""
    numbers = []  # counters and flags
    buffers = []
    for module in model.modules():
        for name, value in vars(module).items():
            if isinstance(value, int | float):
                numbers.append((module, name, value))
        for name, buffer in module.named_buffers(recurse=False):
            buffers.append((module, name, buffer, buffer.detach().clone()))

    @torch.no_grad()
    def restore() -> None:
        for module, name, value in numbers:
            setattr(module, name, value)
        for module, name, buffer, contents in buffers:
            setattr(module, name, buffer.copy_(contents))

    return restore
