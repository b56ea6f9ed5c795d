"""Multi-head self-attention.

`attention` is the textbook formula, and `Attention` is the layer around it. The `mask` of the formula is additive: 0
where a query may attend to a key, and -inf where it may not. An `attention_mask` is boolean, and False at padding.

Shapes: B batch, T time, M query positions, H heads, C width of a head, D = H C model width, K width of all key heads
together, N rows of a batch without its padding.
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

FUSED_FROM_TRAINING, FUSED_FROM_INFERENCE = 1024, 256  # minimum sequence lengths for the fused kernel on a CPU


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
    """Returns the additive mask (T, T) that hides later tokens from each query."""
    return torch.full((length, length), -torch.inf, device=device).triu(1)


def padding_mask(attention_mask: Tensor) -> Tensor:
    """Returns the additive mask (B, 1, 1, T) that hides padding, where `attention_mask` (B, T) is False."""
    return torch.where(attention_mask, 0.0, -torch.inf)[:, None, None]


def document_mask(documents: Tensor) -> Tensor:
    """Returns the additive mask (B, 1, T, T) that hides other documents, given each token's document index (B, T)."""
    return torch.where(documents[:, :, None] == documents[:, None, :], 0.0, -torch.inf)[:, None]


def recency_slopes(n_heads: int, n_copying: int) -> Tensor:
    """Returns how much each head's scores fall per token of distance, (H,): 2^-h for head h.

    This is ALiBi (Press et al. 2022, arXiv 2108.12409) with steeper slopes. Without it, the step at which a small model
    learns to attend to nearby tokens is a matter of luck, which causes much of the noise between paired runs. The last
    `n_copying` heads get no bias.
    """
    return torch.tensor([0.5**head for head in range(n_heads - n_copying)] + [0.0] * n_copying)


def recency_bias(slopes: Tensor, length: int) -> Tensor:
    """Returns a causal mask (1, H, T, T) that also lowers each head's scores by its slope per token of distance."""
    positions = torch.arange(length, device=slopes.device)
    distance = positions[:, None] - positions  # (T, T), from query back to key
    bias = -slopes.float().view(1, -1, 1, 1) * distance
    return bias.masked_fill(distance < 0, -torch.inf)


class Attention(nn.Module):
    """Self-attention over (B, T, D). It is causal in a GPT, and uses rotary positions if `rotary` is given.

    With fewer `n_kv_heads` than heads, it is grouped-query attention (Ainslie et al. 2023, arXiv 2305.13245). With
    `qk_norm`, queries and keys are each normalised over their whole width before they are split into heads, as in OLMoE
    (Muennighoff et al. 2024, arXiv 2409.02060). With a `kernel`, a polynomial replaces softmax. With `recency_bias`, a
    key's score decreases with its distance from the query. The last `copying_heads` heads use neither rotary positions
    nor that bias (see copying_heads.py).
    """

    slopes: Tensor

    def __init__(self, config: BertSection | GptSection, rotary: Rotary | None, *, bias: bool):
        super().__init__()
        n_kv_heads = config.n_kv_heads if config.family == "gpt" else None
        self.kernel: Kernel | None = None if config.attention == "softmax" else config.attention
        self.causal = config.family == "gpt"
        self.has_recency_bias = config.family == "gpt" and config.recency_bias
        self.n_copying = config.copying_heads if config.family == "gpt" else 0
        if self.has_recency_bias:  # a buffer, because compiled code would recompute the powers in its innermost loop
            self.register_buffer("slopes", recency_slopes(config.n_heads, self.n_copying), persistent=False)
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
        self,
        x: Tensor,
        padding: Padding | None = None,
        query_positions: Tensor | None = None,
        documents: Tensor | None = None,
    ) -> Tensor:
        """(B, T, D) -> (B, T, D).

        With `query_positions` (B, M), only those positions are computed, giving (B, M, D). Attention must then be
        non-causal.
        With `padding`, x is unpadded, with shape (N, D). The result is also (N, D), unless `query_positions` is given.
        With `documents` (B, T), a GPT's tokens attend only within their own document.
        """
        qkv = self.qkv(x)
        if padding is None:
            return self.output(self.attend(qkv, query_positions, documents))
        qkv = padding.restore(qkv)
        n_queries = qkv.shape[1] if query_positions is None else query_positions.shape[1]
        y = self.attend(
            qkv, query_positions, None, padding.attention_mask, padding.dropout_indices(self.n_heads, n_queries)
        )
        return self.output(padding.remove(y) if query_positions is None else y)

    def attend(
        self,
        qkv: Tensor,
        query_positions: Tensor | None = None,
        documents: Tensor | None = None,
        attention_mask: Tensor | None = None,
        dropout_indices: Tensor | None = None,
    ) -> Tensor:
        """Queries, keys and values (B, T, D + 2 K) -> the concatenated outputs of all heads, (B, T, D) or (B, M, D).

        For a padded batch, `attention_mask` and `dropout_indices` come from its `Padding`.
        """
        q, k, v = self._heads(qkv, query_positions, documents)
        if self.kernel is not None:
            y = self._polynomial_attention(self.kernel, q, k, v, documents, attention_mask)
        elif self._uses_fused_kernel(k):
            y = self._fused_attention(q, k, v, documents, attention_mask)
        else:
            y = attention(
                q, k, v, self._mask(k, documents, attention_mask), partial(self.dropout, row_offsets=dropout_indices)
            )
        return y.transpose(1, 2).flatten(2)

    def _heads(
        self, qkv: Tensor, query_positions: Tensor | None, documents: Tensor | None
    ) -> tuple[Tensor, Tensor, Tensor]:
        """Splits the projections into each head's queries (B, H, M, C), keys and values (B, H, T, C)."""
        q, k, v = qkv.split(self.widths, dim=-1)
        if self.query_norm is not None and self.key_norm is not None:
            q, k = self.query_norm(q.float()).to(v.dtype), self.key_norm(k.float()).to(v.dtype)
        if query_positions is not None:
            q = pick(q, query_positions)
        q, k, v = (y.unflatten(-1, (-1, self.d_head)).transpose(1, 2) for y in (q, k, v))
        if self.rotary is not None and self.n_copying:
            q, k = with_copying_heads(q, k, self.n_copying, self.rotary, documents)
        elif self.rotary is not None:
            q, k = self.rotary(q, query_positions), self.rotary(k)
        if self.queries_per_key > 1:
            k, v = (y.repeat_interleave(self.queries_per_key, dim=1) for y in (k, v))
        return q, k, v

    def _mask(self, k: Tensor, documents: Tensor | None, attention_mask: Tensor | None) -> Tensor | None:
        """Returns the additive mask. BERT hides padding. GPT hides later tokens, which also hides its right padding."""
        if not self.causal:
            return None if attention_mask is None else padding_mask(attention_mask)
        length = k.shape[2]
        if self.has_recency_bias:
            mask = recency_bias(self.slopes, length)
        else:
            mask = causal_mask(length, k.device)
        return mask if documents is None else mask + document_mask(documents)

    def _uses_fused_kernel(self, k: Tensor) -> bool:
        """Whether to use torch's fused attention kernel instead of the explicit formula, given the keys (B, H, T, C).

        The kernel never stores the (T, T) weights. But on a CPU it multiplies head by head, which is slow for short
        sequences: at 128 tokens on Zen 5, a GPT's forward and backward passes take four to five times as long
        (benchmarks/fused_attention.py).
        """
        if self.dropout.active:
            return self.fused_dropout
        shortest = FUSED_FROM_TRAINING if torch.is_grad_enabled() else FUSED_FROM_INFERENCE
        return k.is_cuda or k.shape[2] >= shortest

    def _fused_attention(
        self, q: Tensor, k: Tensor, v: Tensor, documents: Tensor | None, attention_mask: Tensor | None
    ) -> Tensor:
        dropout_p = self.dropout.p if self.dropout.active else 0.0
        if self.causal and documents is None and not self.has_recency_bias:  # the fastest kernels take no mask
            return F.scaled_dot_product_attention(q, k, v, dropout_p=dropout_p, is_causal=True)
        mask = self._mask(k, documents, attention_mask)
        mask = None if mask is None else mask.to(q.dtype)
        return F.scaled_dot_product_attention(q, k, v, attn_mask=mask, dropout_p=dropout_p)

    def _polynomial_attention(
        self, kernel: Kernel, q: Tensor, k: Tensor, v: Tensor, documents: Tensor | None, attention_mask: Tensor | None
    ) -> Tensor:
        """Computes attention with a polynomial kernel, in fp32 because its running state sums over many tokens.

        There is no attention dropout, because most attention weights are never computed explicitly.
        """
        chunk = chunk_length(self.d_head)
        with torch.autocast(q.device.type, enabled=False):
            if self.causal:
                y = causal_attention(kernel, q.float(), k.float(), v.float(), documents, chunk)
            else:
                y = bidirectional_attention(kernel, q.float(), k.float(), v.float(), attention_mask, chunk)
        return y.to(v.dtype)


def _query_or_key_norm(config: BertSection | GptSection, width: int) -> nn.Module | None:
    if config.attention == "rebased":
        return nn.LayerNorm(width)  # its scale and shift are the learnable part of ReBased's kernel
    if config.family == "gpt" and config.qk_norm:
        return nn.RMSNorm(width, eps=config.norm_eps)
    return None


def use_fused_dropout(model: nn.Module, enabled: bool) -> None:
    """Lets torch's fused kernel apply attention dropout, so that the (B, H, T, T) weights are never stored.

    Like the masks of `Dropout`, the kernel's masks depend on the seed, the step and the layer. They also depend on the
    kernel and on the number of processes.
    """
    for module in model.modules():
        if isinstance(module, Attention):
            module.fused_dropout = enabled


def seed_fused_dropout(block: nn.Module, device: torch.device) -> None:
    """Seeds the RNG for a block's fused attention dropout, so that earlier random draws do not change its mask.

    Call this before the block, because compiled code cannot seed an RNG.
    """
    attention = getattr(block, "attention", None)  # a hybrid model's convolution block has no attention
    if attention is not None and attention.fused_dropout and attention.dropout.active:
        manual_seed = torch.cuda.manual_seed if device.type == "cuda" else torch.default_generator.manual_seed
        manual_seed(attention.dropout.seed)
