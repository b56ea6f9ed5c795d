"""A minimal, fast GPT and training loop in the style of nanoGPT (github.com/karpathy/nanoGPT).

Shapes: B batch, T time, D model width, H heads, V vocabulary. Module names match actbench's, so its weights load.
"""

from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional as F

from actbench.bench.sides import Gate, final_loss
from actbench.config.schema import GptSection, Recipe
from actbench.messages import muted
from actbench.nn.build import build
from actbench.nn.loss import ALIGNMENT
from actbench.training.plan import plan


class Block(nn.Module):
    """Causal self-attention and a feed-forward block, each pre-norm with a residual connection."""

    def __init__(self, section: GptSection):
        super().__init__()
        D, F_ = section.d_model, section.d_ff
        self.n_heads, self.p = section.n_heads, section.dropout
        self.attention = nn.ModuleDict({"qkv": nn.Linear(D, 3 * D), "output": nn.Linear(D, D)})
        self.feed_forward = nn.ModuleDict({"up": nn.Linear(D, F_), "down": nn.Linear(F_, D)})
        self.attention_norm, self.feed_forward_norm = (nn.LayerNorm(D, eps=section.norm_eps) for _ in range(2))
        self.dropout = nn.Dropout(section.dropout)

    def forward(self, x: Tensor) -> Tensor:
        """(B, T, D) -> (B, T, D)."""
        q, k, v = self.attention["qkv"](self.attention_norm(x)).chunk(3, dim=2)
        q, k, v = (each.unflatten(2, (self.n_heads, -1)).transpose(1, 2) for each in (q, k, v))  # (B, H, T, D / H)
        y = F.scaled_dot_product_attention(q, k, v, dropout_p=self.p if self.training else 0.0, is_causal=True)
        x = x + self.dropout(self.attention["output"](y.transpose(1, 2).flatten(2)))
        hidden = F.gelu(self.feed_forward["up"](self.feed_forward_norm(x)))
        return x + self.dropout(self.feed_forward["down"](hidden))


class PlainGpt(nn.Module):
    """GPT-2's layout with tied embeddings."""

    def __init__(self, section: GptSection, vocab_size: int, length: int):
        super().__init__()
        D = section.d_model
        self.tokens, self.positions = nn.Embedding(vocab_size, D), nn.Embedding(length, D)
        self.dropout = nn.Dropout(section.dropout)
        self.layers = nn.Sequential(*(Block(section) for _ in range(section.n_layers)))
        self.final_norm = nn.LayerNorm(D, eps=section.norm_eps)
        self.head = nn.ModuleDict({"decoder": nn.Linear(D, vocab_size, bias=False)})
        self.head["decoder"].weight = self.tokens.weight

    def forward(self, tokens: Tensor, targets: Tensor) -> Tensor:
        """Token ids and next-token targets, each (B, T) -> the mean negative log-likelihood."""
        x = self.dropout(self.tokens(tokens) + self.positions.weight[: tokens.shape[1]])
        logits = self.head["decoder"](self.final_norm(self.layers(x)))  # (B, T, V)
        return F.cross_entropy(logits.flatten(0, 1), targets.flatten())


def pretrain(gate: Gate, *, folder: Path, recipe: Recipe, **_: Any) -> dict[str, Any]:
    """Trains with the whole model compiled, fused AdamW, and autocast where it is faster.

    On a GPU, the vocabulary is padded, batches are pinned, and no step waits for the device, all as in nanoGPT.
    """
    with muted():
        planned = plan(recipe, folder)
    assert isinstance(recipe.model, GptSection) and recipe.budget.steps is not None
    hardware, settings = planned.hardware, recipe.optimizer
    torch.manual_seed(recipe.seed)
    n_added = -planned.vocab_size % ALIGNMENT.get(hardware.device, 1)
    weights = build(recipe.model, planned.vocab_size, recipe.batch.length, recipe.seed).state_dict()
    weights["tokens.weight"] = weights["head.decoder.weight"] = F.pad(weights["tokens.weight"], (0, 0, 0, n_added))
    model = PlainGpt(recipe.model, planned.vocab_size + n_added, recipe.batch.length)
    model.load_state_dict(weights)
    model.to(hardware.device)
    compiled = torch.compile(model)
    groups = [
        {"params": [p for p in model.parameters() if p.ndim >= 2], "weight_decay": settings.weight_decay},
        {"params": [p for p in model.parameters() if p.ndim < 2], "weight_decay": 0.0},
    ]
    optimizer = torch.optim.AdamW(groups, lr=settings.lr, betas=settings.betas, eps=settings.eps, fused=True)
    losses = []
    for step in range(recipe.budget.steps):
        batch = planned.stream.batch(step)
        if hardware.device == "cuda":
            batch = {name: value.pin_memory().cuda(non_blocking=True) for name, value in batch.items()}
        with hardware.autocast():
            loss = compiled(**batch)
        loss.backward()
        nn.utils.clip_grad_norm_(model.parameters(), settings.clip_norm or float("inf"))
        optimizer.step()
        optimizer.zero_grad(set_to_none=True)
        losses.append(loss.detach())
        gate.step_done()
    return {"loss": final_loss(torch.stack(losses).tolist()), "precision": hardware.precision}
