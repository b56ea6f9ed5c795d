"""Gives an activation the same start in all processes of a distributed job, whose samples may differ."""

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
DIFFERENT_STARTS = (
    "the ranks gave actbench.swap different samples or weights, so all take the start of the rank that was first: "
    "give each the same sample for a run that can be repeated"
)
NO_GROUP_YET = Problem(
    "the ranks have no process group yet, so each would start its activations from its own sample",
    hint="swap after torch.distributed.init_process_group, or after making the TrainingArguments",
)

_SWAPS: Counter[str] = Counter()  # how often this process has put each function into each slot


def is_distributed() -> bool:
    """Whether this process is in a group with others."""
    return distributed.is_available() and distributed.is_initialized() and distributed.get_world_size() > 1


def check_unwrapped(model: nn.Module) -> None:
    """Raises BadInput if DDP or FSDP has the model. New coefficients would learn apart on each rank."""
    is_replicated = any(isinstance(module, nn.parallel.DistributedDataParallel) for module in model.modules())
    is_sharded = any(hasattr(module, "unshard") for module in model.modules())
    if is_replicated or is_sharded:
        message = "DDP and fully_shard synchronise only the parameters that they found, so the ranks would drift apart"
        raise BadInput(Problem(message, hint="swap before you wrap or shard the model"))


def share_start(activation: Activation, record: SwapRecord) -> None:
    """Loads into a new activation the state of the first rank that has built it.

    That goes through the group's store, so that no rank waits for another to swap. A broadcast would hang a program in
    which one rank alone swaps, or each has other layers.
    """
    if not is_distributed():
        if os.environ.get("WORLD_SIZE", "1") != "1":
            raise BadInput(NO_GROUP_YET)
        return
    key = f"actbench.swap/{record.slot}/{record.function()}/{record.width}"
    _SWAPS[key] += 1
    ours = safetensors.torch.save({name: value.contiguous().clone() for name, value in activation.state_dict().items()})
    first = _first_offer(f"{key}/{_SWAPS[key]}", ours)
    if first != ours:
        warnings.warn(DIFFERENT_STARTS, stacklevel=1)
        activation.load_state_dict(safetensors.torch.load(first))


def _first_offer(key: str, ours: bytes) -> bytes:
    """Offers our bytes under the key, and returns those of the rank that did so first."""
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


def follow_buffers(model: nn.Module) -> None:
    """Gives each RAF the range that belongs to its buffers, which DDP overwrites with those of rank 0."""
    for name, module in model.named_modules():
        record = record_of(module)
        if record and record.fitted:
            set_record(module, read_record(module.get_buffer(RECORD), f"{name}.{RECORD}"))
