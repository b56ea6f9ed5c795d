"""Gives an activation the same initial state on all ranks, even if each passes another `sample` to `swap`."""

import hashlib
import os
import warnings
from collections import Counter

import safetensors.torch
from torch import distributed, nn

from actbench.activations.base import Activation
from actbench.activations.swapping.record import RECORD, SwapRecord, read_record, record_of
from actbench.activations.swapping.state import set_record
from actbench.errors import BadInput, Problem

CHUNK = 1 << 22  # characters; torch's store takes at most 8 MB at once
DIFFERENT_INITIALISATIONS = (
    "the ranks passed different samples or weights to actbench.swap, so all use the initialisation of the rank that "
    "swapped first: pass the same sample on every rank for a reproducible run"
)
NO_GROUP_YET = Problem(
    "the ranks have no process group yet, so each would initialise its activations from its own sample",
    hint="swap after torch.distributed.init_process_group, or after creating the TrainingArguments",
)

_SWAPS: Counter[str] = Counter()  # how often this process has swapped each function in at each module path


def is_distributed() -> bool:
    return distributed.is_available() and distributed.is_initialized() and distributed.get_world_size() > 1


def check_unwrapped(model: nn.Module) -> None:
    """Raises BadInput if DDP or FSDP already wraps the model, since new coefficients would not be synchronised."""
    is_replicated = any(isinstance(module, nn.parallel.DistributedDataParallel) for module in model.modules())
    is_sharded = any(hasattr(module, "unshard") for module in model.modules())
    if is_replicated or is_sharded:
        message = "DDP and fully_shard synchronise only existing parameters, so the new ones would differ between ranks"
        raise BadInput(Problem(message, hint="swap before you wrap or shard the model"))


def share_initial_state(activation: Activation, record: SwapRecord) -> None:
    """Gives a new activation the initial state that it has on the first rank to build it.

    The state is passed through the process group's store, so that no rank waits for another to swap. A broadcast would
    hang if only one rank swaps, or if the ranks hold different layers.
    """
    if not is_distributed():
        if os.environ.get("WORLD_SIZE", "1") != "1":
            raise BadInput(NO_GROUP_YET)
        return
    key = f"actbench.swap/{record.slot}/{record.function()}/{record.width}"
    _SWAPS[key] += 1
    ours = safetensors.torch.save({name: value.contiguous().clone() for name, value in activation.state_dict().items()})
    first = _first_published(f"{key}/{_SWAPS[key]}", ours)
    if first != ours:
        warnings.warn(DIFFERENT_INITIALISATIONS, stacklevel=1)
        activation.load_state_dict(safetensors.torch.load(first))


def _first_published(key: str, ours: bytes) -> bytes:
    """Publishes `ours` under the key unless another rank was first. Returns the bytes of the first rank."""
    assert distributed.group.WORLD is not None
    store = distributed.group.WORLD.get_group_store()
    text = ours.hex()
    label = f"{distributed.get_rank()} {len(text)} {hashlib.sha256(ours).hexdigest()}"
    first = store.compare_set(key, "", label).decode()
    _, length, digest = first.split()
    positions = range(0, int(length), CHUNK)
    if first == label:
        for position in positions:
            store.set(f"{key}/{position}", text[position : position + CHUNK])
    if label.endswith(digest):
        return ours
    return b"".join(bytes.fromhex(store.get(f"{key}/{position}").decode()) for position in positions)


def reload_fit_intervals(model: nn.Module) -> None:
    """Re-reads the input interval on which each RAF was fitted.

    The interval is stored in a buffer with the swap's metadata, and DDP overwrites all buffers with those of rank 0.
    """
    for name, module in model.named_modules():
        record = record_of(module)
        if record and record.fitted:
            set_record(module, read_record(module.get_buffer(RECORD), f"{name}.{RECORD}"))
