"""Multi-head self-attention.

Shapes: B batch, T time, M positions that attend, H heads, C width of a head, D = H C model width, K width of all keys.
N rows of a batch without its padding.
"""

from __future__ import annotations

import torch
from torch import Tensor, nn
from torch.nn import functional as F

from actbench.nn.dropout import Dropout
from actbench.nn.padding import Padding


class Attention(nn.Module):
    """Self-attention over (B, T, D), causal or not, with rotary positions when `rotary` is given.

    With fewer `n_kv_heads`, it is grouped-query attention (Ainslie et al. 2023, arXiv 2305.13245). With `qk_norm_eps`,
    queries and keys are normalised, each over its whole width, before they are split into heads, as in OLMoE
    (Muennighoff et al. 2024, arXiv 2409.02060).
    """

    def __init__(
        self,
        d_model: int,
        n_heads: int,
        *,
        causal: bool,
        bias: bool,
        dropout: float,
        rotary: Rotary | None,
        n_kv_heads: int | None = None,
        qk_norm_eps: float | None = None,
    ):
        super().__init__()
        self.n_heads, self.causal = n_heads, causal
        self.queries_per_key = n_heads // (n_kv_heads or n_heads)
        keys = d_model // self.queries_per_key
        self.widths = (d_model, keys, keys)
        self.qkv = nn.Linear(d_model, sum(self.widths), bias=bias)
        self.query_norm = None if qk_norm_eps is None else nn.RMSNorm(d_model, eps=qk_norm_eps)
        self.key_norm = None if qk_norm_eps is None else nn.RMSNorm(keys, eps=qk_norm_eps)
        self.output = nn.Linear(d_model, d_model, bias=bias)
        self.dropout = Dropout(dropout)
        self.rotary = rotary

    def forward(
        self, x: Tensor, padding: Padding | None = None, at: Tensor | None = None, allowed: Tensor | None = None
    ) -> Tensor:
        """(B, T, D) -> (B, T, D), or (B, M, D) when only the positions `at` (B, M) attend, not causally.

        With `padding`, x is unpadded, (N, D), and so is the result unless `at` is given. With `allowed` (B, T, T),
        token i attends to j where allowed[:, i, j].
        """
        qkv = self.qkv(x)
        if padding is None:
            return self.output(self.attend(qkv, at, allowed))
        qkv = padding.restore(qkv)
        last, first = padding.attention_rows(self.n_heads, qkv.shape[1] if at is None else at.shape[1])
        y = self.attend(qkv, at, None, last, first)
        return self.output(padding.remove(y) if at is None else y)

    def attend(
        self,
        qkv: Tensor,
        at: Tensor | None = None,
        allowed: Tensor | None = None,
        last: Tensor | None = None,
        first: Tensor | None = None,
    ) -> Tensor:
        """Queries, keys and values (B, T, D + 2 K) -> softmax(q k' / sqrt(C)) v, (B, T, D) or (B, M, D).

        Attention weights are flattened to rows (B H M, T). Per row, `last` (B H M,) is the last key it may attend to,
        and `first` is the index of its first weight, which determines the dropout mask.
        """
        q, k, v = qkv.split(self.widths, dim=-1)
        if self.query_norm is not None and self.key_norm is not None:
            q, k = self.query_norm(q.float()).to(v.dtype), self.key_norm(k.float()).to(v.dtype)
        if at is not None:
            q = pick(q, at)
        q, k, v = (y.unflatten(-1, (-1, self.widths[0] // self.n_heads)).transpose(1, 2) for y in (q, k, v))
        if self.rotary is not None:
            q, k = self.rotary(q, at), self.rotary(k)
        if self.queries_per_key > 1:
            k, v = (y.repeat_interleave(self.queries_per_key, dim=1) for y in (k, v))
        causal = self.causal and allowed is None
        if not self.dropout.active and (q.is_cuda or not torch.is_grad_enabled()):
            mask = None if allowed is None else allowed[:, None]
            if last is not None:
                mask = torch.arange(k.shape[2], device=k.device) <= last.view(*q.shape[:3], 1)
            y = F.scaled_dot_product_attention(q, k, v, attn_mask=mask, is_causal=causal)
        else:  # the fused kernel cannot use our dropout, and its backward pass is slower on a CPU
            weights = self._weights(q @ k.transpose(-1, -2), causal, allowed, last)
            y = self.dropout(weights.to(v.dtype), first).view(*q.shape[:3], -1) @ v
        return y.transpose(1, 2).flatten(2)

    def _weights(self, product: Tensor, causal: bool, allowed: Tensor | None, last: Tensor | None) -> Tensor:
        """q k' (B, H, M, T) -> attention weights flattened to (B H M, T), which is twice as fast when compiled."""
        if allowed is not None:
            product = product.masked_fill(~allowed[:, None], float("-inf"))
        scores = product.flatten(0, 2).float() * (self.widths[0] // self.n_heads) ** -0.5
        if causal:
            last = torch.arange(len(scores), device=scores.device) % scores.shape[-1]
        if last is not None:
            scores = scores.masked_fill(
                torch.arange(scores.shape[-1], device=scores.device) > last[:, None], -torch.inf
            )
        return scores.softmax(-1)


def pick(x: Tensor, at: Tensor) -> Tensor:
    """The positions `at` (B, M) of x (B, T, ...): (B, M, ...)."""
    return x[torch.arange(x.shape[0], device=x.device)[:, None], at]


class Rotary(nn.Module):
    """Rotary position embedding (Su et al. 2021, arXiv 2104.09864), halves rotated against each other as in LLaMA."""

    cos: Tensor
    sin: Tensor

    def __init__(self, d_head: int, length: int, theta: float):
        super().__init__()
        frequency = theta ** (-torch.arange(0, d_head, 2, dtype=torch.float64) / d_head)
        angle = torch.outer(torch.arange(length, dtype=torch.float64), frequency)  # (T, C/2)
        self.register_buffer("cos", angle.cos().float(), persistent=False)
        self.register_buffer("sin", angle.sin().float(), persistent=False)

    def forward(self, x: Tensor, at: Tensor | None = None) -> Tensor:
        """(B, H, T, C) -> (B, H, T, C), rotated by position: 0 to T - 1, or `at` (B, T)."""
        if at is None:
            cos, sin = self.cos[: x.shape[-2]], self.sin[: x.shape[-2]]
        else:
            cos, sin = self.cos[at][:, None], self.sin[at][:, None]
        first, second = x.float().chunk(2, dim=-1)
        return torch.cat((first * cos - second * sin, second * cos + first * sin), dim=-1).to(x.dtype)
