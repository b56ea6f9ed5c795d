"""One Transformer block, shared by BERT and GPT.

Shapes: B batch, T time, N non-padding tokens in a batch, M selected positions, D model width, F FFN width.
"""

from typing import Any

import torch
from torch import Tensor, nn
from torch.utils.checkpoint import checkpoint

from actbench.activations import Activation
from actbench.activations.arguments import BlockContext
from actbench.config.scale import create_scaled
from actbench.config.schema import ActivationSpec, BertSection, GptSection
from actbench.errors import BadInput, Problem
from actbench.nn.attention import Attention
from actbench.nn.custom_block import CustomBlock
from actbench.nn.dropout import Dropout
from actbench.nn.moe.experts import MixtureOfExperts
from actbench.nn.padding import Padding, pick
from actbench.nn.recompute import activate
from actbench.nn.rotary import Rotary


class FeedForward(nn.Module):
    """The feed-forward block: down(act(up(x))), or down(act(gate(x), up(x))) if the activation is gated."""

    def __init__(self, d_model: int, width: int, spec: ActivationSpec, *, bias: bool):
        super().__init__()
        self.activation: Activation = create_scaled(spec, width)
        self.width = width
        self.up = nn.Linear(d_model, width, bias=bias)
        self.gate = nn.Linear(d_model, width, bias=bias) if self.activation.gated else None
        self.down = nn.Linear(width, d_model, bias=bias)

    def forward(self, x: Tensor) -> Tensor:
        """(..., D) -> (..., D)."""
        if self.gate is None:
            return self.down(activate(self.activation, self.up(x)))
        return self.down(activate(self.activation, self.gate(x), self.up(x)))


class Block(nn.Module):
    """Attention and feed-forward, each with a residual path and a norm.

    pre: x + f(norm(x)). post: norm(x + f(x)). deepnet: norm(x * (2L)^(1/4) + f(x)) for L layers
    (DeepNet's encoder, Wang et al. 2022, arXiv 2203.00555).
    """

    def __init__(self, config: BertSection | GptSection, spec: ActivationSpec, width: int, rotary: Rotary | None):
        super().__init__()
        self.attention = Attention(config, rotary, bias=not _is_llama(config))
        self.feed_forward = make_feed_forward(config, spec, width)
        self.attention_norm = make_norm(config)
        self.feed_forward_norm = make_norm(config)
        self.attention_dropout = Dropout(config.dropout)
        self.feed_forward_dropout = Dropout(config.dropout)
        placement = config.norm_placement if config.family == "bert" else "pre"
        self.pre = placement == "pre"
        self.residual_scale = (2 * config.n_layers) ** 0.25 if placement == "deepnet" else 1.0

    def forward(
        self,
        x: Tensor,
        padding: Padding | None = None,
        query_positions: Tensor | None = None,
        documents: Tensor | None = None,
    ) -> Tensor:
        """(B, T, D) -> (B, T, D), or (B, M, D) for only the `query_positions` (B, M).

        With `padding`, x is unpadded, with shape (N, D). The result is also (N, D), unless `query_positions` is given.
        With `documents` (B, T), a GPT's tokens attend only within their own document.
        """
        attended = self.attention(self.attention_norm(x) if self.pre else x, padding, query_positions, documents)
        if query_positions is not None:
            x = pick(x, query_positions) if padding is None else x[padding.starts[:, None] + query_positions]
        return self.after_attention(x, attended)

    def after_attention(self, x: Tensor, attended: Tensor) -> Tensor:
        """Applies the position-wise rest of the block to its input x and the attention's output, both (..., D)."""
        attended = self.attention_dropout(attended)
        if self.pre:
            x = x + attended
            return x + self.feed_forward_dropout(self.feed_forward(self.feed_forward_norm(x)))
        x = self.attention_norm(x * self.residual_scale + attended)
        return self.feed_forward_norm(x * self.residual_scale + self.feed_forward_dropout(self.feed_forward(x)))


def run(block: nn.Module, x: Tensor, *others: Any, recompute: bool) -> Tensor:
    """Returns block(x, *others), with activation checkpointing if `recompute` is set.

    The recomputation is bit-exact, because all randomness comes from a dropout key or from torch's generator, whose
    state is restored.
    """
    if recompute and torch.is_grad_enabled():
        return checkpoint(block, x, *others, use_reentrant=False)
    return block(x, *others)


def make_feed_forward(
    config: BertSection | GptSection, spec: ActivationSpec, width: int
) -> FeedForward | MixtureOfExperts | CustomBlock:
    """Creates the feed-forward block: the standard one, a mixture of experts, or a user's custom block."""
    if config.family == "gpt" and config.moe is not None:
        if spec.is_block:
            raise BadInput(Problem("a custom block cannot be an expert", key="model.moe", hint="leave it out"))
        return MixtureOfExperts(config.d_model, width, spec, config.moe)
    if spec.is_block:
        return CustomBlock(config.d_model, spec, BlockContext(width, config.n_layers, bias=not _is_llama(config)))
    return FeedForward(config.d_model, width, spec, bias=not _is_llama(config))


def make_norm(config: BertSection | GptSection) -> nn.Module:
    kind = nn.RMSNorm if _is_llama(config) else nn.LayerNorm
    return kind(config.d_model, eps=config.norm_eps)


def _is_llama(config: BertSection | GptSection) -> bool:
    return config.family == "gpt" and config.layout == "llama"
