"""GPT-style decoders: GPT-2's layout (Radford et al. 2019) and LLaMA's (Touvron et al. 2023, arXiv 2302.13971).

LLaMA's may be a mixture of experts, as OLMoE.

Shapes: B batch, T time, D model width, V vocabulary.
"""

from __future__ import annotations

import torch
from torch import Tensor, nn

from actbench.config.placement import placement
from actbench.config.schema import ActivationSpec, GptSection
from actbench.nn.attention import Attention, Rotary
from actbench.nn.block import Block, run
from actbench.nn.dropout import Dropout
from actbench.nn.heads import LanguageModelHead
from actbench.nn.width import feed_forward, has_biases, widths


class Gpt(nn.Module):
    """A causal language model, pre-norm, with the norms, positions and biases of its layout."""

    def __init__(self, config: GptSection, vocab_size: int, length: int):
        super().__init__()
        D, gpt2 = config.d_model, config.layout == "gpt2"
        self.recompute = False  # activation checkpointing: recompute each block in the backward pass to save memory
        self.tokens = nn.Embedding(vocab_size, D)
        self.positions = nn.Embedding(length, D) if gpt2 else None
        self.dropout = Dropout(config.dropout)
        rotary = None if gpt2 else Rotary(D // config.n_heads, length, config.rope_theta)
        slot_widths = widths(config)
        self.layers = nn.ModuleList(
            _block(config, rotary, slot_widths[slot], spec) for slot, spec in placement(config).items()
        )
        self.final_norm = _norm(config)
        self.head = LanguageModelHead(D, vocab_size, bias=False)
        if config.tie_embeddings:
            self.head.decoder.weight = self.tokens.weight

    def encode(self, tokens: Tensor, documents: Tensor | None = None) -> Tensor:
        """Token ids (B, T) -> hidden states (B, T, D).

        With `documents` (B, T), each token's document index, tokens attend only within their document (as in Llama 3,
        Grattafiori et al. 2024, arXiv 2407.21783, section 3.2). Positions are not reset between documents.
        """
        positions = None
        if self.positions is not None:
            positions = self.positions(torch.arange(tokens.shape[1], device=tokens.device))
        x = self.embedded(self.tokens(tokens), positions)
        allowed = None if documents is None else (documents[:, :, None] == documents[:, None, :]).tril()
        for layer in self.layers:
            x = run(layer, x, None, None, allowed, recompute=self.recompute)
        return self.final_norm(x)

    def embedded(self, tokens: Tensor, positions: Tensor | None) -> Tensor:
        """Embeddings (B, T, D), and (T, D) of positions if there are any -> the first block's input (B, T, D)."""
        return self.dropout(tokens if positions is None else tokens + positions)

    def logits(self, tokens: Tensor) -> Tensor:
        """Token ids (B, T) -> logits of each next token (B, T, V)."""
        return self.head.logits(self.encode(tokens))

    def forward(self, tokens: Tensor, targets: Tensor | None = None, documents: Tensor | None = None) -> Tensor:
        """Mean negative log-likelihood of the next tokens, in nats. `tokens` and `targets` are (B, T).

        With `documents` as in `encode`. Without `targets`, the logits (B, T, V).
        """
        if targets is None:
            return self.logits(tokens)
        return self.head(self.encode(tokens, documents).flatten(0, 1), targets.flatten())


def _norm(config: GptSection) -> nn.Module:
    kind = nn.LayerNorm if config.layout == "gpt2" else nn.RMSNorm
    return kind(config.d_model, eps=config.norm_eps)


def _block(config: GptSection, rotary: Rotary | None, width: int, spec: ActivationSpec) -> Block:
    attention = Attention(
        config.d_model,
        config.n_heads,
        causal=True,
        bias=has_biases(config),
        dropout=config.dropout,
        rotary=rotary,
        n_kv_heads=config.n_kv_heads,
        qk_norm_eps=config.norm_eps if config.qk_norm else None,
    )
    return Block(
        attention,
        feed_forward(config, spec, width),
        (_norm(config), _norm(config)),
        placement="pre",
        n_layers=config.n_layers,
        dropout=config.dropout,
    )
