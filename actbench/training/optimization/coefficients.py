"""Whitening (a form of preconditioning) and separate gradient clipping for the coefficients of activations.

A *slot* is an activation's site in the model, such as "layers.0" or "pooler".
"""

from collections.abc import Callable

import torch
from torch import nn

from actbench.activations.whitening import MAX_COEFFICIENTS, WHITENING, recorded_inputs, whitening_matrix
from actbench.config.placement import format_slots
from actbench.config.schema import OptimizerSection
from actbench.data.tokens.batches import Batch
from actbench.errors import BadInput, Problem
from actbench.training.optimization.any_model import activations_of, settings_by_slot
from actbench.training.runtime.distributed import World

SAMPLE_TOKENS = 4096  # tokens on which the whitening matrix is estimated


def clipped_together(model: nn.Module, section: OptimizerSection) -> list[list[nn.Parameter]]:
    """Returns the parameter sets that are each clipped by their own gradient norm.

    The weights come first. Any coefficients with separate gradient clipping (`clip_apart`) form a second set.
    """
    settings = settings_by_slot(model, section)
    separate = nn.ModuleList(module for slot, module in activations_of(model).items() if settings[slot].clip_apart)
    coefficients = set(separate.parameters())
    weights = [parameter for parameter in model.parameters() if parameter not in coefficients]
    return [weights, list(separate.parameters())] if coefficients else [weights]


def measure_whitening(
    model: nn.Module,
    optimizer: torch.optim.Optimizer,
    step: int,
    batch: Batch,
    forward: Callable[[Batch], object],
    world: World,
) -> None:
    """Estimates the whitening matrix of each whitened parameter group that becomes trainable in this step.

    `batch` is the step's first micro-batch. All processes get the same result, however many processes there are.
    Raises BadInput if coefficients cannot be whitened.
    """
    starting = [group for group in optimizer.param_groups if step == (group["unfreeze_after"] or 0)]
    groups = {group["slot"]: group for group in starting if WHITENING in group}
    if not groups:
        return
    activations = {slot: module for slot, module in activations_of(model).items() if slot in groups}
    model.eval()
    with torch.compiler.set_stance("force_eager"):
        with torch.no_grad(), recorded_inputs(activations) as samples:
            forward(_first_sequences(batch, world))
        matrices = {
            slot: whitening_matrix(activations[slot], groups[slot]["params"], samples[slot]) for slot in samples
        }
    model.train()
    matrices = world.all_gather(matrices)[0]
    for slot, matrix in matrices.items():
        groups[slot][WHITENING] = matrix
    refused = [slot for slot, matrix in matrices.items() if matrix is None]
    if refused:  # their learning rate is meant for whitened coefficients, and could ruin the model
        reason = (
            f"the limit is {MAX_COEFFICIENTS} coefficients per layer or channel, and their gradients must be finite"
        )
        hint = "set optimizer.activation.whiten=false or, in fine-tuning, activation_whiten=false"
        raise BadInput(Problem(f"the coefficients of {format_slots(refused)} cannot be whitened: {reason}", hint=hint))


def _first_sequences(batch: Batch, world: World) -> Batch:
    """Returns about the first SAMPLE_TOKENS tokens of the micro-batch, gathered from all processes."""
    if not isinstance(batch, dict) or "tokens" not in batch:  # a user's own kind of batch
        return batch
    device = batch["tokens"].device
    count = max(1, SAMPLE_TOKENS // batch["tokens"].shape[1])
    by_sequence = {key: value[:count].cpu() for key, value in batch.items() if value.ndim}
    parts = world.all_gather(by_sequence)
    sample = dict(batch)
    for key in by_sequence:
        of_all_processes = torch.cat([part[key] for part in parts])
        sample[key] = of_all_processes[:count].to(device)
    return sample
