"""GPT-style decoders: GPT-2's layout (Radford et al. 2019) and LLaMA's (Touvron et al. 2023, arXiv 2302.13971).

LLaMA's may be a mixture of experts, as OLMoE. The third layout is in hybrid.py.

Shapes: B batch, T time, M scored positions, D model width, V vocabulary.
"""

import torch
from torch import Tensor, nn

from actbench.config.placement import placement
from actbench.config.schema import GptSection
from actbench.nn.attention import Rotary, pick, seed_fused_dropout
from actbench.nn.block import Block, make_norm, run
from actbench.nn.dropout import Dropout
from actbench.nn.heads import LanguageModelHead
from actbench.nn.hybrid import hybrid_layers
from actbench.nn.width import widths


class Gpt(nn.Module):
    """A causal language model, pre-norm, with the norms, positions and biases of its layout."""

    def __init__(self, config: GptSection, vocab_size: int, length: int):
        super().__init__()
        D = config.d_model
        self.recompute = False  # activation checkpointing: recompute each block in the backward pass to save memory
        self.tokens = nn.Embedding(vocab_size, D)
        self.positions = None if config.rotary else nn.Embedding(length, D)
        self.dropout = Dropout(config.dropout)
        if config.layout == "hybrid":
            self.layers = hybrid_layers(config)
        else:
            rotary = Rotary(D // config.n_heads, length, config.rope_theta) if config.rotary else None
            specs = placement(config)
            width = widths(config)
            self.layers = nn.ModuleList(Block(config, specs[slot], width[slot], rotary) for slot in specs)
        self.final_norm = make_norm(config)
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
        for layer in self.layers:
            seed_fused_dropout(layer, x.device)
            x = run(layer, x, None, None, documents, recompute=self.recompute)
        return self.final_norm(x)

    def embedded(self, tokens: Tensor, positions: Tensor | None) -> Tensor:
        """Embeddings (B, T, D), and (T, D) of positions if there are any -> the first block's input (B, T, D)."""
        return self.dropout(tokens if positions is None else tokens + positions)

    def logits(self, tokens: Tensor, documents: Tensor | None = None) -> Tensor:
        """Token ids (B, T) -> logits of each next token (B, T, V). With `documents` as in `encode`."""
        return self.head.logits(self.encode(tokens, documents))

    def forward(
        self, tokens: Tensor, targets: Tensor | None = None, documents: Tensor | None = None, at: Tensor | None = None
    ) -> Tensor:
        """Mean negative log-likelihood of the next tokens, in nats. `tokens` and `targets` are (B, T).

        With `documents` as in `encode`. Without `targets`, the logits (B, T, V). With `at` (B, M), only those
        positions are scored, and M takes the place of T in `targets` and the logits.
        """
        hidden = self.encode(tokens, documents)
        if at is not None:
            hidden = pick(hidden, at)
        if targets is None:
            return self.head.logits(hidden)
        return self.head(hidden.flatten(0, 1), targets.flatten())
