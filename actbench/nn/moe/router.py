"""The router, which assigns tokens to experts, and the auxiliary losses that keep the experts evenly loaded.

Shapes: N tokens, D model width, E experts, K experts per token.
"""

import contextlib
from collections.abc import Callable, Iterator
from functools import partial
from statistics import fmean
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn
from torch.nn import functional as F

from actbench.config.model import MoeSection
from actbench.nn.float64 import to_float64

ROUTER_LOSSES = ("load_balance", "router_z")


class Routing(NamedTuple):
    """Logits (N, E) in fp32; each token's experts (N, K), and their weights (N, K) in fp32."""

    logits: Tensor
    experts: Tensor
    weights: Tensor


class Decision(NamedTuple):
    """A router's statistics on a batch, from which its losses are computed.

    `load` (E,) is the fraction of the assignments that went to each expert, without gradient. `probability` (E,) is
    each expert's mean probability. `router_z` () is the mean squared logsumexp of the logits.
    """

    load: Tensor
    probability: Tensor
    router_z: Tensor


class Router(nn.Linear):
    """Sends each token to the K experts of highest probability, in fp32; no token is dropped."""

    decision: Decision | None = None  # from the last forward pass in training

    def __init__(self, d_model: int, moe: MoeSection):
        super().__init__(d_model, moe.experts, bias=False)
        self.top_k, self.normalize = moe.top_k, moe.normalize_top_k
        self.loss_weights = (moe.load_balance, moe.router_z / moe.top_k)  # a mean over choices, as in megablocks

    def forward(self, x: Tensor) -> Routing:  # type: ignore[override]  # only the weights are nn.Linear's
        """(N, D) -> the routing."""
        with torch.autocast(x.device.type, enabled=False):
            logits = F.linear(x.float(), self.weight)
            probabilities = logits.softmax(-1)
            weights, experts = probabilities.topk(self.top_k, dim=-1)
            if self.normalize:
                weights = weights / weights.sum(-1, keepdim=True)
            if self.training and torch.is_grad_enabled():
                E = self.out_features
                load = (experts.flatten()[:, None] == torch.arange(E, device=x.device)).float().mean(0)
                self.decision = Decision(load, probabilities.mean(0), logits.logsumexp(-1).square().mean())
        return Routing(logits, experts, weights)


def with_router_losses(
    loss: Tensor,
    model: nn.Module,
    average: Callable[[list[Tensor]], None] = lambda tensors: None,
    loads: list[Tensor] | None = None,
) -> tuple[Tensor, list[Tensor]]:
    """Adds the weighted losses of a model's routers to the loss of its last forward pass.

    Also returns a list of the ROUTER_LOSSES, averaged over the routers, unweighted and detached. The list is empty if
    the model has no routers.

    The losses are defined as in megablocks, which trained OLMoE. load_balance (Fedus et al. 2021, arXiv 2101.03961) is
    E sum_e f_e p_e, with f_e the load of expert e and p_e its mean probability: 1 for equal loads, at most E. router_z
    (Zoph et al. 2022, arXiv 2202.08906) is the mean squared logsumexp of the logits.

    The load must be measured over the whole batch. With several processes, `average` averages it across them. With
    micro-batches, the caller passes each router's load in `loads`.
    """
    decisions = take_decisions(model)
    if not decisions:
        return loss, []
    if loads is None:
        loads = [decision.load for decision in decisions.values()]
        average(loads)
    pairs = zip(loads, decisions.values(), strict=True)
    load_balance = torch.stack([len(load) * (load * decision.probability).sum() for load, decision in pairs]).mean()
    router_z = torch.stack([decision.router_z for decision in decisions.values()]).mean()
    balance_weight, z_weight = next(iter(decisions)).loss_weights
    return loss + balance_weight * load_balance + z_weight * router_z, [load_balance.detach(), router_z.detach()]


def take_decisions(model: nn.Module) -> dict[Router, Decision]:
    """Returns each router's statistics from the last forward pass in training, and clears them in the routers."""
    decisions = {}
    for module in model.modules():
        if isinstance(module, Router) and module.decision is not None:
            decisions[module], module.decision = module.decision, None
    return decisions


@contextlib.contextmanager
def watch_routers(model: nn.Module) -> Iterator[dict[str, Tensor]]:
    """Yields a dict that accumulates each layer's routing statistics inside the `with` block. Needs eager mode.

    A layer's entry (3 + 2 E,) holds sums over its tokens: their count, the entropy, the squared logsumexp, then each
    expert's number of assignments, then each expert's probability.
    """
    sums: dict[str, Tensor] = {}

    def add(layer: str, router: nn.Module, inputs: Any, routing: Routing) -> None:
        logits = to_float64(routing.logits.detach())
        log_probabilities = logits.log_softmax(-1)
        probabilities = log_probabilities.exp()
        tokens, entropy = logits.new_tensor(len(logits)), -(probabilities * log_probabilities).sum()
        scalars = torch.stack([tokens, entropy, logits.logsumexp(-1).square().sum()])
        choices = torch.bincount(routing.experts.flatten().to(logits.device), minlength=logits.shape[-1])
        sums[layer] = sums.get(layer, 0) + torch.cat([scalars, choices, probabilities.sum(0)]).cpu()

    with contextlib.ExitStack() as hooks:
        for name, module in model.named_modules():
            if isinstance(module, Router):
                layer = name.removesuffix(".feed_forward.router")
                hooks.enter_context(module.register_forward_hook(partial(add, layer)))
        yield sums


def layer_statistics(sums: Tensor) -> dict[str, Any]:
    """Converts a layer's sums to JSON data: each expert's load, the entropy in nats, and the losses."""
    tokens, entropy, router_z = sums[:3].tolist()
    choices, probability = sums[3:].chunk(2)
    load = choices / choices.sum()
    return {
        "load": load.tolist(),
        "router_entropy": entropy / tokens,
        "load_balance": len(load) * (load * probability).sum().item() / tokens,
        "router_z": router_z / tokens,
        "dropped_tokens": 0,  # experts have no capacity limit
    }


def model_statistics(layers: list[dict[str, Any]]) -> dict[str, Any]:
    """Aggregates all layers' statistics as JSON data. `busiest_expert` is the largest load / the uniform load."""
    return {
        **{key: fmean(layer[key] for layer in layers) for key in (*ROUTER_LOSSES, "router_entropy")},
        "busiest_expert": max(max(layer["load"]) * len(layer["load"]) for layer in layers),
        "idle_experts": sum(layer["load"].count(0.0) for layer in layers),
        "dropped_tokens": 0,
    }
