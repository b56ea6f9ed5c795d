"""The LightningModule around a model. It holds the rules of a training step, each of them once:

    begin_step      sets the learning rates, and unfreezes what is due
    training_step   gives the loss of a micro-batch; the caller accumulates its gradient
    clip            clips the gradients
    take_step       updates the weights

The commands call these from loop.py. For Lightning's Trainer, `TrainingModule` in trainer/module.py adds the hooks
that call them.

The calls for *whitening* do nothing unless a recipe asks for it, or swaps an activation into a trained model. They
rescale the steps of that activation's coefficients: see activations/whitening.py.
"""

import math
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import cached_property
from typing import Any

import lightning.pytorch as pl
import torch
from torch import Tensor, nn
from torch.optim import Optimizer

from actbench.activations.whitening import whiten_gradients, whitened_step
from actbench.config import Recipe
from actbench.data.tokens.batches import Batch
from actbench.nn.dropout import Dropout, set_keys
from actbench.nn.moe.router import Router, take_decisions, with_router_losses
from actbench.training.optimization.coefficients import clipped_together, measure_whitening
from actbench.training.optimization.optimizer import make_optimizer, set_eps, set_learning_rates, unfreeze
from actbench.training.runtime.distributed import World, clip_gradients
from actbench.training.runtime.hardware import seed_generators

Autocast = Callable[[], AbstractContextManager[Any]]


def own_loss(model: nn.Module, batch: Batch) -> Tensor:
    """The loss that a language model computes itself, if its batch has targets."""
    loss: Tensor = model(**batch)
    return loss


class RecipeModule(pl.LightningModule):
    """A model with its loss, and its recipe's optimiser, schedule and clipping.

    Under Lightning's Trainer, use its subclass `TrainingModule`.

    `losses` has a tensor for each micro-batch since the last log: the loss, then the routers' losses, if there are any.
    """

    def __init__(
        self,
        model: nn.Module,
        recipe: Recipe,
        loss: Callable[[Any, Batch], Tensor] = own_loss,
        world: World = World(),  # noqa: B008  # it is frozen
    ):
        super().__init__()
        self.model = model
        self.recipe = recipe
        self.compute_loss = loss
        self.world = world
        self.losses: list[Tensor] = []
        self.expert_loads: list[Tensor] | None = None  # by router, of the whole step
        self.muon_dtype = torch.float32  # of Muon's matrix products; see `muon_dtype` in optimization/muon.py
        self.pieces = 1  # forward passes for each micro-batch, which is split if it does not fit into memory

    def setup(self, stage: str) -> None:
        """Only a Trainer calls this, and it would train without the schedule and the clipping."""
        raise TypeError("under a Trainer, use actbench.training.loop.TrainingModule instead of RecipeModule")

    def configure_optimizers(self) -> torch.optim.AdamW:
        """AdamW, or Muon beside it, with the recipe's groups of parameters."""
        return make_optimizer(self.model, self.recipe.optimizer, self.muon_dtype)

    def begin_step(
        self, optimizer: Optimizer, step: int, progress: float, batch: Batch, autocast: Autocast = nullcontext
    ) -> None:
        """Readies the optimiser for a step, given the budget's used share and the step's first micro-batch."""
        unfreeze(optimizer, step)
        # The rate is that of the middle of the step, so that neither the first nor the last step has rate zero.
        half_a_step = 0.5 / self.recipe.total_steps if self.recipe.total_steps else 0.0
        set_learning_rates(optimizer, self.recipe.schedule, progress + half_a_step)
        set_eps(optimizer, self.recipe.optimizer, step)

        def forward(sample: Batch) -> None:
            with autocast():
                self.compute_loss(self.model, sample)

        measure_whitening(self.model, optimizer, step, batch, forward, self.world)

    def training_step(self, batch: Batch, batch_index: int) -> Tensor:
        """The loss of a micro-batch, with the routers' losses. `batch_index` counts from the start of training."""
        self.seed_forward(batch_index)
        loss = self.compute_loss(self.model, batch)
        total, router_losses = with_router_losses(loss, self._routers, self.world.average, self.expert_loads)
        self.losses.append(torch.stack([loss.detach(), *router_losses]))
        return total

    def clip(self, optimizer: Optimizer) -> Tensor | None:
        """Clips the gradients. Returns the norm of the weights' gradient before that; None if any is not finite."""
        whiten_gradients(optimizer)
        limit = self.recipe.optimizer.clip_norm or float("inf")
        norms = [clip_gradients(part, limit) for part in self._clipped_together]  # the weights come first
        return norms[0] if all(math.isfinite(norm) for norm in norms) else None

    def take_step(self, optimizer: Optimizer) -> None:
        """Updates the weights by the clipped gradients, and clears those."""
        with whitened_step(optimizer):
            optimizer.step()
        optimizer.zero_grad()

    def seed_forward(self, number: int) -> None:
        """Seeds dropout and torch's generator from the run's seed and the index of the forward pass."""
        micro_batch, piece = divmod(number, self.pieces)
        # Dropout must not depend on how a micro-batch is split. So each process and piece gets a slice of one mask.
        rank, slices = self.world.rank * self.pieces + piece, self.world.size * self.pieces
        if any(dropout.p for dropout in self._dropouts):
            set_keys(self.model, self.recipe.seed, micro_batch, rank, slices)
        seed_generators(self.recipe.seed * 1_000_003 + micro_batch, next(self.parameters()).device)

    def measure_expert_loads(self, batches: Sequence[Batch], first: int) -> None:
        """Measures the experts' load over a step, given as micro-batches from number `first` on.

        The load-balancing loss is a product of means over the step, so the gradient of each micro-batch needs the load
        of all. Gradients are on, or compiled blocks would be compiled twice.
        """
        loads = []
        for number, batch in enumerate(batches, start=first):
            self.seed_forward(number)
            self.compute_loss(self.model, batch)
            loads.append([decision.load for decision in take_decisions(self.model).values()])
        self.expert_loads = [torch.stack(router_loads).mean(0) for router_loads in zip(*loads, strict=True)]
        self.world.average(self.expert_loads)

    # Each step needs these parts. Searching a tiny model for them each time would show in its speed.

    @cached_property
    def _dropouts(self) -> list[Dropout]:
        return [module for module in self.model.modules() if isinstance(module, Dropout)]

    @cached_property
    def _routers(self) -> nn.Module:
        return nn.ModuleList(module for module in self.model.modules() if isinstance(module, Router))

    @cached_property
    def _clipped_together(self) -> list[list[nn.Parameter]]:
        return clipped_together(self.model, self.recipe.optimizer)
