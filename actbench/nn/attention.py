"""Multi-head self-attention.

`attention` is the textbook's formula, and `Attention` the layer around it. A mask is always a tensor that is added to
the scores: 0 where a query may attend to a key, and -inf where it may not.

Shapes: B batch, T time, M positions that attend, H heads, C width of a head, D = H C model width, K width of all keys,
N rows of a batch without its padding.
"""

from collections.abc import Callable
from functools import partial

import torch
from torch import Tensor, nn
from torch.nn import functional as F

from actbench.config.schema import BertSection, GptSection
from actbench.nn.copying_heads import with_copying_heads
from actbench.nn.dropout import Dropout
from actbench.nn.kernels import Kernel, bidirectional_attention, causal_attention, chunk_length
from actbench.nn.padding import Padding, pick
from actbench.nn.rotary import Rotary

FUSED_FROM_TRAINING, FUSED_FROM_INFERENCE = 1024, 256  # tokens, on a CPU; see `_takes_fused_kernel`


def attention(q: Tensor, k: Tensor, v: Tensor, mask: Tensor | None, dropout: Callable[[Tensor], Tensor]) -> Tensor:
    """softmax(q k' / sqrt(C) + mask) v (Vaswani et al. 2017, arXiv 1706.03762).

    q: (B, H, M, C). k, v: (B, H, T, C). mask: broadcasts to (B, H, M, T). Returns (B, H, M, C).
    """
    scores = (q @ k.transpose(-1, -2)).float() * q.shape[-1] ** -0.5
    if mask is not None:
        scores = scores + mask
    weights = scores.softmax(-1).to(v.dtype)
    return dropout(weights) @ v


def causal_mask(length: int, device: torch.device) -> Tensor:
    """Hides later tokens from each query: (T, T)."""
    return torch.full((length, length), -torch.inf, device=device).triu(1)


def padding_mask(real: Tensor) -> Tensor:
    """Hides padding, where `real` (B, T) is False: (B, 1, 1, T)."""
    return torch.where(real, 0.0, -torch.inf)[:, None, None]


def document_mask(documents: Tensor) -> Tensor:
    """Hides the tokens of other documents, given each token's document (B, T): (B, 1, T, T)."""
    return torch.where(documents[:, :, None] == documents[:, None, :], 0.0, -torch.inf)[:, None]


def recency_bias(n_heads: int, length: int, device: torch.device, n_copying: int = 0) -> Tensor:
    """A causal mask in which head h also loses 2^-h for each token of distance: (1, H, T, T).

    That is ALiBi (Press et al. 2022, arXiv 2108.12409) with steeper slopes. A small model otherwise finds its
    neighbours sooner or later by luck, which is much of the noise between the runs of a pair. The last `n_copying`
    heads lose nothing.
    """
    positions = torch.arange(length, device=device)
    distance = positions[:, None] - positions  # (T, T), from query back to key
    slopes = 0.5 ** torch.arange(n_heads - n_copying, device=device)
    if n_copying:
        slopes = F.pad(slopes, (0, n_copying))
    bias = -slopes.view(1, -1, 1, 1) * distance
    return bias.masked_fill(distance < 0, -torch.inf)


class Attention(nn.Module):
    """Self-attention over (B, T, D), causal in a decoder, with rotary positions when `rotary` is given.

    With fewer `n_kv_heads`, it is grouped-query attention (Ainslie et al. 2023, arXiv 2305.13245). With `qk_norm`,
    queries and keys are normalised, each over its whole width, before they are split into heads, as in OLMoE
    (Muennighoff et al. 2024, arXiv 2409.02060). With a `kernel`, a polynomial takes the place of softmax. With
    `recency_bias`, a key's score falls with its distance from the query. The last `copying_heads` heads have neither
    positions nor that bias (see copying_heads.py).
    """

    def __init__(self, config: BertSection | GptSection, rotary: Rotary | None, *, bias: bool):
        super().__init__()
        n_kv_heads = config.n_kv_heads if config.family == "gpt" else None
        self.kernel: Kernel | None = None if config.attention == "softmax" else config.attention
        self.causal = config.family == "gpt"
        self.prefers_recent = config.family == "gpt" and config.recency_bias
        self.n_copying = config.copying_heads if config.family == "gpt" else 0
        self.n_heads, self.d_head = config.n_heads, config.d_model // config.n_heads
        self.queries_per_key = config.n_heads // (n_kv_heads or config.n_heads)
        D, K = config.d_model, config.d_model // self.queries_per_key
        self.widths = (D, K, K)
        self.qkv = nn.Linear(D, D + 2 * K, bias=bias)
        self.query_norm = _query_or_key_norm(config, D)
        self.key_norm = _query_or_key_norm(config, K)
        self.output = nn.Linear(D, D, bias=bias)
        self.dropout = Dropout(config.dropout)
        self.fused_dropout = False  # see `use_fused_dropout`
        self.rotary = rotary

    def forward(
        self, x: Tensor, padding: Padding | None = None, at: Tensor | None = None, documents: Tensor | None = None
    ) -> Tensor:
        """(B, T, D) -> (B, T, D), or (B, M, D) when only the positions `at` (B, M) attend, not causally.

        With `padding`, x is unpadded, (N, D), and so is the result unless `at` is given. With `documents` (B, T),
        a decoder's token attends only within its document.
        """
        qkv = self.qkv(x)
        if padding is None:
            return self.output(self.attend(qkv, at, documents))
        qkv = padding.restore(qkv)
        n_queries = qkv.shape[1] if at is None else at.shape[1]
        y = self.attend(qkv, at, None, padding.real, padding.dropout_indices(self.n_heads, n_queries))
        return self.output(padding.remove(y) if at is None else y)

    def attend(
        self,
        qkv: Tensor,
        at: Tensor | None = None,
        documents: Tensor | None = None,
        real: Tensor | None = None,
        dropout_indices: Tensor | None = None,
    ) -> Tensor:
        """Queries, keys and values (B, T, D + 2 K) -> all heads' outputs side by side, (B, T, D) or (B, M, D).

        For a padded batch, `real` and `dropout_indices` are those of its `Padding`.
        """
        q, k, v = self._heads(qkv, at, documents)
        if self.kernel is not None:
            y = self._polynomial_attention(self.kernel, q, k, v, documents, real)
        elif self._takes_fused_kernel(k):
            y = self._fused_attention(q, k, v, documents, real)
        else:
            y = attention(q, k, v, self._mask(k, documents, real), partial(self.dropout, first=dropout_indices))
        return y.transpose(1, 2).flatten(2)

    def _heads(self, qkv: Tensor, at: Tensor | None, documents: Tensor | None) -> tuple[Tensor, Tensor, Tensor]:
        """Splits the projections into each head's queries (B, H, M, C), keys and values (B, H, T, C)."""
        q, k, v = qkv.split(self.widths, dim=-1)
        if self.query_norm is not None and self.key_norm is not None:
            q, k = self.query_norm(q.float()).to(v.dtype), self.key_norm(k.float()).to(v.dtype)
        if at is not None:
            q = pick(q, at)
        q, k, v = (y.unflatten(-1, (-1, self.d_head)).transpose(1, 2) for y in (q, k, v))
        if self.rotary is not None and self.n_copying:
            q, k = with_copying_heads(q, k, self.n_copying, self.rotary, documents)
        elif self.rotary is not None:
            q, k = self.rotary(q, at), self.rotary(k)
        if self.queries_per_key > 1:
            k, v = (y.repeat_interleave(self.queries_per_key, dim=1) for y in (k, v))
        return q, k, v

    def _mask(self, k: Tensor, documents: Tensor | None, real: Tensor | None) -> Tensor | None:
        """An encoder hides padding. A decoder hides later tokens, and so its padding too, which comes last."""
        if not self.causal:
            return None if real is None else padding_mask(real)
        length = k.shape[2]
        if self.prefers_recent:
            mask = recency_bias(self.n_heads, length, k.device, self.n_copying)
        else:
            mask = causal_mask(length, k.device)
        return mask if documents is None else mask + document_mask(documents)

    def _takes_fused_kernel(self, k: Tensor) -> bool:
        """Whether torch's fused kernel computes the formula, given the keys (B, H, T, C).

        The kernel never stores the (T, T) weights. But on a CPU it multiplies head by head, which is slow for short
        sequences: at 128 tokens on Zen 5, a GPT's two passes take four to five times as long (docs/speed.md).
        """
        if self.dropout.active:
            return self.fused_dropout
        shortest = FUSED_FROM_TRAINING if torch.is_grad_enabled() else FUSED_FROM_INFERENCE
        return k.is_cuda or k.shape[2] >= shortest

    def _fused_attention(
        self, q: Tensor, k: Tensor, v: Tensor, documents: Tensor | None, real: Tensor | None
    ) -> Tensor:
        dropout_p = self.dropout.p if self.dropout.active else 0.0
        if self.causal and documents is None and not self.prefers_recent:  # the fastest kernels take no mask
            return F.scaled_dot_product_attention(q, k, v, dropout_p=dropout_p, is_causal=True)
        mask = self._mask(k, documents, real)
        mask = None if mask is None else mask.to(q.dtype)
        return F.scaled_dot_product_attention(q, k, v, attn_mask=mask, dropout_p=dropout_p)

    def _polynomial_attention(
        self, kernel: Kernel, q: Tensor, k: Tensor, v: Tensor, documents: Tensor | None, real: Tensor | None
    ) -> Tensor:
        """Attends in fp32, since a state sums up many tokens. There is no dropout: most weights are never computed."""
        chunk = chunk_length(self.d_head)
        with torch.autocast(q.device.type, enabled=False):
            if self.causal:
                y = causal_attention(kernel, q.float(), k.float(), v.float(), documents, chunk)
            else:
                y = bidirectional_attention(kernel, q.float(), k.float(), v.float(), real, chunk)
        return y.to(v.dtype)


def _query_or_key_norm(config: BertSection | GptSection, width: int) -> nn.Module | None:
    if config.attention == "rebased":
        return nn.LayerNorm(width)  # its scale and shift are what the kernel learns
    if config.family == "gpt" and config.qk_norm:
        return nn.RMSNorm(width, eps=config.norm_eps)
    return None


def use_fused_dropout(model: nn.Module, enabled: bool) -> None:
    """Lets torch's fused kernel drop attention weights, so that the (B, H, T, T) weights are never stored.

    Its masks depend on seed, step and layer, as Dropout's do, but also on the kernel and the number of processes.
    """
    for module in model.modules():
        if isinstance(module, Attention):
            module.fused_dropout = enabled


def seed_fused_dropout(block: nn.Module, device: torch.device) -> None:
    """Seeds the generator that a block's fused attention draws from, so that nothing drawn before shifts its mask.

    Call it before the block: compiled code cannot seed.
    """
    attention = getattr(block, "attention", None)  # a hybrid's convolution has none
    if attention is not None and attention.fused_dropout and attention.dropout.active:
        manual_seed = torch.cuda.manual_seed if device.type == "cuda" else torch.default_generator.manual_seed
        manual_seed(attention.dropout.seed)
