"""The optimiser and its groups of parameters, and the learning rate as a function of progress."""

import math
from typing import Any

import torch
from torch import nn

from actbench.activations import Activation
from actbench.activations.whitening import WHITENING
from actbench.config.placement import format_slots
from actbench.config.schema import ActivationOptimizer, OptimizerSection, ScheduleSection
from actbench.nn.custom_block import custom_coefficients
from actbench.training.optimization.any_model import activations_of, settings_by_slot
from actbench.training.optimization.muon import MUON, AdamWWithMuon, block_matrices


def make_optimizer(
    model: nn.Module, section: OptimizerSection, muon_dtype: torch.dtype = torch.float32
) -> torch.optim.AdamW:
    """Fused AdamW over a model's matrices (with weight decay), vectors (without) and the activations' coefficients.

    Coefficients with equal settings share a group, named "activation" or with its slots. Frozen ones are in no group.
    Each group has its peak rate as "peak_lr", its schedule as "schedule", and as "unfreeze_after" the number of steps
    for which `unfreeze` keeps it frozen. If the section asks for Muon, the blocks' matrices are a group of their own.
    So are the whitened coefficients of each "slot"; `measure_whitening` gives them their matrix.
    """
    coefficients = set(nn.ModuleList(activations_of(model).values()).parameters())
    trained = [p for p in model.parameters() if p.requires_grad and p not in coefficients]
    for_muon = block_matrices(model) if section.kind == "muon" else {}
    others = [p for p in trained if p not in for_muon]
    decayed = {p for p in others if p.ndim >= 2} - custom_coefficients(model)
    groups = [
        _group("matrices", [p for p in others if p in decayed], section.lr, section.weight_decay),
        _group("vectors", [p for p in others if p not in decayed], section.lr, 0.0),
        *_activation_groups(model, section),
        _group(MUON, [p for p in trained if p in for_muon], section.muon_lr or section.lr, section.weight_decay),
    ]
    groups = [group for group in groups if group["params"]]
    adamw: dict[str, Any] = {"betas": section.betas, "eps": section.eps, "fused": True}
    if section.kind == "muon":
        return AdamWWithMuon(groups, momentum=section.muon_momentum, views=for_muon, dtype=muon_dtype, **adamw)
    return torch.optim.AdamW(groups, **adamw)


def plain_adamw(model: nn.Module, section: OptimizerSection) -> torch.optim.AdamW:
    """AdamW over matrices and vectors alone. The checkpoints that 0.5.0 saved of a user's model have these groups."""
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

    AdamW creates a parameter's moments at its first gradient, so theirs start fresh.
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
    """Returns rate, weight decay, schedule and unfreeze_after. The activation's defaults fill the recipe's gaps."""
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


def set_learning_rates(optimizer: torch.optim.Optimizer, section: ScheduleSection, progress: float) -> None:
    """Sets each group's rate for `progress`, the fraction of the budget that is used up."""
    for group in optimizer.param_groups:
        group["lr"] = group["peak_lr"] * _rate(section, progress, decays=group["schedule"] != "constant")


def set_eps(optimizer: torch.optim.Optimizer, section: OptimizerSection, step: int) -> None:
    """Makes torch's AdamW add eps before the bias correction in the step with this index, if the section asks for it.

    torch divides by sqrt(v / c) + eps, where c = 1 - beta2^t. The other way divides by (sqrt(v) + eps) / sqrt(c), which
    is the same with eps / sqrt(c) for eps.
    """
    if section.eps_before_bias_correction:
        for group in optimizer.param_groups:
            t = max(1, step + 1 - (group["unfreeze_after"] or 0))
            group["eps"] = section.eps / math.sqrt(1 - section.betas[1] ** t)


def _rate(section: ScheduleSection, progress: float, *, decays: bool) -> float:
    """The fraction of the peak rate: a linear warm-up, then a linear or cosine decay to `final_fraction`."""
    warmup = section.warmup_fraction
    final = section.final_fraction
    if progress < warmup:
        return progress / warmup
    if section.kind == "constant" or not decays:
        return 1.0
    decayed = min(1.0, (progress - warmup) / max(1e-12, 1 - warmup))
    if section.kind == "linear":
        return 1 - (1 - final) * decayed
    return final + (1 - final) * 0.5 * (1 + math.cos(math.pi * decayed))
