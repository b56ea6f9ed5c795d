"""BERT (Devlin et al. 2019, arXiv 1810.04805): a bidirectional encoder trained to fill in masked tokens.

Shapes: B batch, T time, D model width, V vocabulary, M masked tokens per sequence.
"""

import torch
from torch import Tensor, nn

from actbench.config.placement import POOLER, placement
from actbench.config.schema import BertSection
from actbench.nn.attention import seed_fused_dropout
from actbench.nn.block import Block, make_norm, run
from actbench.nn.dropout import Dropout
from actbench.nn.gpt import GptClassifier
from actbench.nn.heads import Classifier, MaskedLanguageModelHead, Pooler, Spans
from actbench.nn.padding import WIDTH, Padding
from actbench.nn.rotary import Rotary
from actbench.nn.width import widths


class Bert(nn.Module):
    """The encoder, its masked-language-model head, and the pooler that only fine-tuning uses."""

    def __init__(self, config: BertSection, vocab_size: int, length: int):
        super().__init__()
        D = config.d_model
        self.recompute = False  # activation checkpointing: recompute each block in the backward pass to save memory
        self.tokens = nn.Embedding(vocab_size, D)
        self.length = length  # the maximum sequence length
        self.positions = None if config.rotary else nn.Embedding(length, D)
        self.segments = nn.Embedding(2, D)
        self.norm = make_norm(config) if config.embedding_norm else nn.Identity()
        self.dropout = Dropout(config.dropout)
        padded_length = length + -length % WIDTH  # the `Padding` class rounds a batch's length up
        rotary = Rotary(D // config.n_heads, padded_length, theta=10_000.0) if config.rotary else None
        specs = placement(config)
        width = widths(config)
        self.layers = nn.ModuleList(Block(config, specs[slot], width[slot], rotary) for slot in specs if slot != POOLER)
        self.final_norm = make_norm(config) if config.norm_placement == "pre" else None
        self.pooling = config.pooling
        self.pooler = Pooler(D, specs[POOLER])
        self.head = MaskedLanguageModelHead(D, vocab_size, norm_eps=config.norm_eps, gelu=config.head_gelu)
        self.head.decoder.weight = self.tokens.weight

    def encode(
        self,
        tokens: Tensor,
        segments: Tensor | None = None,
        attention_mask: Tensor | None = None,
        query_positions: Tensor | None = None,
    ) -> Tensor:
        """Token ids (B, T) -> hidden states (B, T, D), or (B, M, D) at the `query_positions` (B, M).

        `attention_mask` (B, T) is True at tokens and False at padding, which must be on the right. Hidden states are
        zero at padding. The last block computes only the `query_positions`, because no later block attends to the
        other positions.
        """
        T = tokens.shape[1]
        padding = None
        position = torch.arange(T, device=tokens.device)
        if attention_mask is not None:
            padding = Padding(attention_mask, self.length)
            rows = (padding.sequences, padding.positions)
            position = padding.positions
            tokens = tokens[rows]
            if segments is not None:
                segments = segments[rows]
        segment = self.segments.weight[0] if segments is None else self.segments(segments)
        x = self.embedded(self.tokens(tokens), None if self.positions is None else self.positions(position), segment)
        for layer in self.layers:
            seed_fused_dropout(layer, x.device)
            x = run(layer, x, padding, query_positions if layer is self.layers[-1] else None, recompute=self.recompute)
        if self.final_norm is not None:
            x = self.final_norm(x)
        return x if padding is None or query_positions is not None else padding.restore(x)[:, :T]

    def embedded(self, tokens: Tensor, positions: Tensor | None, segments: Tensor) -> Tensor:
        """Sums the embeddings (..., D), with broadcasting, and returns the input of the first block (..., D)."""
        x = tokens + segments if positions is None else tokens + positions + segments
        return self.dropout(self.norm(x))

    def pooled(self, tokens: Tensor, segments: Tensor | None = None, attention_mask: Tensor | None = None) -> Tensor:
        """Returns the pooler's output (B, D), one vector per text or pair of texts.

        The arguments are those of `encode`.
        """
        if self.pooling == "cls":
            cls_position = tokens.new_zeros(len(tokens), 1)
            return self.pooler(self.encode(tokens, segments, attention_mask, query_positions=cls_position))
        if attention_mask is None:
            attention_mask = torch.ones_like(tokens, dtype=torch.bool)
        hidden = self.encode(tokens, segments, attention_mask)  # zero at padding
        mean = hidden.sum(1, keepdim=True) / attention_mask.sum(1).view(-1, 1, 1)
        return self.pooler(mean)

    def logits(self, tokens: Tensor, segments: Tensor | None = None, attention: Tensor | None = None) -> Tensor:
        """Token ids, segment ids and the attention mask (see `encode`), each (B, T) -> logits (B, T, V)."""
        return self.head.logits(self.encode(tokens, segments, attention))

    def forward(
        self,
        tokens: Tensor,
        masked: Tensor | None = None,
        targets: Tensor | None = None,
        segments: Tensor | None = None,
        attention: Tensor | None = None,
    ) -> Tensor:
        """Returns the mean negative log-likelihood of the masked tokens, in nats.

        `tokens` (B, T) are the ids after masking, `masked` (B, M) the masked positions, and `targets` (B, M) the
        original ids at those positions. Without `masked` and `targets`, returns the logits (B, T, V). `segments` (B, T)
        is 1 in the second text of a pair; None means 0 everywhere. `attention` (B, T) is False at padding.
        """
        if masked is None and targets is None:
            return self.logits(tokens, segments, attention)
        if masked is None or targets is None:
            raise TypeError("give both `masked` and `targets`, or neither; an attention mask goes into `attention`")
        hidden = self.encode(tokens, segments, attention, query_positions=masked)
        return self.head(hidden.flatten(0, 1), targets.flatten())


class BertClassifier(nn.Module):
    """A pre-trained BERT with a new classifier on its pooler. It maps a text, or a pair of texts, to K outputs."""

    def __init__(self, encoder: Bert, classifier: Classifier):
        super().__init__()
        self.encoder = encoder
        self.classifier = classifier

    def forward(self, tokens: Tensor, segments: Tensor | None = None, attention: Tensor | None = None) -> Tensor:
        """Token ids, segment ids and the attention mask (see Bert.encode), each (B, T) -> outputs (B, K)."""
        return self.classifier(self.encoder.pooled(tokens, segments, attention))


class BertSpans(nn.Module):
    """A pre-trained BERT with a span head for extractive question answering."""

    def __init__(self, encoder: Bert, spans: Spans):
        super().__init__()
        self.encoder = encoder
        self.spans = spans

    def forward(self, tokens: Tensor, segments: Tensor | None = None, attention: Tensor | None = None) -> Tensor:
        """Token ids, segment ids and the attention mask (see Bert.encode), each (B, T) -> logits (B, T, 2).

        The last axis holds the start and the end logit. Both are -inf at padding.
        """
        logits = self.spans(self.encoder.encode(tokens, segments, attention))
        return logits if attention is None else logits.masked_fill(~attention[..., None], float("-inf"))


Finetuned = BertClassifier | BertSpans | GptClassifier
