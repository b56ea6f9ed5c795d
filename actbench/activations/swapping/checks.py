"""Installs run-time checks on a swapped model, and tests whether its transformers config still describes it."""

import copy
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import torch
from torch import nn

from actbench.activations.base import tensors_of
from actbench.activations.swapping.bypass import watch_calls
from actbench.activations.swapping.observation import assumed_inputs, evaluating
from actbench.activations.swapping.ranks import is_distributed, reload_fit_intervals
from actbench.activations.swapping.record import RECORD, record_of
from actbench.activations.swapping.slots import PROBE_WIDTH, Slot, all_slots, ancestors, on_cpu_in_fp64, slot_at


def watch(model: nn.Module, slots: Sequence[Slot]) -> None:
    """Adds hooks that check the model when it is called, since fused kernels or DDP may be applied after the swap."""
    for slot in slots:
        watch_calls(model, slot)
    called = [module for module in ancestors(model, slots[0]) if not isinstance(module, nn.ModuleList | nn.ModuleDict)]
    for module in called[:2]:  # peft calls the outermost module's `forward` directly, which skips its hooks
        if "swap_follows_buffers" not in vars(module):
            vars(module)["swap_follows_buffers"] = False
            module.register_forward_pre_hook(_before_call)


def _before_call(module: Any, _: Any) -> None:
    if not torch.compiler.is_compiling() and not module.swap_follows_buffers and is_distributed():
        reload_fit_intervals(module)
        module.swap_follows_buffers = True


def is_as_configured(model: Any) -> bool:
    """Whether transformers would build an identical model from the config: same tensor shapes, same activations."""
    records = [record for module in model.modules() if (record := record_of(module))]
    if any(record.takes_value for record in records):
        return False
    with suppress(Exception), evaluating(model):  # the constructor may raise anything, e.g. for an unknown function
        with torch.device("meta"):
            built = type(model)(copy.deepcopy(model.config)).eval()
        if _shapes(built) != {name: shape for name, shape in _shapes(model).items() if not name.endswith(RECORD)}:
            return False
        return all(_are_equal(slot, slot_at(built, slot.name)) for slot in all_slots(model) if _is_fixed(slot))
    return False


def _shapes(model: nn.Module) -> dict[str, torch.Size]:
    return {name: tensor.shape for name, tensor in tensors_of(model).items()}


def _is_fixed(slot: Slot) -> bool:
    """Whether the slot's function can be compared with its meta-device counterpart, whose tensors have no values."""
    function = slot.get()
    return bool(record_of(function)) or not isinstance(function, nn.Module) or not tensors_of(function)


def _are_equal(first: Slot, second: Slot) -> bool:
    x = assumed_inputs(first.width or PROBE_WIDTH).double()
    x = torch.cat([x, 100 * x])  # large inputs reveal a clamp with a high threshold
    return torch.allclose(on_cpu_in_fp64(first.get())(x), on_cpu_in_fp64(second.get())(x), atol=1e-5)
