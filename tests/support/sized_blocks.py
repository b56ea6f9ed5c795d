"""Blocks whose constructors set their size in various ways. Tests load this as a user's file."""

import dataclasses
import math

import torch
from torch import nn
from torch.nn import functional as F


class Gated(nn.Module):
    def __init__(self, dim, neurons, with_bias=False):
        super().__init__()
        self.wi = nn.Linear(dim, 2 * neurons, bias=with_bias)
        self.wo = nn.Linear(neurons, dim, bias=with_bias)

    def forward(self, x):
        return self.wo(F.glu(self.wi(x)))


class Times(nn.Sequential):
    def __init__(self, dim, times: int):
        super().__init__(nn.Linear(dim, times * dim, bias=False), nn.ReLU(), nn.Linear(times * dim, dim, bias=False))


class Growth(Gated):
    def __init__(self, dim, growth: float = 4.0):
        super().__init__(dim, int(growth * dim))


class NearlyRight(Growth):
    def __init__(self, dim, growth=2.67):
        super().__init__(dim, growth)


class Tiled(Gated):
    def __init__(self, dim, growth=4, tile=128):
        super().__init__(dim, tile * math.ceil(growth * dim / tile))


class TwoThirds(Gated):
    def __init__(self, dim, d_ff, tile, stretch):
        super().__init__(dim, tile * math.ceil(stretch * (2 * d_ff // 3) / tile))


class RequiredField(Times):
    def __init__(self, config):
        super().__init__(config.n_embd, config.times)


class OptionalField(Times):
    def __init__(self, config):
        super().__init__(config.n_embd, getattr(config, "times", 2))


class Fixed(Gated):
    def __init__(self, dim):
        super().__init__(dim, 2 * dim)


class Stacked(nn.Module):
    def __init__(self, dim, experts=8, neurons=16):
        super().__init__()
        self.wi = nn.Parameter(torch.randn(experts, dim, neurons))
        self.wo = nn.Parameter(torch.randn(experts, neurons, dim))

    def forward(self, x):
        return ((x @ self.wi).relu() @ self.wo).sum(0, keepdim=True)


class Bypass(Fixed):
    def __init__(self, dim, rank=4):
        super().__init__(dim)
        self.bypass = Gated(dim, rank)

    def forward(self, x):
        return super().forward(x) + self.bypass(x)


class Tree(Gated):
    deepest = 0

    def __init__(self, dim, depth=5):
        Tree.deepest = max(Tree.deepest, depth)
        super().__init__(dim, 2 ** min(depth, 10))


class ThreeTimes(Times):
    def __init__(self, dim, times=3):
        super().__init__(dim, times)


class RoundedUp(Gated):
    def __init__(self, dim: int, hidden_dim: int, multiple_of: int = 256):
        super().__init__(dim, multiple_of * math.ceil(hidden_dim / multiple_of))


class OtherDefaults(Gated):
    def __init__(self, n_in=100, neurons=300):
        super().__init__(n_in, neurons)


class Frozen(Gated):
    def __init__(self, dim, neurons, in_part=False):
        super().__init__(dim, neurons)
        self.wi.requires_grad_(False)
        self.wo.requires_grad_(in_part)


class TwoSwitches(nn.Sequential):
    def __init__(self, dim, d_ff, learns_slope=True, first_bias=True, last_bias=True):
        function = nn.PReLU() if learns_slope else nn.ReLU()
        super().__init__(nn.Linear(dim, d_ff, first_bias), function, nn.Linear(d_ff, dim, last_bias))


class BiasedGate(nn.Sequential):
    def __init__(self, dim, d_ff, gated=True):
        first = nn.Linear(dim, 2 * d_ff if gated else d_ff, bias=gated)
        super().__init__(first, nn.GLU() if gated else nn.ReLU(), nn.Linear(d_ff, dim, bias=False))


def sequential(dim, expansion=2):
    hidden = int(expansion * dim)
    return nn.Sequential(nn.Linear(dim, hidden, bias=False), nn.Tanh(), nn.Linear(hidden, dim, bias=False))


@dataclasses.dataclass
class DerivingConfig:
    d_model: int = 256
    cells: int | None = None

    def __post_init__(self):
        self.cells = 3 * self.d_model


class Derived(nn.Sequential):
    def __init__(self, config: DerivingConfig):
        super().__init__(*sequential(config.d_model, config.cells / config.d_model))
