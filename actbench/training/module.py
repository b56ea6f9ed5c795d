"""The LightningModule that wraps a model. It defines each part of a training step, in this one place:

    begin_step      sets the learning rates, and unfreezes parameters that are due to start training
    training_step   returns the loss of a micro-batch; the caller accumulates its gradient
    clip            clips the gradients
    take_step       updates the weights

The commands call these from loop.py. For Lightning's Trainer, `TrainingModule` in trainer/module.py adds the hooks
that call them.

*Whitening* preconditions the updates of an activation's coefficients (see activations/whitening.py). The calls for it
do nothing unless the recipe enables it, or swaps an activation into a trained model.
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
    """Returns `model(**batch)`: the loss that a language model computes itself when the batch has targets."""
    loss: Tensor = model(**batch)
    return loss


class RecipeModule(pl.LightningModule):
    """Wraps a model with its loss function and the recipe's optimiser, learning rate schedule and gradient clipping.

    With Lightning's Trainer, use the subclass `TrainingModule`.

    `losses` holds one tensor per micro-batch since the last log: the loss, followed by any router losses.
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
        self.expert_loads: list[Tensor] | None = None  # one per router, averaged over the whole step
        self.optimizer_dtype = torch.float32  # for the optimiser's own matrix products
        self.oom_splits = 1  # forward passes per micro-batch; above 1 if a micro-batch does not fit into memory

    def setup(self, stage: str) -> None:
        """Raises TypeError. Only a Trainer calls this hook, and it would train without the schedule and clipping."""
        raise TypeError("under a Trainer, use actbench.training.loop.TrainingModule instead of RecipeModule")

    def configure_optimizers(self) -> Optimizer:
        """Returns the recipe's optimiser, with its parameter groups."""
        return make_optimizer(self.model, self.recipe.optimizer, self.optimizer_dtype)

    def begin_step(
        self, optimizer: Optimizer, step: int, progress: float, batch: Batch, autocast: Autocast = nullcontext
    ) -> None:
        """Prepares a step: unfreezes parameters, sets the learning rates and estimates any new whitening matrices.

        `progress` is the fraction of the budget used so far, and `batch` is the step's first micro-batch.
        """
        unfreeze(optimizer, step)
        # The schedule is read at the middle of the step, so that the first and last learning rates are not zero.
        half_a_step = 0.5 / self.recipe.total_steps if self.recipe.total_steps else 0.0
        set_learning_rates(optimizer, self.recipe.schedule, progress + half_a_step)
        set_eps(optimizer, self.recipe.optimizer, step)

        def forward(sample: Batch) -> None:
            with autocast():
                self.compute_loss(self.model, sample)

        measure_whitening(self.model, optimizer, step, batch, forward, self.world)

    def training_step(self, batch: Batch, batch_index: int) -> Tensor:
        """Returns a micro-batch's loss plus any router losses. `batch_index` counts from the start of training."""
        self.seed_forward(batch_index)
        loss = self.compute_loss(self.model, batch)
        total, router_losses = with_router_losses(loss, self._routers, self.world.average, self.expert_loads)
        self.losses.append(torch.stack([loss.detach(), *router_losses]))
        return total

    def clip(self, optimizer: Optimizer) -> Tensor | None:
        """Clips the gradients. Returns the weights' gradient norm before clipping; None if any norm is not finite."""
        norms = self.clip_on_device(optimizer)
        return norms[0] if all(math.isfinite(norm) for norm in norms) else None

    def clip_on_device(self, optimizer: Optimizer) -> list[Tensor]:
        """Like `clip`, but does not wait for the device.

        Returns the norms before clipping: of the weights, then of any coefficients that are clipped separately.
        """
        whiten_gradients(optimizer)
        limit = self.recipe.optimizer.clip_norm or float("inf")
        return [clip_gradients(part, limit) for part in self._clipped_together]

    def take_step(self, optimizer: Optimizer) -> None:
        """Updates the weights with the clipped gradients, then clears the gradients."""
        with whitened_step(optimizer):
            optimizer.step()
        optimizer.zero_grad()

    def seed_forward(self, number: int) -> None:
        """Seeds dropout and torch's generator from the run's seed and `number`, the index of the forward pass."""
        micro_batch_index, split_index = divmod(number, self.oom_splits)
        # Dropout must not depend on how a micro-batch is divided, so each process and split gets a slice of one mask.
        rank = self.world.rank * self.oom_splits + split_index
        slices = self.world.size * self.oom_splits
        if any(dropout.p for dropout in self._dropouts):
            set_keys(self.model, self.recipe.seed, micro_batch_index, rank, slices)
        seed_generators(self.recipe.seed * 1_000_003 + micro_batch_index, next(self.parameters()).device)

    def measure_expert_loads(self, batches: Sequence[Batch], first: int) -> None:
        """Measures the experts' load over a step's micro-batches. `first` is the index of the first forward pass.

        The load-balancing loss is a product of means over the whole step, so each micro-batch's gradient depends on the
        load in all micro-batches. Autograd stays enabled, because disabling it would trigger a second compilation.
        """
        loads = []
        for forward_index, batch in enumerate(batches, start=first):
            self.seed_forward(forward_index)
            self.compute_loss(self.model, batch)
            loads.append([decision.load for decision in take_decisions(self.model).values()])
        self.expert_loads = [torch.stack(router_loads).mean(0) for router_loads in zip(*loads, strict=True)]
        self.world.average(self.expert_loads)

    # These are cached, because searching the model in every step would measurably slow down a tiny model.

    @cached_property
    def _dropouts(self) -> list[Dropout]:
        return [module for module in self.model.modules() if isinstance(module, Dropout)]

    @cached_property
    def _routers(self) -> nn.Module:
        return nn.ModuleList(module for module in self.model.modules() if isinstance(module, Router))

    @cached_property
    def _clipped_together(self) -> list[list[nn.Parameter]]:
        return clipped_together(self.model, self.recipe.optimizer)
