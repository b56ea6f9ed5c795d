"""AdamW (Loshchilov & Hutter 2019), as torch's fused kernel."""

from typing import Any

import torch
from torch import nn

from actbench.config.schema import OptimizerSection
from actbench.training.optimization.optimizer import parameter_groups


def build(model: nn.Module, section: OptimizerSection, dtype: torch.dtype) -> torch.optim.Optimizer:
    return torch.optim.AdamW(parameter_groups(model, section), **adamw_arguments(section))


def adamw_arguments(section: OptimizerSection) -> dict[str, Any]:
    return {"betas": section.betas, "eps": section.eps, "fused": True}
