"""Multi-head self-attention, rotary positions, and the removal of padding outside attention.

Shapes: B batch, T time, M positions that attend, H heads, C width of a head, D = H C model width, K width of all keys,
N rows of a batch without its padding (its real tokens, then some unused rows).
"""

from __future__ import annotations

import torch
from torch import Tensor, nn
from torch.nn import functional as F

from actbench.config.schema import BertSection, GptSection
from actbench.nn.dropout import Dropout
from actbench.nn.kernels import Kernel, bidirectional_attention, causal_attention, chunk_length

# On a CPU, oneDNN generates code for each new shape of a product (see matmul.py), and token counts vary between
# batches. So the number of rows is rounded up to a multiple of ROWS, and T to a multiple of WIDTH.
ROWS, WIDTH = 64, 8
# On a CPU, attention is written out as its formula below these lengths, and takes torch's fused kernel from them on.
# That kernel saves the memory of the (T, T) weights, but it multiplies head by head, which is slow for short sequences:
# at 128 tokens on Zen 5, its forward and backward passes take three to four times as long (docs/speed.md).
FUSED_FROM_TRAINING, FUSED_FROM_INFERENCE = 1024, 256


class Attention(nn.Module):
    """Self-attention over (B, T, D), causal in a decoder, with rotary positions when `rotary` is given.

    With fewer `n_kv_heads`, it is grouped-query attention (Ainslie et al. 2023, arXiv 2305.13245). With `qk_norm`,
    queries and keys are normalised, each over its whole width, before they are split into heads, as in OLMoE
    (Muennighoff et al. 2024, arXiv 2409.02060). With a `kernel`, a polynomial takes the place of softmax. With
    `recency_bias`, a key's score falls with its distance from the query. The last `copying_heads` heads have neither
    positions nor that bias (see `_with_copying_heads`).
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
        last, first = padding.attention_rows(self.n_heads, qkv.shape[1] if at is None else at.shape[1])
        y = self.attend(qkv, at, None, last, first)
        return self.output(padding.remove(y) if at is None else y)

    def attend(
        self,
        qkv: Tensor,
        at: Tensor | None = None,
        documents: Tensor | None = None,
        last: Tensor | None = None,
        first: Tensor | None = None,
    ) -> Tensor:
        """Queries, keys and values (B, T, D + 2 K) -> softmax(q k' / sqrt(C)) v, (B, T, D) or (B, M, D).

        Attention weights are flattened to rows (B H M, T). Per row, `last` (B H M,) is the last key it may attend to,
        and `first` is the index of its first weight, which determines the dropout mask.
        """
        if self.causal:  # padding follows the real tokens, so the causal mask hides it already
            last = None
        q, k, v = qkv.split(self.widths, dim=-1)
        if self.query_norm is not None and self.key_norm is not None:
            q, k = self.query_norm(q.float()).to(v.dtype), self.key_norm(k.float()).to(v.dtype)
        if at is not None:
            q = pick(q, at)
        q, k, v = (y.unflatten(-1, (-1, self.d_head)).transpose(1, 2) for y in (q, k, v))
        if self.n_copying:
            q, k = self._with_copying_heads(q, k, documents)
        elif self.rotary is not None:
            q, k = self.rotary(q, at), self.rotary(k)
        if self.queries_per_key > 1:
            k, v = (y.repeat_interleave(self.queries_per_key, dim=1) for y in (k, v))
        if self.kernel is not None:
            return self._with_kernel(self.kernel, q, k, v, documents, last).transpose(1, 2).flatten(2)
        allowed = None if documents is None else (documents[:, :, None] == documents[:, None, :]).tril()
        bias = recency_bias(self.n_heads, k.shape[2], k.device, self.n_copying) if self.prefers_recent else None
        causal = self.causal and allowed is None and bias is None  # each of the two hides the future itself
        if self._takes_fused_kernel(k):
            mask = None if allowed is None else allowed[:, None]
            if last is not None:
                mask = _real_keys(last, k.shape[0], k.shape[2])[:, None, None]
            if bias is not None:  # the kernel takes one mask, and adds it to the scores if it holds numbers
                bias = bias.to(q.dtype)
                mask = bias if mask is None else torch.where(mask, bias, -torch.inf)
            dropout_p = self.dropout.p if self.dropout.active else 0.0
            y = F.scaled_dot_product_attention(q, k, v, attn_mask=mask, dropout_p=dropout_p, is_causal=causal)
        else:
            weights = self._weights(q @ k.transpose(-1, -2), causal, allowed, last, bias)
            y = self.dropout(weights.to(v.dtype), first).view(*q.shape[:3], -1) @ v
        return y.transpose(1, 2).flatten(2)

    def _takes_fused_kernel(self, k: Tensor) -> bool:
        """Whether torch's kernel computes attention, given the keys (B, H, T, C)."""
        if self.dropout.active:
            return self.fused_dropout
        shortest = FUSED_FROM_TRAINING if torch.is_grad_enabled() else FUSED_FROM_INFERENCE
        return k.is_cuda or k.shape[2] >= shortest

    def _with_copying_heads(self, q: Tensor, k: Tensor, documents: Tensor | None) -> tuple[Tensor, Tensor]:
        """Rotates the ordinary heads' queries and keys (B, H, T, C), and moves the copying heads' keys one token on.

        In "A B ... A", the key of A then stands at B. So a head that looks for its own token finds what followed it.
        Ordinary heads need two layers for that (induction heads and smeared keys: Olsson et al. 2022, arXiv
        2209.11895).
        """
        assert self.rotary is not None
        sizes = (self.n_heads - self.n_copying, self.n_copying)
        q_ordinary, q_copying = q.split(sizes, dim=1)
        k_ordinary, k_copying = k.split(sizes, dim=1)
        k_before = k_copying[:, :, :-1]
        if documents is not None:  # no key may move into the next document
            same_document = documents[:, :-1] == documents[:, 1:]
            k_before = k_before * same_document[:, None, :, None]
        k_before = F.pad(k_before, (0, 0, 1, 0))  # nothing comes before the first token
        q = torch.cat((self.rotary(q_ordinary), q_copying), dim=1)
        k = torch.cat((self.rotary(k_ordinary), k_before), dim=1)
        return q, k

    def _with_kernel(
        self, kernel: Kernel, q: Tensor, k: Tensor, v: Tensor, documents: Tensor | None, last: Tensor | None
    ) -> Tensor:
        """Attends in fp32, since a state sums up many tokens. There is no dropout: most weights are never computed."""
        chunk = chunk_length(self.d_head)
        real = None if last is None else _real_keys(last, k.shape[0], k.shape[2])
        with torch.autocast(q.device.type, enabled=False):
            if self.causal:
                y = causal_attention(kernel, q.float(), k.float(), v.float(), documents, chunk)
            else:
                y = bidirectional_attention(kernel, q.float(), k.float(), v.float(), real, chunk)
        return y.to(v.dtype)

    def _weights(
        self, product: Tensor, causal: bool, allowed: Tensor | None, last: Tensor | None, bias: Tensor | None
    ) -> Tensor:
        """q k' (B, H, M, T) -> attention weights flattened to (B H M, T), which is twice as fast when compiled."""
        if allowed is not None:
            product = product.masked_fill(~allowed[:, None], float("-inf"))
        scores = product.flatten(0, 2).float() * self.d_head**-0.5
        # Uncompiled, adding one small mask is faster than filling by a large one, and needs no backward pass. On one
        # core of a Xeon, it makes both passes of nano/bert-pairs over padded sequences of 128 1.19 times as fast.
        if torch.compiler.is_compiling():
            if causal:
                last = torch.arange(len(scores), device=scores.device) % scores.shape[-1]
        elif causal:
            bias = scores.new_full(product.shape[-2:], -torch.inf).triu(1)
        elif last is not None:
            real = _real_keys(last, product.shape[0], product.shape[-1])
            bias = torch.where(real, 0.0, -torch.inf)[:, None, None]
            last = None
        if bias is not None:
            scores = (scores.view_as(product) + bias).view_as(scores)
        if last is not None:
            keys = torch.arange(scores.shape[-1], device=scores.device)
            scores = scores.masked_fill(keys > last[:, None], -torch.inf)
        return scores.softmax(-1)


def _real_keys(last: Tensor, n_sequences: int, length: int) -> Tensor:
    """The last real key of each row of weights (B H M,), which a sequence's rows share -> (B, T), False at padding."""
    last_of_sequence = last.view(n_sequences, -1)[:, :1]
    return torch.arange(length, device=last.device) <= last_of_sequence


def recency_bias(n_heads: int, length: int, device: torch.device, n_copying: int = 0) -> Tensor:
    """What is added to the scores, (1, H, T, T): head h loses 2^-h for each token of distance, and sees no future.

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


def pick(x: Tensor, at: Tensor) -> Tensor:
    """The positions `at` (B, M) of x (B, T, ...): (B, M, ...)."""
    return x[torch.arange(x.shape[0], device=x.device)[:, None], at]


class Rotary(nn.Module):
    """Rotary position embedding (Su et al. 2021, arXiv 2104.09864), halves rotated against each other as in LLaMA."""

    cos: Tensor
    sin: Tensor

    def __init__(self, d_head: int, length: int, theta: float):
        super().__init__()
        # On the CPU even while a model is only being counted: arithmetic on the meta device imports the compiler.
        positions = torch.arange(length, dtype=torch.float64, device="cpu")
        channels = torch.arange(0, d_head, 2, dtype=torch.float64, device="cpu")
        self.frequency = theta ** (-channels / d_head)  # (C/2,), fastest first
        angle = torch.outer(positions, self.frequency)  # (T, C/2)
        cos, sin = angle.cos().float(), angle.sin().float()
        self.register_buffer("cos", torch.cat((cos, cos), dim=-1), persistent=False)  # (T, C)
        self.register_buffer("sin", torch.cat((-sin, sin), dim=-1), persistent=False)

    def forward(self, x: Tensor, at: Tensor | None = None) -> Tensor:
        """(B, H, T, C) -> (B, H, T, C), rotated by position: 0 to T - 1, or `at` (B, T)."""
        if at is None:
            cos, sin = self.cos[: x.shape[-2]], self.sin[: x.shape[-2]]
        else:
            cos, sin = self.cos[at][:, None], self.sin[at][:, None]
        half = x.shape[-1] // 2
        if torch.compiler.is_compiling():
            first, second = x.float().chunk(2, dim=-1)
            cos, sin = cos[..., half:], sin[..., half:]
            return torch.cat((first * cos - second * sin, second * cos + first * sin), dim=-1).to(x.dtype)
        # The same numbers, bit for bit. Uncompiled, arithmetic on half a head at a time is too short to be vectorised.
        # With the added mask in `_weights`, this makes a step of nano/gpt 1.09 times as fast on one core of a Xeon.
        whole = x.float().contiguous()
        return (whole * cos + whole.roll(half, dims=-1) * sin).to(x.dtype)


class Padding:
    """The indices of the real tokens in a right-padded batch, so that token-wise layers process only those.

    real: (B, T), True at real tokens, with T rounded up. sequences, positions: (N,), the place of each row's token.
    starts: (B,), the first row of each sequence.
    """

    def __init__(self, real: Tensor, length: int):
        """`real` (B, T) is True at real tokens; `length` is the maximum sequence length."""
        lengths = real.sum(1)
        self.starts, self._length = lengths.cumsum(0) - lengths, length
        self.real = F.pad(real, (0, -real.shape[1] % WIDTH))
        sequences, positions = real.nonzero(as_tuple=True)
        self._n_tokens = len(positions)
        self.sequences, self.positions = (F.pad(x, (0, -len(x) % ROWS)) for x in (sequences, positions))
        self.places = self.sequences * self.real.shape[1] + self.positions

    def remove(self, x: Tensor) -> Tensor:
        """(B, T, ...) -> (N, ...)."""
        return x.flatten(0, 1).index_select(0, self.places)

    def restore(self, x: Tensor) -> Tensor:
        """(N, ...) -> (B, T, ...), zero at padding."""
        padded = x.new_zeros(self.real.numel(), *x.shape[1:])
        places = self.places[: self._n_tokens]
        return padded.index_copy(0, places, x[: self._n_tokens]).unflatten(0, self.real.shape)

    def attention_rows(self, heads: int, queries: int) -> tuple[Tensor, Tensor]:
        """For each row of attention weights (B H M, T): its last real key, and the index of its first weight.

        Weights are numbered as if T were the maximal length, so dropout does not depend on the padding.
        """
        head = torch.arange(len(self.starts) * heads, dtype=torch.int32, device=self.real.device)
        query = torch.arange(queries, dtype=torch.int32, device=self.real.device)
        first = ((head[:, None] * self._length + query) * self._length).flatten()
        return (self.real.sum(1) - 1).repeat_interleave(heads * queries), first
