"""Raises an error if a block runs without calling its swapped activation, as happens with a patched-in fused kernel.

A block's pre-hook sets a flag, the activation clears it, and the block's forward hook checks it. torch.compile runs
`assume_constant_result` functions once during tracing and omits them from the graph, so compiled blocks are covered.
"""

import inspect
import threading
from collections.abc import Sequence
from typing import Any

import torch
from torch import Tensor, nn

from actbench.activations.swapping.slots import PEFT_COPY, Slot, some
from actbench.errors import BadInput, Problem

FUSED_KERNEL = "turn off fused kernels for the feed-forward blocks, such as those of use_liger_kernel"

_THREAD = threading.local()  # DataParallel runs each replica in a thread
_COMPILED: set[str] = set()  # activations inside a compiled graph, whose calls the hooks cannot see


def check_bypassed(bypassed: Sequence[Slot], chosen: Sequence[Slot]) -> None:
    """Raises BadInput for blocks that have run on the sample without calling any activation."""
    swapped_blocks = {slot.parent for slot in chosen}
    names = [slot.name for slot in bypassed if slot.parent not in swapped_blocks]
    if names:
        message = f"some blocks would keep the old function, because they run without calling {some(names)}"
        raise BadInput(Problem(message, hint=f"{FUSED_KERNEL}, or select the other blocks with where="))


def report_calls(activation: nn.Module, name: str) -> None:
    vars(activation)["swap_name"] = name
    activation.register_forward_pre_hook(_before_activation)


def watch_calls(model: nn.Module, slot: Slot) -> None:
    """Adds the check to the activation's block and to the enclosing layer, since either may be patched."""
    path = PEFT_COPY.sub("", slot.name).split(".")
    for depth in range(len(path))[-2:]:
        module = model.get_submodule(".".join(path[:depth]))
        if "swap_path" not in vars(module):
            vars(module)["swap_path"] = tuple(path[depth:])
            module.register_forward_pre_hook(_before_block)
            module.register_forward_hook(_after_block)


def _before_block(block: nn.Module, inputs: Any) -> None:
    _expect_call()


def _before_activation(activation: Any, inputs: Any) -> None:
    _note_call(activation.swap_name, torch.compiler.is_compiling())


def _after_block(block: Any, inputs: Any, output: Any) -> None:
    module = block
    for attribute in block.swap_path:
        module = _in_use(getattr(module, attribute, None))
    has_no_tokens = bool(inputs) and isinstance(inputs[0], Tensor) and inputs[0].numel() == 0  # e.g. an idle expert
    if hasattr(module, "swap_name") and not has_no_tokens:
        _check_call(module.swap_name, type(block).__name__, _may_skip(block))


def _may_skip(module: Any) -> bool:
    """Whether the module is a layer around a block, and its `forward` is not patched.

    Such a layer may skip its block legitimately, as in LayerDrop.
    """
    if len(module.swap_path) == 1 or torch.compiler.is_compiling():
        return False
    written = [f"{cls.__qualname__}.forward" for cls in type(module).__mro__]
    return getattr(inspect.unwrap(module.forward), "__qualname__", "") in written


def _in_use(module: Any) -> Any:
    """Returns the module that a peft wrapper currently calls; any other module is returned unchanged."""
    copies = getattr(module, "modules_to_save", None)
    if not isinstance(copies, nn.ModuleDict):
        return module
    for adapter in module.active_adapters:
        if adapter in copies and not module.disable_adapters:
            return copies[adapter]
    return module.original_module


@torch.compiler.assume_constant_result
def _expect_call() -> None:
    _THREAD.is_due = True


@torch.compiler.assume_constant_result
def _note_call(name: str, is_compiling: bool) -> None:
    _THREAD.is_due = False
    if is_compiling:
        _COMPILED.add(name)


@torch.compiler.assume_constant_result
def _check_call(name: str, block: str, may_skip: bool) -> None:
    if vars(_THREAD).pop("is_due", False) and not may_skip and name not in _COMPILED:
        raise BadInput(Problem(f"{block} ran without calling its swapped activation '{name}'", hint=FUSED_KERNEL))
