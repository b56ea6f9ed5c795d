"""Calls the constructor of a custom activation or block, and undoes its effects on global state."""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from actbench.activations.arguments import (
    AS_RELEASED,
    BlockContext,
    for_constructor,
    is_block,
    is_wrapped_module,
    with_width,
)
from actbench.activations.context import seeded, widen
from actbench.activations.custom.blocks.sizing import sized_arguments
from actbench.activations.custom.execution import constants_to_fp32, file_sets_dtype, working_folder
from actbench.activations.custom.isolation import DTYPE, isolated
from actbench.legacy.block_arguments import released_arguments

if TYPE_CHECKING:
    from actbench.activations.base import Activation


def construct_custom(
    cls: type[Activation], options: Mapping[str, Any], width: int | None, model: BlockContext | None = None
) -> Activation:
    """Builds the activation with coefficients and buffers in at least fp32, since bf16 would lose small updates.

    The constructor draws its random numbers from `model.seed`. Only a whole block uses the rest of `model`.
    """
    activation, _ = construct_as_written(cls, options, width, model)
    widen(activation)
    return activation


def construct_as_written(
    cls: Any, options: Mapping[str, Any], width: int | None, model: BlockContext | None = None
) -> tuple[Activation, set[str]]:
    """Builds the activation without upcasting it. Also returns the names of the torch settings that it changed.

    The activation is built on the CPU, even if its constructor asks for a GPU.
    """
    from actbench.activations.custom.cpu_only import CpuOnly  # imports torch, which would slow down `--help`

    variant = cls.for_options(options) if is_wrapped_module(cls) else cls
    model = model or BlockContext()
    if not is_block(options):
        arguments = with_width(cls, options, width)
    elif width is None:
        raise ValueError("a block needs to know the model's width")
    elif AS_RELEASED in options:
        arguments = released_arguments(cls, for_constructor(options), width, model)
    else:
        arguments = sized_arguments(cls, options, width, model)
    with isolated(working_folder(cls)) as changed_settings, seeded(model.seed), CpuOnly() as cpu_only:
        activation = _initialised_block(variant, arguments) if is_block(options) else variant(**arguments)
    if cpu_only.was_asked_for_gpu:
        activation.cpu()  # notifies modules that choose their kernel when they are moved
    if is_wrapped_module(cls) and "forward" in vars(activation):
        _adopt_chosen_forward(activation)
    if DTYPE in changed_settings or file_sets_dtype(cls):
        for module in activation.float().modules():  # `float` casts only parameters and buffers
            constants_to_fp32(vars(module))
    if activation.block_width is None:
        activation.block_width = width
    return activation, changed_settings


def _initialised_block(cls: type[Activation], arguments: Mapping[str, Any]) -> Activation:
    """Builds the block, and randomly initialises any parameters that its constructor leaves as torch.empty."""
    import torch

    torch.set_deterministic_debug_mode("warn")  # makes torch.empty fill with nan; the caller restores the mode
    block = cls(**arguments)
    for parameter in block.parameters():
        if not torch.nn.parameter.is_lazy(parameter) and parameter.isnan().all():
            torch.nn.init.normal_(parameter, std=0.02)
    return block


def _adopt_chosen_forward(activation: Activation) -> None:
    """Moves a `self.forward` assigned by the constructor to `call`, so that it does not shadow Activation.forward."""
    chosen = inspect.unwrap(vars(activation)["forward"])
    if getattr(chosen, "__func__", None) is not type(activation).forward:  # as in torch.compile(self.forward)
        vars(activation)["call"] = vars(activation).pop("forward")
