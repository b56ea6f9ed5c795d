"""Rebuilds a saved model's swapped activations in a model that still has the original activations.

A slot is a module attribute that holds an activation (slots.py). A record describes how a saved activation was built
(record.py).
"""

import contextlib
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import torch
from safetensors import SafetensorError, safe_open
from torch import Tensor, nn

from actbench.activations.base import Activation
from actbench.activations.distance import relative_error
from actbench.activations.swapping.adapters import active_adapter, is_of_adapter, move_into_adapter, record_displaced
from actbench.activations.swapping.checks import watch
from actbench.activations.swapping.code_hashes import check_code_hashes
from actbench.activations.swapping.observation import evaluating
from actbench.activations.swapping.plain_blocks import ungated_as_saved
from actbench.activations.swapping.record import RECORD, SwapRecord, read_record
from actbench.activations.swapping.slots import PEFT_COPY, Slot, all_slots, install, undone_on_error
from actbench.activations.swapping.state import rebuild, refuse_code
from actbench.errors import BadInput, Problem
from actbench.files import user_path

LOAD_WEIGHTS = "after restore, load its weights with load_state_dict or safetensors.torch.load_model"
OTHER_WEIGHTS = 0.2  # a relative error too large to come from a dtype cast
NEEDS_RESTORE = "use actbench.restore(from_pretrained(FOLDER), FOLDER), because the activations were swapped"
SEVERAL_ADAPTERS = Problem(
    "the model has several adapters, so it is unclear which one the activations are for",
    hint="restore the first adapter into the base model; load_adapter then loads the others' activations",
)
BLOCKS = "swap_blocks"  # module attribute: hooks that block calls until `restore` has run, keyed by `of_adapter`


def restore(model: nn.Module, saved: str | Path | Mapping[str, Tensor], trust_code: bool) -> None:
    """See `actbench.restore`."""
    is_folder = not isinstance(saved, Mapping) and user_path(saved).is_dir()
    with contextlib.ExitStack() as stack:
        state = saved if isinstance(saved, Mapping) else _Files(user_path(saved), stack)
        prefixes = [key.removesuffix(RECORD) for key in state if key.endswith(RECORD)]
        if not prefixes:
            raise _nothing_to_restore(saved)
        of_adapter = is_of_adapter(prefixes[0])
        if of_adapter and len(getattr(model, "peft_config", ())) > 1:
            raise BadInput(SEVERAL_ADAPTERS)
        stack.enter_context(ungated_as_saved(model, state, prefixes))

        activations: dict[Slot, Activation] = {}
        with evaluating(model), torch.device("cpu"), torch.inference_mode(False):
            slots = all_slots(model)
            for prefix in prefixes:
                record = read_record(state[prefix + RECORD], prefix + RECORD)
                if not trust_code:
                    refuse_code(record, "pass trust_code=True")
                slot = _find_slot(slots, record, prefix.removesuffix("."))
                if is_folder and not of_adapter and not activations:  # peft loads an adapter's weights later
                    _check_matrices(slot, state, prefix)
                activations[slot] = rebuild(record, state, prefix)
                if of_adapter and not PEFT_COPY.search(slot.name):
                    record_displaced(activations[slot], slot)
        if not isinstance(saved, Mapping):
            check_code_hashes(activations.values(), user_path(saved) if is_folder else user_path(saved).parent)
        with undone_on_error(model, activations):
            for slot, activation in activations.items():
                install(model, slot, activation)
    watch(model, list(activations))
    if adapter := active_adapter(model):
        move_into_adapter(model, adapter)
    for module in model.modules():
        if of_adapter in vars(module).get(BLOCKS, {}):
            vars(module)[BLOCKS].pop(of_adapter).remove()


def block_until_restored(model: nn.Module, of_adapter: bool) -> None:
    """Makes every layer raise when it is called, in a model that was loaded without its swapped activations."""
    for module in model.modules():
        if list(module.children()) and any(weight.ndim > 1 for weight in module.parameters()):
            blocks = vars(module).setdefault(BLOCKS, {})
            if of_adapter not in blocks:
                blocks[of_adapter] = module.register_forward_pre_hook(check_restored)


def check_restored(model: nn.Module, *_: Any) -> None:
    if vars(model).get(BLOCKS):
        message = "the model was saved with swapped activations, and loaded without them"
        raise BadInput(Problem(message, hint="call actbench.restore(model, FOLDER) first"))


def _nothing_to_restore(saved: str | Path | Mapping[str, Tensor]) -> BadInput:
    hint = "save the model or its adapter after actbench.swap"
    if not isinstance(saved, Mapping):
        return BadInput(Problem("it holds no swapped activation", str(saved), hint=hint))
    for key, value in saved.items():  # a training checkpoint nests the model's state dict
        if isinstance(value, Mapping) and any(str(inner).endswith(RECORD) for inner in value):
            hint = f"give the state dict that is inside it: checkpoint[{key!r}]"
    return BadInput(Problem("it holds no swapped activation", hint=hint))


def _check_matrices(slot: Slot, state: Mapping[str, Tensor], prefix: str) -> None:
    """Raises BadInput if the block's weights differ from the saved ones, e.g. if the block was built after loading."""
    saved_at = prefix.removesuffix(f"{slot.attribute}.")
    for name, weight in slot.parent.named_parameters():
        is_readable = type(weight) is nn.Parameter and weight.is_floating_point() and not weight.is_meta
        if not is_readable or weight.ndim < 2 or saved_at + name not in state:
            continue
        saved = state[saved_at + name]
        if saved.shape == weight.shape and relative_error(weight.detach().cpu().float(), saved.float()) > OTHER_WEIGHTS:
            hint = "load the weights too: actbench.restore(model, state).load_state_dict(state)"
            raise BadInput(Problem(f"{saved_at}{name} differs from the saved weights", hint=hint))
        return


def _find_slot(slots: list[Slot], record: SwapRecord, key: str) -> Slot:
    """Returns the slot that a record belongs to.

    The names may differ by a prefix such as "bert.", because a task head may have been added or removed since saving.
    """
    names = [key, record.slot]  # transformers renames the keys of some models when saving
    names += [PEFT_COPY.sub("", name).replace(".base_layer", "") for name in names]  # LoRA wraps stacked experts
    for name in names:
        for matches in (
            [slot for slot in slots if slot.name == name],
            [slot for slot in slots if slot.name.endswith(f".{name}") or name.endswith(f".{slot.name}")],
            [slot for slot in slots if PEFT_COPY.sub("", slot.name) == name and not slot.is_set_aside],
        ):
            if len(matches) == 1:
                return matches[0]
    hint = f"build it with the saved model's architecture; {LOAD_WEIGHTS}"
    raise BadInput(Problem(f"the model has no activation at {record.slot}", hint=hint))


class _Files(Mapping[str, Tensor]):
    """The tensors in a .safetensors file or in a `save_pretrained` folder, read on demand."""

    def __init__(self, path: Path, open_files: contextlib.ExitStack):
        files = [path]
        if path.is_dir():
            files = list(path.glob("model.safetensors")) or sorted(path.glob("*.safetensors"))
        hint = "give a folder that save_pretrained wrote, a .safetensors file, or a state dict"
        if not files or not path.exists():
            raise BadInput(Problem("no .safetensors file found", str(path), hint=hint))
        self._file_of: dict[str, Any] = {}
        for file in files:
            try:
                opened = open_files.enter_context(safe_open(file, "pt"))
            except (SafetensorError, OSError) as error:
                raise BadInput(Problem(f"cannot be read: {error}", str(file), hint=hint)) from None
            self._file_of |= dict.fromkeys(opened.keys(), opened)

    def __getitem__(self, key: str) -> Tensor:
        tensor: Tensor = self._file_of[key].get_tensor(key)
        return tensor

    def __iter__(self) -> Iterator[str]:
        return iter(self._file_of)

    def __len__(self) -> int:
        return len(self._file_of)
