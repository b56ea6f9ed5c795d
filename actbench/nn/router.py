"""Which experts each token goes to, and the losses that keep the experts evenly loaded.

Shapes: N tokens, D model width, E experts, K experts per token.
"""

from __future__ import annotations

from collections.abc import Callable
from statistics import fmean
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn
from torch.nn import functional as F

from actbench.config.model import MoeSection


class Routing(NamedTuple):
    """Logits (N, E) in fp32; each token's experts (N, K), and their weights (N, K) in fp32."""

    logits: Tensor
    experts: Tensor
    weights: Tensor


class Decision(NamedTuple):
    """A router's statistics on a batch, from which its losses are computed.

    load (E,): the fraction of the choices that fell on each expert, without gradient. probability (E,): each expert's
    mean probability. router_z (): the mean squared logsumexp of the logits.
    """

    load: Tensor
    probability: Tensor
    router_z: Tensor


class Losses(NamedTuple):
    """load_balance: 1 where all experts are equally loaded, up to E. router_z: how large the logits are."""

    load_balance: Tensor
    router_z: Tensor


class Router(nn.Linear):
    """Sends each token to the K experts of highest probability, in fp32; no token is dropped."""

    decision: Decision | None = None  # of the last forward pass in training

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
                self.decision = decide(logits, probabilities, experts)
        return Routing(logits, experts, weights)


def decide(logits: Tensor, probabilities: Tensor, experts: Tensor) -> Decision:
    """Computes routing statistics from logits and probabilities (N, E) and experts (N, K)."""
    E = logits.shape[-1]
    load = (experts.flatten()[:, None] == torch.arange(E, device=experts.device)).float().mean(0)
    return Decision(load, probabilities.mean(0), logits.logsumexp(-1).square().mean())


def losses(decision: Decision) -> Losses:
    """A router's losses, as defined by megablocks, with which OLMoE was trained.

    load_balance (Fedus et al. 2021, arXiv 2101.03961): E sum_e f_e p_e, with f_e the fraction of the N K choices that
    fell on e and p_e its mean probability. router_z (Zoph et al. 2022, arXiv 2202.08906): the mean squared logsumexp,
    which megablocks divides by K: see `Router.loss_weights`.
    """
    return Losses(len(decision.load) * (decision.load * decision.probability).sum(), decision.router_z)


def with_router_losses(
    loss: Tensor,
    model: nn.Module,
    average: Callable[[list[Tensor]], None] = lambda tensors: None,
    loads: list[Tensor] | None = None,
) -> tuple[Tensor, Losses | None]:
    """Adds the weighted losses of a model's routers to the loss of its last forward pass.

    Also returns the routers' mean losses, unweighted and detached, or None if there are no routers. The load-balancing
    loss needs the load of the whole batch: `average` averages it across processes or, with micro-batches, `loads`
    supplies it per router.
    """
    taken = take_decisions(model)
    if not taken:
        return loss, None
    routers, decisions = zip(*taken, strict=True)
    if loads is None:
        average([decision.load for decision in decisions])
    else:
        decisions = tuple(decision._replace(load=load) for decision, load in zip(decisions, loads, strict=True))
    means = Losses(*(torch.stack(values).mean() for values in zip(*map(losses, decisions), strict=True)))
    load_balance, router_z = routers[0].loss_weights
    total = loss + load_balance * means.load_balance + router_z * means.router_z
    return total, Losses(*(mean.detach() for mean in means))


def take_decisions(model: nn.Module) -> list[tuple[Router, Decision]]:
    """Each router with its decision in the last forward pass in training; removes them from the routers."""
    decisions = []
    for module in model.modules():
        if isinstance(module, Router) and module.decision is not None:
            decisions.append((module, module.decision))
            module.decision = None
    return decisions


class RouterWatch:
    """A context manager that accumulates the routing statistics of a model's routers. Not for compiled code."""

    def __init__(self, model: nn.Module):
        self._routers = {
            name.removesuffix(".feed_forward.router"): module
            for name, module in model.named_modules()
            if isinstance(module, Router)
        }
        # By layer: numbers of tokens, entropy and squared logsumexp, then loads and probabilities of the experts.
        self._sums = {
            name: torch.zeros(3 + 2 * router.out_features, dtype=torch.float64)
            for name, router in self._routers.items()
        }

    def __enter__(self) -> RouterWatch:
        self._hooks = [
            router.register_forward_hook(lambda _, __, routing, name=name: self._add(name, routing))
            for name, router in self._routers.items()
        ]
        return self

    def __exit__(self, *error: object) -> None:
        for hook in self._hooks:
            hook.remove()

    @torch.no_grad()
    def _add(self, name: str, routing: Routing) -> None:
        logits = routing.logits.double()
        log_probabilities = logits.log_softmax(-1)
        probabilities = log_probabilities.exp()
        tokens, entropy = logits.new_tensor(len(logits)), -(probabilities * log_probabilities).sum()
        numbers = torch.stack([tokens, entropy, logits.logsumexp(-1).square().sum()])
        load = torch.bincount(routing.experts.flatten(), minlength=logits.shape[-1])
        self._sums[name] += torch.cat([numbers, load, probabilities.sum(0)]).cpu()

    def join(self, gather: Callable[[Tensor], Tensor]) -> None:
        """Adds the sums of the other processes; `gather` is an all-gather, (...) -> (P, ...)."""
        self._sums = {name: gather(sums).sum(0) for name, sums in self._sums.items()}

    def by_layer(self) -> dict[str, dict[str, Any]]:
        """JSON data per layer: each expert's load, entropy in nats, losses, and dropped assignments."""
        layers = {}
        for name, sums in self._sums.items():
            tokens, entropy, router_z = sums[:3].tolist()
            served, probability = sums[3:].chunk(2)
            load = served / served.sum().clamp(min=1)
            layers[name] = {
                "load": load.tolist(),
                "router_entropy": entropy / tokens,
                "load_balance": len(load) * (load * probability).sum().item() / tokens,
                "router_z": router_z / tokens,
                "dropped_tokens": int(tokens) * self._routers[name].top_k - int(served.sum()),
            }
        return layers

    def overall(self) -> dict[str, Any]:
        """JSON data over all layers: means, the busiest expert's load relative to uniform, and the numbers of idle
        experts and dropped assignments. Empty without routers.
        """
        layers = list(self.by_layer().values())
        if not layers:
            return {}
        return {
            **{key: fmean(layer[key] for layer in layers) for key in ("load_balance", "router_z", "router_entropy")},
            "busiest_expert": max(max(layer["load"]) * len(layer["load"]) for layer in layers),
            "idle_experts": sum(layer["load"].count(0.0) for layer in layers),
            "dropped_tokens": sum(layer["dropped_tokens"] for layer in layers),
        }
