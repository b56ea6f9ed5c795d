"""Builds a saved model's swapped activations again, in a model that has the original ones."""

import contextlib
import warnings
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import torch
from safetensors import SafetensorError, safe_open
from torch import Tensor, nn

from actbench.activations.swapping.adapters import follow_adapters, is_of_adapter, lend
from actbench.activations.swapping.checks import watch
from actbench.activations.swapping.observation import evaluating
from actbench.activations.swapping.record import RECORD, SwapRecord, read_record
from actbench.activations.swapping.slots import PEFT_COPY, Slot, all_slots, install, undone_on_error
from actbench.activations.swapping.state import rebuild, refuse_code
from actbench.errors import BadInput, Problem
from actbench.files import user_path

SEVERAL_ADAPTERS = (
    "the model has several adapters, and the activations go to the one that has the name under which they were "
    "trained: restore only the first adapter, into the base model, and load_adapter brings those of the others"
)


def restore(model: nn.Module, saved: str | Path | Mapping[str, Tensor], trust_code: bool) -> None:
    """See `actbench.restore`."""
    state = saved if isinstance(saved, Mapping) else _read_activations(user_path(saved))
    prefixes = [key.removesuffix(RECORD) for key in state if key.endswith(RECORD)]
    if not prefixes:
        where = "" if isinstance(saved, Mapping) else str(saved)
        hint = "save the model after actbench.swap; an adapter of peft holds only those in its modules_to_save"
        for key, value in state.items():  # a training's checkpoint has the state dict beside the optimiser's
            if isinstance(value, Mapping) and any(str(inner).endswith(RECORD) for inner in value):
                hint = f"give the state dict that is inside it: checkpoint[{key!r}]"
        raise BadInput(Problem("it holds no swapped activation", where, hint=hint))

    activations = {}
    with evaluating(model), torch.device("cpu"), torch.inference_mode(False):
        slots = all_slots(model)
        for prefix in prefixes:
            record = read_record(state[prefix + RECORD], prefix + RECORD)
            if not trust_code:
                refuse_code(record, "pass trust_code=True")
            slot = _find_slot(slots, record, prefix.removesuffix("."))
            activations[slot] = rebuild(record, state, prefix)
            if is_of_adapter(prefix) and not PEFT_COPY.search(slot.name):
                lend(activations[slot], slot)
            elif is_of_adapter(prefix) and len(getattr(model, "peft_config", ())) > 1:
                warnings.warn(SEVERAL_ADAPTERS, stacklevel=3)
    with undone_on_error(model, activations):
        for slot, activation in activations.items():
            install(model, slot, activation)
    watch(model, list(activations))
    follow_adapters(model, activations)


def _find_slot(slots: list[Slot], record: SwapRecord, key: str) -> Slot:
    """The slot that a record is for. The model may have gained or lost a head, and with it a prefix such as "bert."."""
    for name in (key, record.slot):  # transformers saves some models under other names than they have in memory
        for matches in (
            [slot for slot in slots if slot.name == name],
            [slot for slot in slots if slot.name.endswith(f".{name}") or name.endswith(f".{slot.name}")],
            [slot for slot in slots if PEFT_COPY.sub("", slot.name) == name and not slot.is_set_aside],
        ):
            if len(matches) == 1:
                return matches[0]
    raise BadInput(Problem(f"the model has no activation at {record.slot}", hint="build it as the saved one was built"))


def _read_activations(path: Path) -> dict[str, Tensor]:
    """The tensors of the swapped activations in a .safetensors file, or in a folder that `save_pretrained` wrote."""
    files = [path]
    if path.is_dir():
        files = list(path.glob("model.safetensors")) or sorted(path.glob("*.safetensors"))
    hint = "give a folder that save_pretrained wrote, a .safetensors file, or a state dict"
    if not files or not path.exists():
        raise BadInput(Problem("no .safetensors file is there", str(path), hint=hint))
    with contextlib.ExitStack() as open_files:
        file_of: dict[str, Any] = {}
        for file in files:
            try:
                opened = open_files.enter_context(safe_open(file, "pt"))
            except (SafetensorError, OSError) as error:
                raise BadInput(Problem(f"cannot be read: {error}", str(file), hint=hint)) from None
            file_of |= dict.fromkeys(opened.keys(), opened)
        prefixes = tuple(key.removesuffix(RECORD) for key in file_of if key.endswith(RECORD))
        return {key: opened.get_tensor(key) for key, opened in file_of.items() if key.startswith(prefixes)}
