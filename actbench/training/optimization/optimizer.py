"""Builds the optimiser and its parameter groups, and implements the learning rate schedule."""

import math
from collections.abc import Collection
from importlib import import_module
from typing import Any

import torch
from torch import Tensor, nn

from actbench.activations import Activation
from actbench.activations.whitening import WHITENING
from actbench.config.placement import format_slots
from actbench.config.schema import ActivationOptimizer, OptimizerSection, ScheduleSection
from actbench.nn.custom_block import custom_coefficients
from actbench.training.optimization.any_model import activations_of, settings_by_slot


def make_optimizer(
    model: nn.Module, section: OptimizerSection, dtype: torch.dtype = torch.float32
) -> torch.optim.Optimizer:
    """Calls `build` in the file that `section.kind` names. `dtype` is for the optimiser's own matrix products."""
    optimizer: torch.optim.Optimizer = import_module(f"{__package__}.{section.kind}").build(model, section, dtype)
    return optimizer


def optimizer_dtype(device: str, precision: str) -> torch.dtype:
    """Returns bf16 for a bf16 run on an NVIDIA GPU, following Muon's reference code, and fp32 otherwise."""
    return torch.bfloat16 if (device, precision) == ("cuda", "bf16") else torch.float32


def parameter_groups(
    model: nn.Module, section: OptimizerSection, own_matrices: Collection[Tensor] = ()
) -> list[dict[str, Any]]:
    """Returns the groups of matrices, vectors and activation coefficients.

    Matrices have weight decay, and vectors do not. The `own_matrices` of an optimiser that trains only matrices form a
    further group, which is named after it.

    Coefficients with equal settings share a group, which is named "activation" or after its layers. Frozen coefficients
    are in no group. Whitened (preconditioned) coefficients have one group per activation site ("slot"), to which
    `measure_whitening` adds the whitening matrix.

    Each group has the extra keys "peak_lr" (its peak learning rate), "schedule", and "unfreeze_after" (the number of
    steps for which `unfreeze` keeps it frozen).
    """
    coefficients = set(nn.ModuleList(activations_of(model).values()).parameters())
    trained = [p for p in model.parameters() if p.requires_grad and p not in coefficients]
    others = [p for p in trained if p not in own_matrices]
    decayed = {p for p in others if p.ndim >= 2} - custom_coefficients(model)
    groups = [
        _group("matrices", [p for p in others if p in decayed], section.lr, section.weight_decay),
        _group("vectors", [p for p in others if p not in decayed], section.lr, 0.0),
        *_activation_groups(model, section),
        _group(section.kind, [p for p in trained if p in own_matrices], section.matrix_lr, section.weight_decay),
    ]
    return [group for group in groups if group["params"]]


def plain_adamw(model: nn.Module, section: OptimizerSection) -> torch.optim.AdamW:
    """Returns AdamW with only the matrix and vector groups.

    A checkpoint of a user's model has these groups if actbench 0.5.0 saved it.
    """
    trained = [p for p in model.parameters() if p.requires_grad]
    groups = [
        _group("matrices", [p for p in trained if p.ndim >= 2], section.lr, section.weight_decay),
        _group("vectors", [p for p in trained if p.ndim < 2], section.lr, 0.0),
    ]
    return torch.optim.AdamW(
        [group for group in groups if group["params"]], betas=section.betas, eps=section.eps, fused=True
    )


def unfreeze(optimizer: torch.optim.Optimizer, step: int) -> None:
    """Keeps each group with "unfreeze_after" frozen for that many steps, then unfreezes it.

    AdamW creates a parameter's moments at its first gradient, so an unfrozen group starts with fresh moments.
    """
    for group in optimizer.param_groups:
        if group["unfreeze_after"]:
            for parameter in group["params"]:
                parameter.requires_grad_(step >= group["unfreeze_after"])


def _activation_groups(model: nn.Module, section: OptimizerSection) -> list[dict[str, Any]]:
    activations = activations_of(model)
    settings = settings_by_slot(model, section)
    learnable: dict[str, list[nn.Parameter]] = {}
    slots_by_settings: dict[tuple[Any, ...], list[str]] = {}
    whitened = []
    for slot, activation in activations.items():
        setting = settings[slot]
        learnable[slot] = [p for p in activation.parameters() if p.requires_grad]
        if setting.frozen or setting.unfreeze_after:
            activation.requires_grad_(False)
        if setting.frozen or not learnable[slot]:
            continue
        resolved = _resolved(activation, setting, section)
        if setting.whiten:
            group = _group(f"activation of {format_slots([slot])}", learnable[slot], *resolved)
            whitened.append(group | {"slot": slot, WHITENING: None})
        else:
            slots_by_settings.setdefault(resolved, []).append(slot)
    shared = []
    for resolved, slots in slots_by_settings.items():
        name = "activation" if len(slots_by_settings) == 1 else f"activation of {format_slots(slots)}"
        parameters = []
        for slot in slots:
            parameters += learnable[slot]
        shared.append(_group(name, parameters, *resolved))
    return [*shared, *whitened]


def _resolved(activation: Activation, setting: ActivationOptimizer, section: OptimizerSection) -> tuple[Any, ...]:
    """Returns (learning rate, weight decay, schedule, unfreeze_after), using the activation's defaults if unset."""
    multiplier = activation.lr_multiplier if setting.lr_multiplier is None else setting.lr_multiplier
    lr = section.lr * multiplier if setting.lr is None else setting.lr
    decay = activation.weight_decay if setting.weight_decay is None else setting.weight_decay
    return lr, decay, setting.schedule, setting.unfreeze_after


def _group(
    name: str,
    parameters: list[nn.Parameter],
    lr: float,
    weight_decay: float,
    schedule: str = "same",
    unfreeze_after: int | None = None,
) -> dict[str, Any]:
    return {
        "name": name,
        "params": parameters,
        "lr": lr,
        "peak_lr": lr,
        "weight_decay": weight_decay,
        "schedule": schedule,
        "unfreeze_after": unfreeze_after,
    }


def move_learning_rates(optimizer: torch.optim.Optimizer, device: torch.device) -> None:
    """Makes each group's learning rate a tensor on the device, so that work which is queued there can change it."""
    dtype = torch.float64 if device.type == "cpu" else torch.float32  # what the device's fused AdamW computes with
    for group in optimizer.param_groups:
        group["lr"] = torch.full((), float(group["lr"]), dtype=dtype, device=device)


def set_learning_rates(optimizer: torch.optim.Optimizer, section: ScheduleSection, progress: float) -> None:
    """Sets each group's learning rate for `progress`, the fraction of the budget that is used up."""
    for group in optimizer.param_groups:
        lr = group["peak_lr"] * _lr_factor(section, progress, decays=group["schedule"] != "constant")
        group["lr"] = group["lr"].fill_(lr) if isinstance(group["lr"], Tensor) else lr


def set_eps(optimizer: torch.optim.Optimizer, section: OptimizerSection, step: int) -> None:
    """If `section` asks for it, rescales eps for this step so that AdamW in effect adds it before the bias correction.

    torch divides by sqrt(v / c) + eps, where c = 1 - beta2^t. Adding eps before the correction means dividing by
    (sqrt(v) + eps) / sqrt(c), which is torch's formula with eps replaced by eps / sqrt(c).
    """
    if section.eps_before_bias_correction and isinstance(optimizer, torch.optim.AdamW):
        for group in optimizer.param_groups:
            t = max(1, step + 1 - (group["unfreeze_after"] or 0))
            group["eps"] = section.eps / math.sqrt(1 - section.betas[1] ** t)


def _lr_factor(section: ScheduleSection, progress: float, *, decays: bool) -> float:
    """Returns the fraction of the peak learning rate: linear warm-up, then any decay to `final_fraction`."""
    warmup = section.warmup_fraction
    final = section.final_fraction
    if progress < warmup:
        return progress / warmup
    if section.kind == "constant" or not decays:
        return 1.0
    decay_from = 1 - section.decay_fraction if section.kind == "wsd" else warmup
    decayed = min(1.0, max(0.0, progress - decay_from) / max(1e-12, 1 - decay_from))
    if section.kind in ("linear", "wsd"):
        return 1 - (1 - final) * decayed
    return final + (1 - final) * 0.5 * (1 + math.cos(math.pi * decayed))
