"""Feed-forward blocks in the styles in which people publish them. Tests load this as a user's file."""

import random

import torch
from torch import nn
from torch.nn import functional as F


class Plain(nn.Module):
    def __init__(self, d_model, d_ff):
        super().__init__()
        self.wi = nn.Linear(d_model, d_ff, bias=False)
        self.wo = nn.Linear(d_ff, d_model, bias=False)

    def forward(self, x):
        return self.wo(self.act(self.wi(x)))

    def act(self, h):
        return F.gelu(h)


class Textbook(Plain):
    def __init__(self, d_model: int = 512, d_ff: int = 2048, dropout: float = 0.1):
        super().__init__(d_model, d_ff)
        self.inner = nn.Dropout(dropout)
        self.last = nn.Dropout(0.3)

    def forward(self, x):
        return self.last(self.wo(self.inner(F.gelu(self.wi(x)))))


class CallsDropout(Plain):
    def __init__(self, dim, d_ff, rate=0.2, unrelated=0.5):
        super().__init__(dim, d_ff)
        self.rate = rate

    def act(self, h):
        return F.dropout(F.gelu(h), self.rate, self.training)


class Masks(CallsDropout):
    def act(self, h):
        return F.gelu(h) * (torch.rand_like(h) >= self.rate * self.training)


class MasksOnPurpose(Masks):
    draws = True


class OpenWidth(Plain):
    def __init__(self, in_features: int, hidden_features: int | None = None, act_layer: type[nn.Module] = nn.GELU):
        super().__init__(in_features, hidden_features or in_features)


class OnlyRows(Plain):
    def act(self, h):
        assert h.ndim == 2
        return F.gelu(h)


class ByKey(Plain):
    def __init__(self, cfg: LeftBehind):  # noqa: F821
        super().__init__(cfg["emb_dim"], cfg.get("ratio", 2) * cfg["emb_dim"])


class Transposed(nn.Module):
    def __init__(self, dim, d_ff):
        super().__init__()
        self.w2 = nn.Parameter(torch.empty(d_ff, dim))
        self.w1 = nn.Parameter(torch.rand(dim, d_ff))

    def forward(self, x):
        return torch.einsum("btf,fd->btd", F.gelu(x @ self.w1.type_as(x)), self.w2)


class Convolutions(nn.Sequential):
    def __init__(self, dim, d_ff):
        super().__init__(nn.Conv1d(dim, d_ff, 1, bias=False), nn.GELU(), nn.Conv1d(d_ff, dim, 1, bias=False))

    def forward(self, x):
        return super().forward(x.mT).mT


class ValueFirst(Plain):
    def __init__(self, dim, d_ff):
        super().__init__(dim, d_ff)
        self.wg = nn.Linear(dim, d_ff, bias=False)

    def forward(self, x):
        return self.wo(self.wi(x) * F.silu(self.wg(x)))


class Fused(Plain):
    def __init__(self, dim, d_ff):
        super().__init__(dim, d_ff)
        self.wi = nn.Linear(dim, 2 * d_ff, bias=False)

    def act(self, h):
        value, gate = h.chunk(2, -1)
        return value * F.silu(gate)


class Polynomial(Plain):
    def __init__(self, dim, d_ff):
        super().__init__(dim, d_ff)
        self.listed = nn.Parameter(torch.tensor([0.6, 0.3, 0.1]).repeat(d_ff, 1))
        self.drawn = nn.Parameter(torch.randn(2, d_ff))
        self.near_identity = nn.Parameter(torch.eye(dim) + 0.01 * torch.randn(dim, dim))

    def forward(self, x):
        return super().forward(x) @ self.near_identity

    def act(self, h):
        powers = torch.stack((h, h**2, h**3), -1)
        return torch.einsum("...fk,fk->...f", powers, self.listed) * self.drawn[0] + self.drawn[1]


class Skip(Plain):
    def __init__(self, dim, d_ff, shortcut=True):
        super().__init__(dim, d_ff)
        self.shortcut = shortcut

    def forward(self, x):
        return F.rms_norm(super().forward(x) + self.shortcut * x, x.shape[-1:])


class OtherNames(Plain):
    def __init__(self, n_in: int, n_mid: int):
        super().__init__(n_in, n_mid)


class Unused(Plain):
    def __init__(self, dim, d_ff, shards: int):
        super().__init__(dim, d_ff)


class OtherDefaults(Plain):
    def __init__(self, n_in=100, n_mid=300):
        super().__init__(n_in, n_mid)


class OtherKeys(Plain):
    def __init__(self, cfg):
        super().__init__(cfg["stream"], cfg["neurons"])
        self.act = getattr(F, cfg["function"])


class Ratio(Plain):
    def __init__(self, dim, mult=4):
        super().__init__(dim, int(mult * dim))


class SplineLayer(nn.Module):
    def __init__(self, n_in, n_out):
        super().__init__()
        self.base = nn.Parameter(torch.randn(n_out, n_in))
        self.spline = nn.Parameter(0.01 * torch.randn(n_out, n_in, 6))
        self.register_buffer("knots", torch.linspace(-2, 2, 6))

    def forward(self, x):
        hats = (1 - (x[..., None] - self.knots).abs()).relu()
        return F.linear(F.silu(x), self.base) + F.linear(hats.flatten(-2), self.spline.flatten(1))


class Kan(nn.Sequential):
    def __init__(self, sizes):
        super().__init__(*map(SplineLayer, sizes[:-1], sizes[1:], strict=True))


class Experts(nn.Module):
    def __init__(self, dim, d_ff, count=5):
        super().__init__()
        self.router = nn.Linear(dim, count, bias=False)
        self.experts = nn.ModuleList(CallsDropout(dim, d_ff) for _ in range(count))

    def forward(self, x):
        rows = x.flatten(0, 1)
        weights, chosen = self.router(rows).softmax(-1).max(-1)
        y = torch.zeros_like(rows)
        for number in chosen.unique():
            (at,) = torch.where(chosen == number)
            y.index_add_(0, at, weights[at, None] * self.experts[number](rows[at]))
        return y.view_as(x)


class WithLoss(Plain):
    def forward(self, x):
        return super().forward(x), x.square().mean()


class LooseTensor(Plain):
    def __init__(self, dim, d_ff):
        super().__init__(dim, d_ff)
        self.wi.offsets = torch.ones(d_ff)


class Rounds(Plain):
    built = 0

    def __init__(self, dim, d_ff):
        super().__init__(dim, d_ff)
        Rounds.built += 1
        self.wi.weight.data *= 1 + 2e-7 * (Rounds.built % 3)


class StartsAtZero(Ratio):
    def __init__(self, dim):
        super().__init__(dim)
        nn.init.zeros_(self.wo.weight)


class ReZero(Plain):
    def __init__(self, dim, d_ff):
        super().__init__(dim, d_ff)
        self.share = nn.Parameter(torch.zeros(1))

    def forward(self, x):
        return self.share * super().forward(x)


class LooksAhead(ReZero):
    def forward(self, x):
        return super().forward(x + F.pad(x, (0, 0, 0, 7))[:, 7:])


class SidePath(Plain):
    def __init__(self, dim, d_ff):
        super().__init__(dim, d_ff)
        self.side = ReZero(dim, d_ff)

    def forward(self, x):
        return super().forward(x) + self.side(x)


class GatedOutput(Plain):
    def __init__(self, dim, d_ff):
        super().__init__(dim, d_ff)
        self.gate = Plain(dim, d_ff)

    def forward(self, x):
        return super().forward(x) * self.gate(x).sigmoid()


class Spline(Plain):
    def __init__(self, dim, d_ff):
        super().__init__(dim, d_ff)
        self.register_buffer("knots", torch.arange(-10.0, 11.0))
        self.heights = nn.Parameter(self.knots.relu().repeat(d_ff, 1))

    def forward(self, x):
        h = torch.einsum("...d, fd -> ...f", x, self.wi.weight)
        hats = (1 - (h[..., None] - self.knots).abs()).relu()
        return torch.einsum("...f,df", torch.einsum("...fk, fk -> ...f", hats, self.heights), self.wo.weight)


class LayerDrop(Plain):
    def __init__(self, dim, d_ff, rate=0.05):
        super().__init__(dim, d_ff)
        self.rate = rate

    def forward(self, x):
        return super().forward(x) * (random.random() >= self.rate * self.training)
