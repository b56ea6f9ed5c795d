"""Rank measures of the feed-forward weight matrices, computed from their singular values.

Shapes: a matrix is (M, N), or (E, M, N) in a mixture of E experts. Each has K = min(M, N) singular values.
"""

from functools import cache

import numpy as np
import torch
from torch import Tensor
from torch.distributed.tensor import DTensor

from actbench.nn.bert import Bert
from actbench.nn.custom_block import CustomBlock
from actbench.nn.float64 import to_float64_device
from actbench.nn.gpt import Gpt
from actbench.store.schema import Ranks

MATRICES = {"up": "in", "gate": "gate", "down": "out"}  # module name -> name in the results
THRESHOLD = 0.01  # relative to the largest singular value


def model_ranks(model: Bert | Gpt) -> Ranks:
    """Returns the measures of every feed-forward block's matrices: in, gate where there is one, and out."""
    ranks: Ranks = {}
    for number, layer in enumerate(model.layers):
        if isinstance(layer.feed_forward, CustomBlock):
            ranks[f"layers.{number}"] = _custom_ranks(layer.feed_forward)
            continue
        linears = {name: getattr(layer.feed_forward, module) for module, name in MATRICES.items()}
        ranks[f"layers.{number}"] = {name: matrix_ranks(linear.weight) for name, linear in linears.items() if linear}
    return ranks


def _custom_ranks(block: CustomBlock) -> dict[str, dict[str, float]]:
    weights = block.matrices()
    return {
        name: matrix_ranks(block.projections[role].of(weights[role]))
        for role, name in MATRICES.items()
        if role in weights
    }


def matrix_ranks(weight: Tensor) -> dict[str, float]:
    """Returns rank measures of a matrix (M, N) with singular values s. For (E, M, N), averages them over the experts.

    effective_rank: exp(entropy(s / sum(s))), from 1 to K (Roy & Vetterli 2007, *The effective rank: a measure of
        effective dimensionality*).
    effective_rank_share: the effective rank divided by K.
    effective_rank_of_random: the effective rank divided by that of a random matrix of the same shape. This corrects
        for the chance level, which rises with the aspect ratio.
    share_above_1_percent: the fraction of s that is above THRESHOLD * max(s).
    stable_rank: sum(s²) / max(s)², from 1 to K (Rudelson & Vershynin 2007, *Sampling from large matrices*).
    full_rank: K.

    For a matrix of zeros, all measures except full_rank are 0.
    """
    if isinstance(weight, DTensor):  # sharded: every process takes part in gathering it
        weight = weight.full_tensor()
    values = torch.linalg.svdvals(to_float64_device(weight.detach()).float()).double()
    tiny = torch.finfo(torch.float64).tiny
    K, largest = values.shape[-1], values[..., :1]
    entropy = torch.special.entr(values / values.sum(-1, keepdim=True).clamp_min(tiny)).sum(-1)
    effective = torch.where(largest[..., 0] > 0, entropy.exp(), 0.0)
    measures = {
        "effective_rank": effective,
        "effective_rank_share": effective / K,
        "effective_rank_of_random": effective / random_effective_rank(*weight.shape[-2:]),
        "share_above_1_percent": (values > THRESHOLD * largest).double().mean(-1),
        "stable_rank": (values / largest.clamp_min(tiny)).square().sum(-1),
    }
    return {**{name: value.mean().item() for name, value in measures.items()}, "full_rank": float(K)}


@cache
def random_effective_rank(rows: int, columns: int) -> float:
    """Returns the effective rank of a large (M, N) matrix with independent entries of equal variance.

    The squared singular values x of such a matrix follow the distribution of Marchenko and Pastur (1967). With
    s = sqrt(x), the effective rank is K E[s] exp(-E[s ln s] / E[s]).
    """
    K, ratio = min(rows, columns), min(rows, columns) / max(rows, columns)
    low, high = (1 - ratio**0.5) ** 2, (1 + ratio**0.5) ** 2
    angle = (np.arange(10_000) + 0.5) * np.pi / 10_000
    x = (low + high) / 2 - (high - low) / 2 * np.cos(angle)
    density = np.sin(angle) ** 2 / x  # with respect to the angle, up to a constant factor
    s, weights = np.sqrt(x), density / density.sum()
    mean = weights @ s
    return float(K * mean * np.exp(-(weights @ (s * np.log(s))) / mean))
