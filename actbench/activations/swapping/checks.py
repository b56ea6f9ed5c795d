"""Warns of swapped activations that would not learn, or that an adapter or a config would be saved without."""

import json
import warnings
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Any

import torch
from torch import nn

from actbench.activations.swapping.adapters import end_loans
from actbench.activations.swapping.bypass import watch_calls
from actbench.activations.swapping.ranks import follow_buffers, is_distributed
from actbench.activations.swapping.record import RECORD, SwapRecord, read_record, record_of
from actbench.activations.swapping.slots import PEFT_COPY, Slot, ancestors
from actbench.errors import BadInput

# The keys under which the configs of transformers name the function of the feed-forward blocks.
CONFIG_KEYS = ("hidden_activation", "hidden_act", "activation_function", "dense_act_fn", "activation")


def check_adapter(model: nn.Module) -> bool:
    """Warns, and returns False, if the model has an adapter of peft that leaves out a swapped activation."""
    modules = dict(model.named_modules())
    unsaved = [name for name, module in modules.items() if record_of(module) and not PEFT_COPY.search(name)]
    if not unsaved or not any(type(module).__module__.startswith("peft.") for module in modules.values()):
        return True
    endings = json.dumps(_endings(unsaved, modules.keys() - unsaved))
    message = (
        "peft leaves the swapped activations out of the saved adapter, and those that were there before it are frozen: "
        f"write LoraConfig(..., modules_to_save={endings})"
    )
    warnings.warn(message, stacklevel=1)
    return False


def _endings(names: list[str], others: Collection[str]) -> list[str]:
    """The shortest endings of the names that none of the other modules has: peft chooses modules by their endings."""
    endings = set()
    for name in names:
        *path, ending = name.removeprefix("base_model.model.").split(".")
        while path and any(other.endswith(ending) for other in others):
            ending = f"{path.pop()}.{ending}"
        endings.add(ending)
    return sorted(endings)


def check_training(model: nn.Module) -> None:
    """Warns if the model learns, but its swapped activations would not, or would not be saved."""
    if not any(parameter.requires_grad for parameter in model.parameters()) or not check_adapter(model):
        return
    swapped = [module for module in model.modules() if record_of(module) and "is_frozen_by_recipe" not in vars(module)]
    coefficients = [parameter for module in swapped for parameter in module.parameters()]
    if coefficients and not any(coefficient.requires_grad for coefficient in coefficients):
        message = "the swapped activations are frozen: if they should learn, call requires_grad_() on them"
        warnings.warn(message, stacklevel=1)


def watch(model: nn.Module, slots: Sequence[Slot]) -> None:
    """Checks the model when it is called. peft and DDP may come after the swap, and a Trainer never calls actbench."""
    for slot in slots:
        watch_calls(model, slot)
    holders = ancestors(model, slots[0])
    for module in [holder for holder in holders if hasattr(holder, "save_pretrained")][-1:]:
        if "swap_was_saved" not in vars(module):
            module.register_state_dict_pre_hook(_check_config)
        vars(module)["swap_was_saved"] = False
    called = [module for module in holders if not isinstance(module, nn.ModuleList | nn.ModuleDict)]
    for module in called[:2]:  # peft calls the outermost one's `forward` directly, which skips its hooks
        if "swap_checked" not in vars(module):
            vars(module)["swap_checked"] = set()
            module.register_forward_pre_hook(_before_call)


def _before_call(module: Any, _: Any) -> None:
    if torch.compiler.is_compiling():
        return
    # A walk through the model would slow every step, so each situation is checked once. peft freezes the first weight.
    first_weight = next(module.parameters(), torch.empty(0))
    situation = (first_weight.requires_grad, module.training, torch.is_grad_enabled(), is_distributed())
    if situation in module.swap_checked:
        return
    module.swap_checked.add(situation)
    end_loans(module)  # where peft has wrapped the model, but no state dict was loaded
    _check_values(module)
    if is_distributed():
        follow_buffers(module)
    if torch.is_grad_enabled():
        check_training(module)


def _check_values(model: nn.Module) -> None:
    """Warns if an activation has left the meta device without its values, which an unreadable record shows.

    `from_pretrained` builds a model there, and assigns empty tensors in the place of those that the checkpoint lacks.
    """
    for module in model.modules():
        record = record_of(module)
        if record is None or not module.values_off_meta or not list(module.parameters()):
            continue
        try:
            with suppress(RuntimeError):  # it has no memory to read: on the meta device, or under vmap
                read_record(module.get_buffer(RECORD), record.slot)
        except BadInput:
            remedy = "swap after from_pretrained, and not in the model's constructor"
            warnings.warn(f"the coefficients of the activation {record.slot} are uninitialised: {remedy}", stacklevel=1)
            return


def _check_config(model: Any, *_: Any) -> None:
    """Warns once that the config names another function. It is not changed: the baseline's model may share it."""
    if model.swap_was_saved:
        return
    model.swap_was_saved = True
    config = getattr(model, "config", None)
    key = next((key for key in CONFIG_KEYS if isinstance(getattr(config, key, None), str)), "")
    named = getattr(config, key, None)
    for path, module in model.named_modules():
        record = record_of(module)
        if record is None or PEFT_COPY.search(path):  # an adapter is saved without the config
            continue
        if list(module.parameters()) or not _computes(record, named):
            entry = f" ({key}: {named})" if key else ""
            message = (
                f"the model's config still names the old activation{entry}, so from_pretrained and whatever else reads "
                f"config.json will not compute the swapped '{record.name}': call actbench.restore after loading"
            )
            warnings.warn(message, stacklevel=1)
            return


def _computes(record: SwapRecord, name: str | None) -> bool:
    """Whether the activation is the function that a config calls `name`, as the gate of "swiglu" is "silu"."""
    if record.takes_value or name is None or not name.isidentifier():  # a config does not get to run a file
        return False
    named = SwapRecord(slot=record.slot, name=name, options={}, fitted={}, width=record.width)
    with suppress(BadInput), torch.device("cpu"):
        x = torch.linspace(-20, 20, 64 * record.width, dtype=torch.float32).view(64, -1)
        return torch.allclose(record.build().eval()(x.clone()), named.build().eval()(x), atol=1e-5)
    return False
