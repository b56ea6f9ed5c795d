"""Standalone training steps, and the small models that benchmarks train."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, nullcontext
from itertools import repeat
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from actbench.config.schema import BertSection, GptSection, HardwareSection, Recipe
from actbench.data.batches import Batch, CausalSequences, MaskedSequences, Masking, Sequences
from actbench.nn.bert import Bert
from actbench.nn.build import build
from actbench.nn.dropout import set_keys
from actbench.nn.gpt import Gpt
from actbench.nn.router import with_router_losses
from actbench.training.hardware import Hardware, choose, compile_blocks
from actbench.training.optimizer import make_optimizer, unfreeze

FAMILIES = ("bert", "gpt")
NEVER = 10**9  # steps


def hardware() -> Hardware:
    """The hardware that training would choose here: CUDA where there is a GPU, else the CPU."""
    return choose(HardwareSection(device="cuda" if torch.cuda.is_available() else "cpu"))


def small_recipe(
    family: str,
    model: Mapping[str, Any] | None = None,
    *,
    steps: int = 1,
    sequences: int = 64,
    length: int = 128,
    vocabulary: int = 8192,
    corpus: Any = None,
) -> Recipe:
    """A recipe for a "bert" or "gpt" of 4 layers of width 256, unless its section `model` says otherwise.

    The learning rate is constant; validation and checkpointing happen only after the last step.
    """
    machine = hardware()
    size = {"n_layers": 4, "d_model": 256, "n_heads": 4, "d_ff": 1024, "dropout": 0.1}
    data = {
        "name": f"bench-{family}",
        "model": {"family": family, **size, **({"layout": "gpt2"} if family == "gpt" else {}), **(model or {})},
        "corpus": corpus or {"source": "builtin"},
        "tokenizer": {"kind": "wordpiece" if family == "bert" else "byte_bpe", "vocab_size": vocabulary},
        "batch": {"sequences": sequences, "length": length},
        "budget": {"steps": steps},
        "optimizer": {"lr": 5e-4},
        "schedule": {"kind": "constant", "warmup_fraction": 0.0},
        "hardware": {"device": machine.device, "compile": "always" if machine.compiled else "never"},  # as a long run
        "validation": {"sequences": sequences, "every_steps": NEVER},
        "checkpoint": {"every_steps": NEVER},
        "logging": {"every_steps": 1},
    }
    return Recipe.model_validate(data)


class TrainingStep:
    """A new model built from a recipe. Each call runs one training step, as `actbench pretrain` does.

    Without `batches`, repeats one random batch. `modules` maps module classes to their replacements, and
    `groups` overrides settings of the optimiser's parameter groups.
    """

    def __init__(
        self,
        recipe: Recipe,
        hardware: Hardware,
        batches: Iterator[Batch] | None = None,
        vocabulary: int | None = None,
        modules: Mapping[type[nn.Module], type[nn.Module]] | None = None,
        groups: Mapping[str, bool] | None = None,
    ):
        vocabulary = vocabulary or recipe.tokenizer.vocab_size
        self.recipe, self.hardware, self.steps = recipe, hardware, 0
        self.batches = batches or repeat(
            random_batch(recipe.model, recipe.batch.sequences, recipe.batch.length, vocabulary, hardware.device)
        )
        self.model: Bert | Gpt = build(recipe.model, vocabulary, recipe.batch.length, recipe.seed).to(hardware.device)
        self.model.recompute = recipe.hardware.checkpoint_activations
        for module in self.model.modules():
            module.__class__ = (modules or {}).get(type(module), type(module))
        self.optimizer = make_optimizer(self.model, recipe.optimizer)
        for group in self.optimizer.param_groups:
            group.update(groups or {})
        unfreeze(self.optimizer, step=max(group["unfreeze_after"] or 0 for group in self.optimizer.param_groups))
        if hardware.compiled:
            compile_blocks(self.model)

    def __call__(self) -> Tensor:
        """Runs one step and returns the loss of its last micro-batch. Gradients are freed afterwards."""
        accumulate = self.recipe.batch.accumulate
        for micro_batch in range(accumulate):
            set_keys(self.model, self.recipe.seed, self.steps * accumulate + micro_batch)
            with self.part("data"):
                batch = {name: value.to(self.hardware.device) for name, value in next(self.batches).items()}
            with self.part("forward"), self.hardware.autocast():
                loss = self.model(**batch)
                total, _ = with_router_losses(loss, self.model)
            with self.part("backward"):
                (total / accumulate).backward()
        with self.part("optimiser"):
            nn.utils.clip_grad_norm_(self.model.parameters(), self.recipe.optimizer.clip_norm or float("inf"))
            self.optimizer.step()
            self.optimizer.zero_grad()
        self.steps += 1
        return loss.detach()

    def part(self, name: str) -> AbstractContextManager[object]:
        """Wraps one part of a step; a hook for profiling subclasses."""
        return nullcontext()

    def held_bytes(self) -> int:
        """Bytes of the weights and, after the first step, of the optimiser's state."""
        tensors = [*self.model.parameters(), *self.model.buffers()]
        for state in self.optimizer.state.values():
            tensors += [value for value in state.values() if isinstance(value, Tensor)]
        return sum(tensor.untyped_storage().nbytes() for tensor in tensors)


def random_batch(
    section: BertSection | GptSection, sequences: int, length: int, vocabulary: int, device: str = "cpu"
) -> Batch:
    """Random tokens, masked for BERT, the same in every call."""
    tokens = np.random.default_rng(0).integers(0, vocabulary, sequences * length + 1)
    source: Sequences = CausalSequences(tokens, length)
    if isinstance(section, BertSection):
        source = MaskedSequences(tokens, length, 0, 1, Masking(section.mask_fraction, 2, vocabulary))
    batch = source.batch(np.arange(sequences), [("bench", sample) for sample in range(sequences)])
    return {key: value.to(device) for key, value in batch.items()}
