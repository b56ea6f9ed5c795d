"""Makes swapped activations part of a peft adapter, so that they are trained, saved and disabled together with it.

peft saves the contents of its ModulesToSaveWrapper, which holds the base model's module and a copy for each adapter.
This module adds the wrapper itself, because `modules_to_save` is easy to forget and peft rejects it in stacked experts.

`restore` may be called before the adapter exists. The activation is then installed in the base model temporarily. Once
peft has created the adapter, the activation moves into the adapter and the base model gets its original function back.

A *slot* is a module attribute that holds an activation. A *record* describes how a swapped activation was built.
"""

import copy
import functools
from collections.abc import Collection
from typing import Any

from torch import Tensor, nn

from actbench.activations.swapping.record import RECORD, read_record, record_of
from actbench.activations.swapping.slots import PEFT_COPY, AsModule, Slot, device_of, install, slot_at
from actbench.activations.swapping.state import rebuild, refuse_code
from actbench.errors import BadInput, Problem

ADAPTER_PREFIX = "base_model.model."  # of the keys in a saved adapter
DISPLACED = "swap_displaced"
PROMPT_LEARNING = Problem(
    "a prompt-tuning or prefix-tuning adapter would be loaded without swapped activations",
    hint="use LoRA, or another peft method that adapts the layers",
)


def is_of_adapter(key: str) -> bool:
    """Whether the key comes from a saved adapter. Such keys omit the "modules_to_save.NAME" part."""
    return key.startswith(ADAPTER_PREFIX) and not PEFT_COPY.search(key)


def check_can_hold_activations(model: nn.Module) -> None:
    """Raises BadInput if the model has an adapter that would be saved without new activations."""
    if any(config.is_prompt_learning for config in getattr(model, "peft_config", {}).values()):
        raise BadInput(PROMPT_LEARNING)


def active_adapter(model: nn.Module) -> str | None:
    for module in model.modules():
        if type(module).__module__.startswith("peft.") and getattr(module, "active_adapters", None):
            return str(module.active_adapters[0])  # type: ignore[index]
    return None


def adapters_with_activations(model: nn.Module) -> set[str]:
    return {_adapter_of(name) for name, module in model.named_modules() if record_of(module)} - {""}


def record_displaced(activation: nn.Module, slot: Slot) -> None:
    """Stores the slot's current function on the activation that will replace it, so the base model can get it back."""
    old = slot.get()
    # Bypasses submodule registration, so that the old function is not saved in the state dict.
    vars(activation)[DISPLACED] = getattr(old, DISPLACED, old)


def move_into_adapter(model: nn.Module, adapter: str) -> None:
    """Moves temporarily installed activations into the adapter, and restores the base model's original functions."""
    _follow_loading(model)
    for name, activation in list(model.named_modules()):
        if DISPLACED not in vars(activation):
            continue
        old = _as_module(vars(activation).pop(DISPLACED))
        slot = slot_at(model, name)
        if _adapter_of(name):  # peft has copied it already
            continue
        slot.set(old.to(device_of(model, slot)).train(activation.training).requires_grad_(False))
        if not slot.is_set_aside:
            _copy_for(model, name, adapter).set(activation)


def adopt_activations(model: nn.Module, adapter: str, is_trainable: bool) -> None:
    """Gives a newly created adapter its own copies of the swapped activations."""
    move_into_adapter(model, adapter)
    for name, activation in list(model.named_modules()):
        place = name.removesuffix(".original_module")
        if record_of(activation) and not PEFT_COPY.search(place):
            _copy_for(model, place, adapter).set(copy.deepcopy(activation))
    for name, activation in model.named_modules():
        if record_of(activation) and _adapter_of(name) == adapter:
            activation.requires_grad_(is_trainable and adapter == active_adapter(model))


def _adapter_of(name: str) -> str:
    """The adapter in a name such as "mlp.act.modules_to_save.mine"; empty for a module of the base model."""
    return name.partition(".modules_to_save.")[2].split(".")[0]


def _as_module(function: Any) -> nn.Module:
    return function if isinstance(function, nn.Module) else AsModule(function)


def _copy_for(model: nn.Module, name: str, adapter: str) -> Slot:
    """Returns the slot of the adapter's copy of the module `name`, creating the copy and its wrapper if needed."""
    for path, _ in model.named_modules():
        if _adapter_of(path) == adapter and PEFT_COPY.sub("", path) == name:
            return slot_at(model, path)
    slot = slot_at(model, name)
    wrapper = slot.get()
    if hasattr(wrapper, "original_module"):
        wrapper.update(adapter)
    else:
        wrapper = _wrapper_class()(_as_module(wrapper), adapter).train(slot.parent.training)
        wrapper.set_adapter([adapter] if adapter == active_adapter(model) else [])
        slot.set(wrapper)
    return slot_at(model, f"{name}.modules_to_save.{adapter}")


@functools.cache
def _wrapper_class() -> Any:
    from peft.utils import ModulesToSaveWrapper  # peft is optional

    class ActivationWrapper(ModulesToSaveWrapper):  # type: ignore[misc,unused-ignore]
        def adapter_state_dict_load_map(self, adapter_name: str) -> dict[str, str]:
            """Leaves loading to `_before_loading`, since the saved adapter may have another activation or none."""
            return {}

    return ActivationWrapper


def _follow_loading(model: nn.Module) -> None:
    if "swap_follows_adapters" not in vars(model):
        vars(model)["swap_follows_adapters"] = True
        model.register_load_state_dict_pre_hook(_before_loading)


def _before_loading(model: Any, state: dict[str, Tensor], prefix: str, *_: Any) -> None:
    """Builds the activations of the adapter being loaded, and renames their keys so that peft does not drop them."""
    records = [key for key in state if key.endswith(RECORD) and is_of_adapter(key)]
    adapter = _adapter_being_loaded(model, state) if records else None
    if adapter is None:
        return
    trusted = [record.code() for module in model.modules() if (record := record_of(module))]
    is_trainable = any(weight.requires_grad for key, weight in model.named_parameters() if _is_weight_of(adapter, key))
    for key in records:
        saved_at = key.removesuffix(RECORD)
        record = read_record(state[key], key)
        if record.code() not in trusted:
            refuse_code(record, "first load this adapter into actbench.restore(base_model, FOLDER, trust_code=True)")
        slot = _copy_for(model, saved_at.removeprefix(prefix).removesuffix("."), adapter)
        present = record_of(slot.get())
        # If the slot already has the same function, keep that module, because an optimiser may hold its parameters.
        if present is None or present.function() != record.function():
            install(model, slot, rebuild(record, state, saved_at).requires_grad_(is_trainable))
        for name in [name for name in state if name.startswith(saved_at)]:
            state[f"{prefix}{slot.name}.{name.removeprefix(saved_at)}"] = state.pop(name)


def _adapter_being_loaded(model: nn.Module, keys: Collection[str]) -> str | None:
    for adapter in getattr(model, "peft_config", ()):
        if any(_is_weight_of(adapter, key) for key in keys):
            return str(adapter)
    return None


def _is_weight_of(adapter: str, key: str) -> bool:
    """Whether the key names one of the adapter's weights, such as "up.lora_A.mine.weight" for the adapter "mine"."""
    return adapter in key.split(".")[-2:]
