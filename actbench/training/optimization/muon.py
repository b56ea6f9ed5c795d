"""Muon (Jordan et al. 2024, kellerjordan.github.io/posts/muon): momentum whose singular values are all set near 1.

Updates are scaled to the size of AdamW's, so that both optimisers can share a learning rate and a weight decay (Liu et
al. 2025, Muon is Scalable for LLM Training, arXiv 2502.16982). torch.optim.Muon does the same, but it does not accept
stacked expert matrices, and it always computes in bf16, which is several times slower on a CPU without bf16 units.

Shapes: O outputs and I inputs of a matrix; the matrices of E experts are (E, O, I).
"""

import math
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn

from actbench.config.schema import OptimizerSection
from actbench.nn.attention import Attention
from actbench.nn.block import FeedForward
from actbench.nn.custom_block import CustomBlock
from actbench.nn.moe.experts import MixtureOfExperts
from actbench.training.optimization.adamw import adamw_arguments
from actbench.training.optimization.any_model import is_users_model, layer_matrices
from actbench.training.optimization.optimizer import parameter_groups

MUON = "muon"  # the name of the group of parameters that Muon trains
ITERATIONS, COEFFICIENTS = 5, (3.4445, -4.7750, 2.0315)  # of the Newton-Schulz iteration, as Jordan et al. tuned them
ADAMW_RMS = 0.2  # the typical root mean square of AdamW's update
# Small matrices of the same shape are orthogonalized as a batch, because for one such matrix a call's overhead is as
# large as the computation.
MAX_STACK = 1 << 18  # elements
# A dead unit's momentum decays into the denormal numbers and stays there. They make a CPU's matrix products many times
# slower, so momentum below this size is set to zero. It is far too small to move a weight.
NEGLIGIBLE = 1e-25

# Maps a parameter to functions that each return a view of one matrix in it. A user's block may fuse the gate and up
# projections into one parameter, and each projection needs its own update.
Views = dict[Tensor, list[Callable[[Tensor], Tensor]]]


def build(model: nn.Module, section: OptimizerSection, dtype: torch.dtype) -> torch.optim.Optimizer:
    views = block_matrices(model)
    groups = parameter_groups(model, section, own_matrices=views)
    return AdamWWithMuon(groups, momentum=section.muon_momentum, views=views, dtype=dtype, **adamw_arguments(section))


class AdamWWithMuon(torch.optim.AdamW):
    """Trains the group named MUON with Muon and all others with AdamW. It is one optimiser, with one state to save."""

    found_inf: Tensor | None = None  # 1 if the update is to be skipped, as for fused AdamW; see `UpdateGuard`

    def __init__(
        self,
        params: Any,
        *,
        momentum: float = 0.95,
        views: Views | None = None,
        dtype: torch.dtype = torch.float32,
        **adamw: Any,
    ):
        super().__init__(params, **adamw)
        self.momentum = momentum  # not in the parameter group, which a checkpoint without this key would overwrite
        self.views = views or {}
        self.dtype = dtype  # the precision in which the updates are orthogonalized

    def step(self, closure: Callable[[], Any] | None = None) -> Any:
        """Takes one step. Muon clears the gradients of its parameters, so AdamW skips them."""
        with torch.enable_grad():
            loss = None if closure is None else closure()
        for group in self.param_groups:
            if group["name"] == MUON:
                self._muon_step(group["params"], group["lr"], group["weight_decay"])
        super().step()
        return loss

    @torch.no_grad()
    def _muon_step(self, weights: list[Tensor], lr: float | Tensor, weight_decay: float) -> None:
        as_factor = partial(torch.as_tensor, dtype=torch.float32, device=weights[0].device)
        shrink, step_size = as_factor(1 - lr * weight_decay), lr * -ADAMW_RMS
        gradient_share = (1 - self.momentum) * (1 if self.found_inf is None else 1 - self.found_inf)
        by_shape: dict[torch.Size, list[tuple[Tensor, Tensor]]] = defaultdict(list)  # matrices with their updates
        for weight in weights:
            if weight.grad is None:
                continue
            update = self._with_momentum(weight, weight.grad, gradient_share)
            weight.grad = None
            weight.mul_(shrink)
            for view in self.views.get(weight, [_whole]):
                matrix = _wide(view(weight))
                by_shape[matrix.shape].append((matrix, _wide(view(update))))
        for shape, pairs in by_shape.items():
            stack_size = max(1, MAX_STACK // shape.numel())
            scale = as_factor(step_size * math.sqrt(shape[-1]))
            for first in range(0, len(pairs), stack_size):
                matrices, updates = zip(*pairs[first : first + stack_size], strict=True)
                for matrix, step in zip(matrices, orthogonalized(torch.stack(updates).to(self.dtype)), strict=True):
                    matrix.addcmul_(step, scale)

    def _with_momentum(self, weight: Tensor, gradient: Tensor, gradient_share: float | Tensor) -> Tensor:
        """Adds the gradient to the weight's momentum, and returns Nesterov's update."""
        state = self.state[weight]
        if not state:  # `step` is included because AdamW cannot load a state without it
            state.update(step=torch.zeros(()), momentum=torch.zeros_like(weight))
        momentum = state["momentum"]
        momentum.lerp_(gradient.nan_to_num_(0, 0, 0), gradient_share)  # even with a share of 0, a NaN would get in
        torch.hardshrink(momentum, NEGLIGIBLE, out=momentum)
        return gradient.lerp(momentum, self.momentum)


def orthogonalized(matrices: Tensor) -> Tensor:
    """(..., O, I) -> matrices with the same singular vectors, and singular values between about 0.7 and 1.2."""
    if matrices.shape[-2] > matrices.shape[-1]:
        return orthogonalized(matrices.mT).mT  # so that x x' is the smaller square
    x = matrices.reshape(-1, *matrices.shape[-2:])
    x = x / x.norm(dim=(-2, -1), keepdim=True).clamp(min=1e-7)  # no singular value is above 1 now
    a, b, c = COEFFICIENTS
    for _ in range(ITERATIONS):
        gram = torch.bmm(x, x.mT)
        polynomial = torch.baddbmm(gram, gram, gram, beta=b, alpha=c)  # b G + c G G
        x = torch.baddbmm(x, polynomial, x, beta=a)  # a x + (b G + c G G) x
    return x.reshape(matrices.shape)


def _wide(matrices: Tensor) -> Tensor:
    return matrices.mT if matrices.shape[-2] > matrices.shape[-1] else matrices


def block_matrices(model: nn.Module) -> Views:
    """Returns the weight matrices that Muon trains: those in attention, feed-forward blocks and experts.

    Routers, biases and norms are left out.
    """
    if is_users_model(model):
        return {matrix: [_whole] for matrix in layer_matrices(model)}
    layers: list[Any] = []
    custom: Views = {}
    for module in model.modules():
        if isinstance(module, Attention):
            layers += [module.qkv, module.output]
        elif isinstance(module, FeedForward | MixtureOfExperts):
            layers += [module.gate, module.up, module.down]
        elif isinstance(module, CustomBlock):
            for role, parameter in module.matrices().items():
                custom.setdefault(parameter, []).append(module.projections[role].of)
    built_in: Views = {layer.weight: [_whole] for layer in layers if layer is not None}
    return built_in | custom


def _whole(tensor: Tensor) -> Tensor:
    return tensor
