"""Warns when a block runs without calling its swapped activation, as it does once a fused kernel is patched in.

A block's hooks note that a call is due, and look afterwards whether it came. torch.compile runs the functions under
`assume_constant_result` once, while it traces, and leaves them out of its graph. So compiled blocks are checked too.
"""

import threading
import warnings
from collections.abc import Sequence
from typing import Any

import torch
from torch import nn

from actbench.activations.swapping.slots import PEFT_COPY, Slot, some

FUSED_KERNEL = (
    "if a fused kernel computes the old function instead, as with use_liger_kernel, turn it off for the feed-forward "
    "blocks"
)

_THREAD = threading.local()  # DataParallel runs each replica in a thread
_COMPILED: set[str] = set()  # the activations that a compiled graph computes, where no hook sees their calls


def check_bypassed(bypassed: Sequence[Slot], chosen: Sequence[Slot]) -> None:
    """Warns of blocks that the swap leaves out, because they have run on the sample without calling any activation."""
    swapped_blocks = {slot.parent for slot in chosen}
    names = [slot.name for slot in bypassed if slot.parent not in swapped_blocks]
    if names:
        message = f"some blocks keep the old function, because they run without calling {some(names)}"
        warnings.warn(f"{message}: {FUSED_KERNEL}", stacklevel=4)


def report_calls(activation: nn.Module, name: str) -> None:
    """Makes a new activation note its calls for the blocks that watch it."""
    vars(activation)["swap_name"] = name
    activation.register_forward_pre_hook(_before_activation)


def watch_calls(model: nn.Module, slot: Slot) -> None:
    """Watches the slot's new activation from its block and from the layer around that: either may be patched."""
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
    if hasattr(module, "swap_name"):
        _check_call(module.swap_name, type(block).__name__)


def _in_use(module: Any) -> Any:
    """The module itself or, for a wrapper of peft, the one inside that it calls."""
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
def _check_call(name: str, block: str) -> None:
    if vars(_THREAD).pop("is_due", False) and name not in _COMPILED:
        warnings.warn(f"{block} ran without calling its swapped activation '{name}': {FUSED_KERNEL}", stacklevel=1)
