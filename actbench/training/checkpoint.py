"""Saves and loads the checkpoint from which an interrupted run resumes. It is saved atomically and verified before use.

Under the key "seal", a checkpoint also holds the hashes of the run's other files. A run therefore cannot resume with a
changed tokenizer or with missing metrics.
"""

import zipfile
from collections.abc import Collection
from dataclasses import replace
from typing import Any

import torch
from torch import nn
from torch.distributed.tensor import DTensor

from actbench.errors import BadInput, Diverged, Problem
from actbench.messages import log
from actbench.store import Run, RunWriter
from actbench.store.atomic import replacing
from actbench.store.writer import START_OVER
from actbench.training.runtime.distributed import World, gather, local, shard_like
from actbench.training.runtime.hardware import SINGLE, Hardware

State = dict[str, Any]


def save(
    writer: RunWriter,
    model: nn.Module,
    optimizer: torch.optim.Optimizer,
    world: World,
    progress: State,
    unhashed: Collection[str] = (),
) -> None:
    """Saves the weights, the optimiser state and `progress`. A crash at any moment leaves the last checkpoint intact.

    The files named in `unhashed` may change afterwards. Raises Diverged, and saves nothing, if a weight is not finite.
    """
    for name in world.all_gather(_first_not_finite(model)):
        if name:
            raise Diverged(f"the weights are no longer finite at step {progress['step']}, first {name}")
    state: State = {"model": model.state_dict(), "optimizer": optimizer.state_dict()}
    if any(isinstance(weight, DTensor) for weight in model.parameters()):
        state = gather(state, keep=world.is_rank_zero)
    world.on_rank_zero(lambda: write(state | progress, writer, unhashed))


def _first_not_finite(model: nn.Module) -> str | None:
    for name, weight in model.named_parameters():
        if not local(weight).isfinite().all():
            return name
    return None


def write(state: State, writer: RunWriter, unhashed: Collection[str] = ()) -> None:
    """Writes the checkpoint. It includes the hash of each of the run's other files that is not named in `unhashed`."""
    file_hashes = {name: size_and_hash for name, size_and_hash in writer.file_hashes().items() if name not in unhashed}
    writer.checkpoint.parent.mkdir(exist_ok=True)
    # Given an open file instead of a path, torch reports why a write failed.
    with replacing(writer.checkpoint) as temporary, temporary.open("wb") as file:
        torch.save({**state, "seal": file_hashes}, file)


def read(writer: RunWriter) -> State | None:
    """Returns the memory-mapped checkpoint, or None if there is none. Raises BadInput if it cannot be read."""
    path = writer.checkpoint
    if not path.exists():
        return None
    try:
        state = dict(torch.load(path, map_location="cpu", mmap=True, weights_only=True))
    except Exception as error:
        raise BadInput(Problem(f"damaged checkpoint: {error}", str(path), hint=START_OVER)) from None
    return _from_trainer(state) if "global_step" in state else state


def read_if_usable(writer: RunWriter, hardware: Hardware) -> State | None:
    """Returns the checkpoint if it passes `check`. Otherwise logs the reason and returns None."""
    try:
        check(writer, hardware)
        return read(writer)
    except BadInput as error:
        log.info(f"{replace(error.problems[0], hint='')}: the checkpoint is not used")
        return None


def restore(state: State, model: nn.Module, optimizer: torch.optim.Optimizer) -> None:
    weights = model.state_dict()
    model.load_state_dict({name: shard_like(saved, weights[name]) for name, saved in state["model"].items()})
    parameters = []  # in the order in which the optimiser's state numbers them
    for group in optimizer.param_groups:
        parameters += group["params"]
    moments = {}
    for index, saved_moments in state["optimizer"]["state"].items():
        moments[index] = {key: shard_like(value, parameters[index]) for key, value in saved_moments.items()}
    optimizer.load_state_dict({**state["optimizer"], "state": moments})


def _from_trainer(state: State) -> State:
    """Converts a checkpoint that the first release wrote with Lightning's Trainer."""
    losses = state["unlogged_losses"]
    router_losses = state.get("unlogged_router_losses", [])
    processes = losses[0].numel() if losses else 1
    rows = [loss.reshape(processes, 1) for loss in losses]
    if router_losses:
        pairs = zip(rows, router_losses, strict=True)
        rows = [torch.cat([row, router_loss.reshape(processes, -1)], 1) for row, router_loss in pairs]
    losses_by_process = [[row[rank] for row in rows] for rank in range(processes)]
    converted = {
        "model": {name.removeprefix("model."): weight for name, weight in state["state_dict"].items()},
        "optimizer": state["optimizer_states"][0],
        "step": state["global_step"],
        "seconds": state["callbacks"]["Recorder"]["seconds"],
        "losses": losses_by_process,
    }
    if "seal" in state:
        converted["seal"] = state["seal"]
    return converted


def hardware_as_started(writer: RunWriter, hardware: Hardware) -> Hardware:
    """Returns `hardware` adjusted to the settings that a partly trained run has recorded.

    A resumed run keeps its precision, its dropout implementation and its micro-batch splits, and does not retry a
    compilation that failed. A small model that was started on Apple's GPU stays there, although a new run would use the
    CPU.
    """
    try:
        recorded = Run(writer.folder).info["hardware"]
    except BadInput:  # not started, or damaged, which `check` reports
        return hardware
    if writer.checkpoint.exists() and recorded["device"] == "mps" and torch.backends.mps.is_available():
        hardware = replace(hardware, device="mps", precision=recorded["precision"], compiled=False)
    if writer.checkpoint.exists():
        hardware = replace(hardware, pieces=recorded.get("pieces", 1))
    if writer.checkpoint.exists() or recorded.get("compile_failed"):
        hardware = hardware.in_precision_of(recorded)  # even if this device only emulates that precision
    if recorded.get("compile_failed"):
        hardware = replace(hardware, compiled=False, compile_failed=True)
    if writer.checkpoint.exists() and not recorded.get("fused_dropout"):
        hardware = replace(hardware, fused_dropout=False)
    return hardware


def check(writer: RunWriter, hardware: Hardware) -> None:
    """Raises BadInput unless the run can resume on this hardware exactly as if it had never stopped.

    The checkpoint and the run's other files must be unchanged, and the hardware must be of the same kind. The earliest
    checkpoints of run format 1 hold no file hashes, so only their own checksums are verified.
    """
    path = writer.checkpoint
    try:
        with zipfile.ZipFile(path) as archive:
            damage = archive.testzip()
    except Exception as error:
        damage = str(error)
    if damage is not None:
        raise BadInput(Problem(f"damaged checkpoint: {damage}", str(path), hint=START_OVER))
    state = read(writer)
    run = Run(writer.folder)
    if state is not None and "seal" in state:
        writer.check_hashes(state["seal"])
    before = SINGLE | run.info["hardware"]
    now = SINGLE | hardware.facts()
    for key in ("device", "precision", "compiled", *SINGLE):
        if before[key] != now[key]:
            message = f"{run.id} was started with {key} {before[key]}, this is {now[key]}"
            raise BadInput(Problem(message, key=f"hardware.{key}"))
