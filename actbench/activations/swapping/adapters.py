"""Keeps the activations of peft's adapters out of the base model, which `disable_adapter()` must give back.

peft loads an adapter's activation into a copy of the model's own. So `restore` has to put it into the base model, but
only as a loan: once peft has made its copy, the function that it displaced comes back.
"""

from collections.abc import Iterable
from typing import Any

from torch import Tensor, nn

from actbench.activations.swapping.record import RECORD, read_record, record_of
from actbench.activations.swapping.slots import PEFT_COPY, AsModule, Slot, device_of, install, slot_at
from actbench.activations.swapping.state import rebuild, refuse_code

ADAPTER_PREFIX = "base_model.model."  # of the keys in a saved adapter
DISPLACED = "swap_displaced"


def is_of_adapter(key: str) -> bool:
    """Whether the key is as in a saved adapter, which leaves out the name of peft's copy."""
    return key.startswith(ADAPTER_PREFIX) and not PEFT_COPY.search(key)


def lend(activation: nn.Module, slot: Slot) -> None:
    """Notes in an adapter's activation which function of the base model it is about to displace."""
    old = slot.get()
    if not isinstance(old, nn.Module):
        old = AsModule(old)
    vars(activation)[DISPLACED] = vars(old).get(DISPLACED, old)  # not as a submodule, which would be saved


def end_loans(model: nn.Module) -> None:
    """Gives the base model its own functions back, wherever peft has copied an adapter's."""
    for name, module in list(model.named_modules()):
        if DISPLACED in vars(module) and PEFT_COPY.search(name):
            old = vars(module).pop(DISPLACED)
            slot = slot_at(model, name)
            if slot.is_set_aside:
                slot.set(old.to(device_of(model, slot)).train(module.training).requires_grad_(False))


def follow_adapters(model: nn.Module, slots: Iterable[Slot]) -> None:
    """Prepares the model for the adapters that peft loads later. They may run the same code as is in these slots."""
    if "swap_trusted" not in vars(model):
        vars(model)["swap_trusted"] = []
        model.register_load_state_dict_pre_hook(_before_loading)
    for slot in slots:
        record = record_of(slot.get())
        assert record is not None
        vars(model)["swap_trusted"].append(record.code())


def _before_loading(model: Any, state: dict[str, Tensor], prefix: str, *_: Any) -> None:
    """Builds the activations of a further adapter. peft has copied the old function for it, and would drop them."""
    end_loans(model)
    for key in [key for key in state if key.endswith(RECORD) and is_of_adapter(key)]:
        slot = _copy_being_loaded(model, key.removeprefix(prefix).removesuffix(f".{RECORD}"), state)
        if slot is None:
            continue
        record = read_record(state[key], key)
        if record.code() not in model.swap_trusted:
            refuse_code(record, "restore this adapter into the base model first of all, with trust_code=True")
        saved_at = key.removesuffix(RECORD)
        activation = rebuild(record, state, saved_at)
        install(model, slot, activation.requires_grad_(_learns(model, slot)))
        for name in [name for name in state if name.startswith(saved_at)]:
            state[f"{prefix}{slot.name}.{name.removeprefix(saved_at)}"] = state.pop(name)


def _copy_being_loaded(model: nn.Module, name: str, keys: Iterable[str]) -> Slot | None:
    """peft's copy of the activation `name`, for the adapter whose weights have these keys."""
    for path, _ in model.named_modules():
        if PEFT_COPY.sub("", path) == name and any(_are_of_one_adapter(path, key) for key in keys):
            return slot_at(model, path)
    return None


def _learns(model: nn.Module, slot: Slot) -> bool:
    """Whether the weights of the slot's adapter learn."""
    return any(weight.requires_grad for key, weight in model.named_parameters() if _are_of_one_adapter(slot.name, key))


def _are_of_one_adapter(copy: str, weight: str) -> bool:
    """Compares the names of a copy and a weight, such as "act.modules_to_save.mine" and "up.lora_A.mine.weight"."""
    adapter = copy.partition(".modules_to_save.")[2].split(".")[0]
    return adapter in weight.split(".")[-2:]
