"""The LightningModule around a model: its loss, its optimiser, and the seeds of each forward pass."""

from collections.abc import Callable, Sequence
from typing import Any

import lightning.pytorch as pl
import torch
from torch import Tensor, nn

from actbench.config import Recipe
from actbench.data.tokens.batches import Batch
from actbench.nn.dropout import set_keys
from actbench.nn.moe.router import take_decisions, with_router_losses
from actbench.training.optimization.optimizer import make_optimizer
from actbench.training.runtime.distributed import (
    World,
)
from actbench.training.runtime.hardware import seed_generators


class TrainingModule(pl.LightningModule):
    """Wraps a model and its recipe for this loop or Lightning's Trainer; `loss` defaults to the model's own.

    `losses` has a tensor for each micro-batch since the last log: the loss, then the routers' losses, if there are any.
    """

    def __init__(
        self,
        model: nn.Module,
        recipe: Recipe,
        loss: Callable[[Any, Batch], Tensor] = lambda model, batch: model(**batch),
        world: World = World(),  # noqa: B008  # it is frozen
    ):
        super().__init__()
        self.model = model
        self.recipe = recipe
        self.compute_loss = loss
        self.world = world
        self.losses: list[Tensor] = []
        self.expert_loads: list[Tensor] | None = None  # by router, of the whole step
        self.pieces = 1  # forward passes for each micro-batch, which is split if it does not fit into memory

    def configure_optimizers(self) -> torch.optim.AdamW:
        return make_optimizer(self.model, self.recipe.optimizer)

    def training_step(self, batch: Batch, batch_index: int) -> Tensor:
        """The loss of a micro-batch, with the routers' losses. `batch_index` counts from the start of training."""
        self.seed_forward(batch_index)
        loss = self.compute_loss(self.model, batch)
        total, router_losses = with_router_losses(loss, self.model, self.world.average, self.expert_loads)
        self.losses.append(torch.stack([loss.detach(), *router_losses]))
        return total

    def seed_forward(self, number: int) -> None:
        """Seeds dropout and torch's generator from the run's seed and the index of the forward pass."""
        number, piece = divmod(number, self.pieces)
        # Like a process, a piece gets its slice of the masks of the whole micro-batch.
        set_keys(self.model, self.recipe.seed, number, self.world.rank * self.pieces + piece)
        seed_generators(self.recipe.seed * 1_000_003 + number, next(self.parameters()).device)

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
