"""The state that an interrupted run resumes from: saved atomically, and verified before use.

A checkpoint also holds hashes of the run's other files, its `seal`, so a run cannot resume with a changed tokenizer or
lost metrics.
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
    unsealed: Collection[str] = (),
) -> None:
    """Saves the weights, the optimiser and `progress`; a crash at any moment leaves the last checkpoint.

    The files named in `unsealed` may change afterwards. Raises Diverged rather than save weights that are not finite.
    """
    for name in world.all_gather(_first_not_finite(model)):
        if name:
            raise Diverged(f"the weights are no longer finite at step {progress['step']}, first {name}")
    state: State = {"model": model.state_dict(), "optimizer": optimizer.state_dict()}
    if any(isinstance(weight, DTensor) for weight in model.parameters()):
        state = gather(state, keep=world.is_rank_zero)
    world.on_rank_zero(lambda: write(state | progress, writer, unsealed))


def _first_not_finite(model: nn.Module) -> str | None:
    """Returns the name of the first parameter with a value that is not finite in this process's shard."""
    for name, weight in model.named_parameters():
        if not local(weight).isfinite().all():
            return name
    return None


def write(state: State, writer: RunWriter, unsealed: Collection[str] = ()) -> None:
    """Writes the checkpoint, sealed with the hashes of the run's other files, except those in `unsealed`."""
    seal = {name: size_and_hash for name, size_and_hash in writer.seal().items() if name not in unsealed}
    writer.checkpoint.parent.mkdir(exist_ok=True)
    # An open file, not a path: torch then says why it could not write.
    with replacing(writer.checkpoint) as temporary, temporary.open("wb") as file:
        torch.save({**state, "seal": seal}, file)


def read(writer: RunWriter) -> State | None:
    """The state to resume from, mapped into memory; None if there is none. Raises BadInput if it cannot be read."""
    path = writer.checkpoint
    if not path.exists():
        return None
    try:
        state = dict(torch.load(path, map_location="cpu", mmap=True, weights_only=True))
    except Exception as error:
        raise BadInput(Problem(f"damaged checkpoint: {error}", str(path), hint=START_OVER)) from None
    return _from_trainer(state) if "global_step" in state else state


def read_if_usable(writer: RunWriter, hardware: Hardware) -> State | None:
    """The saved state if it passes `check`; otherwise says why it is not used, and returns None."""
    try:
        check(writer, hardware)
        return read(writer)
    except BadInput as error:
        log.info(f"{replace(error.problems[0], hint='')}: the checkpoint is not used")
        return None


def restore(state: State, model: nn.Module, optimizer: torch.optim.Optimizer) -> None:
    """Loads the saved weights and optimiser; each process takes its shards."""
    weights = model.state_dict()
    model.load_state_dict({name: shard_like(saved, weights[name]) for name, saved in state["model"].items()})
    parameters = []  # in the order in which the optimiser's state numbers them
    for group in optimizer.param_groups:
        parameters += group["params"]
    moments = {}
    for number, saved_moments in state["optimizer"]["state"].items():
        moments[number] = {key: shard_like(value, parameters[number]) for key, value in saved_moments.items()}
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
    """The hardware for a run that may have begun: it keeps its precision, dropout and pieces, and does not compile
    in vain.

    A small model that was started on Apple's GPU stays there, although a new run of it would take the CPU.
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
        hardware = hardware.in_precision_of(recorded)  # even if this device only emulates it
    if recorded.get("compile_failed"):
        hardware = replace(hardware, compiled=False, compile_failed=True)
    if writer.checkpoint.exists() and not recorded.get("fused_dropout"):
        hardware = replace(hardware, fused_dropout=False)
    return hardware


def check(writer: RunWriter, hardware: Hardware) -> None:
    """Raises BadInput if the run cannot resume from its checkpoint on this hardware as if it had never stopped.

    The checkpoint and the files that a run resumes with must be as they were saved, and the hardware of the same kind.
    The first checkpoints of run format 1 have no seal, only their own checksums.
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
        writer.check_seal(state["seal"])
    before = SINGLE | run.info["hardware"]
    now = SINGLE | hardware.facts()
    for key in ("device", "precision", "compiled", *SINGLE):
        if before[key] != now[key]:
            message = f"{run.id} was started with {key} {before[key]}, this is {now[key]}"
            raise BadInput(Problem(message, key=f"hardware.{key}"))
