"""GPT-style decoders: GPT-2's layout (Radford et al. 2019) and LLaMA's (Touvron et al. 2023, arXiv 2302.13971).

The LLaMA layout may use a mixture of experts, as in OLMoE. The third layout, `hybrid`, is in hybrid.py.

Shapes: B batch, T time, M scored positions, D model width, V vocabulary, K classes.
"""

import torch
from torch import Tensor, nn

from actbench.config.placement import placement
from actbench.config.schema import GptSection
from actbench.nn.attention import seed_fused_dropout
from actbench.nn.block import Block, make_norm, run
from actbench.nn.dropout import Dropout
from actbench.nn.heads import Classifier, LanguageModelHead
from actbench.nn.hybrid import hybrid_layers
from actbench.nn.padding import WIDTH, Padding, pick
from actbench.nn.rotary import Rotary
from actbench.nn.width import widths


class Gpt(nn.Module):
    """A causal language model, pre-norm, with the norms, positions and biases of its layout."""

    def __init__(self, config: GptSection, vocab_size: int, length: int):
        super().__init__()
        D = config.d_model
        self.recompute = False  # activation checkpointing: recompute each block in the backward pass to save memory
        self.tokens = nn.Embedding(vocab_size, D)
        self.length = length  # the maximum sequence length
        self.positions = None if config.rotary else nn.Embedding(length, D)
        self.dropout = Dropout(config.dropout)
        self.is_hybrid = config.layout == "hybrid"
        if self.is_hybrid:
            self.layers = hybrid_layers(config)
        else:
            padded_length = length + -length % WIDTH  # the `Padding` class rounds a batch's length up
            rotary = Rotary(D // config.n_heads, padded_length, config.rope_theta) if config.rotary else None
            specs = placement(config)
            width = widths(config)
            self.layers = nn.ModuleList(Block(config, specs[slot], width[slot], rotary) for slot in specs)
        self.final_norm = make_norm(config)
        self.head = LanguageModelHead(D, vocab_size, bias=False)
        if config.tie_embeddings:
            self.head.decoder.weight = self.tokens.weight

    def encode(self, tokens: Tensor, documents: Tensor | None = None) -> Tensor:
        """Token ids (B, T) -> hidden states (B, T, D).

        `documents` (B, T) holds each token's document index. If it is given, tokens attend only within their document
        (as in Llama 3, Grattafiori et al. 2024, arXiv 2407.21783, section 3.2). Positions are not reset between
        documents.
        """
        positions = None
        if self.positions is not None:
            positions = self.positions(torch.arange(tokens.shape[1], device=tokens.device))
        x = self.embedded(self.tokens(tokens), positions)
        for layer in self.layers:
            seed_fused_dropout(layer, x.device)
            x = run(layer, x, None, None, documents, recompute=self.recompute)
        return self.final_norm(x)

    def last_hidden_state(self, tokens: Tensor, attention_mask: Tensor) -> Tensor:
        """Returns the hidden state (B, D) of each sequence's last token, for right-padded ids and their mask (B, T).

        Position-wise layers skip the padding, which is more than half of the positions in batches of SST-2.
        """
        padding = Padding(attention_mask, self.length)
        positions = None if self.positions is None else self.positions(padding.positions)
        x = self.embedded(self.tokens(tokens[padding.sequences, padding.positions]), positions)
        for layer in self.layers:
            seed_fused_dropout(layer, x.device)
            if self.is_hybrid:  # its convolution needs whole sequences
                x = padding.remove(run(layer, padding.restore(x), recompute=self.recompute))
            else:
                x = run(layer, x, padding, recompute=self.recompute)
        last_rows = padding.starts + attention_mask.sum(1) - 1
        return self.final_norm(x[last_rows])

    def embedded(self, tokens: Tensor, positions: Tensor | None) -> Tensor:
        """Token embeddings (B, T, D) and optional position embeddings (T, D) -> the first block's input (B, T, D)."""
        return self.dropout(tokens if positions is None else tokens + positions)

    def logits(self, tokens: Tensor, documents: Tensor | None = None) -> Tensor:
        """Token ids (B, T) -> next-token logits (B, T, V). For `documents`, see `encode`."""
        return self.head.logits(self.encode(tokens, documents))

    def forward(
        self, tokens: Tensor, targets: Tensor | None = None, documents: Tensor | None = None, at: Tensor | None = None
    ) -> Tensor:
        """Returns the mean negative log-likelihood of the next tokens, in nats. `tokens` and `targets` are (B, T).

        Without `targets`, returns the logits (B, T, V). If positions `at` (B, M) are given, only they are scored, and M
        replaces T in `targets` and the logits. For `documents`, see `encode`.
        """
        hidden = self.encode(tokens, documents)
        if at is not None:
            hidden = pick(hidden, at)
        if targets is None:
            return self.head.logits(hidden)
        return self.head(hidden.flatten(0, 1), targets.flatten())


class GptClassifier(nn.Module):
    """A pre-trained GPT with a new classifier on the last token, like transformers' `ForSequenceClassification`."""

    def __init__(self, encoder: Gpt, classifier: Classifier):
        super().__init__()
        self.encoder = encoder  # every fine-tuned model has its pre-trained part under this name
        self.classifier = classifier

    def forward(self, tokens: Tensor, segments: Tensor | None = None, attention: Tensor | None = None) -> Tensor:
        """Token ids and the attention mask, each (B, T) and padded on either side -> outputs (B, K).

        `segments` is ignored: a GPT has no token types.
        """
        attention_mask = torch.ones_like(tokens, dtype=torch.bool) if attention is None else attention.bool()
        real_first = attention_mask.int().argsort(dim=1, descending=True, stable=True)
        hidden = self.encoder.last_hidden_state(tokens.gather(1, real_first), attention_mask.gather(1, real_first))
        return self.classifier(hidden)
