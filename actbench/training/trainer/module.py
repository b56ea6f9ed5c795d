"""The hooks with which Lightning's Trainer runs actbench's training step, resumes exactly, and saves the record.

The *record* is the metadata that actbench adds to a checkpoint (see record.py).
"""

import json
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Any

import torch
from torch import Tensor, nn
from torch.optim import Optimizer

from actbench.config import Recipe
from actbench.config.reading.resolve import read_recorded
from actbench.data.tokens.batches import Batch, TrainingStream
from actbench.errors import Diverged
from actbench.nn.bert import Bert
from actbench.nn.gpt import Gpt
from actbench.nn.matmul import fastest_fp32_matmul
from actbench.nn.moe.router import ROUTER_LOSSES
from actbench.store.schema import data_record
from actbench.training.module import RecipeModule, own_loss
from actbench.training.optimization.any_model import is_users_model
from actbench.training.optimization.optimizer import optimizer_dtype, plain_adamw
from actbench.training.runtime.distributed import World
from actbench.training.trainer import checks, record
from actbench.training.trainer.data import PretrainingData, TrainingBatches

GROUP_SETTINGS = ("peak_lr", "weight_decay", "betas", "eps")  # after a resume, these come from the recipe


class TrainingModule(RecipeModule):
    """Trains any model with a recipe's optimiser, schedule, gradient clipping and gradient accumulation.

    This is a `RecipeModule` with the hooks for Lightning's Trainer. By default, the loss is `model(**batch)`.
    """

    def __init__(
        self,
        model: nn.Module,
        recipe: Recipe,
        loss: Callable[[Any, Batch], Tensor] = own_loss,
        world: World = World(),  # noqa: B008  # it is frozen
    ):
        super().__init__(model, recipe, loss, world)
        self._earlier_batches = 0  # offset for the Trainer's batch index, which restarts in each epoch
        self._record: record.Record = {}
        self._stage: str | None = None  # the Trainer's current stage, such as "fit"
        self._has_begun = False  # the last fit has passed its checks, and has restored all of its checkpoint
        self._group_settings: list[dict[str, Any]] = []
        self._temporarily_frozen: list[nn.Parameter] = []  # frozen only for a fit, or a part of one

    def configure_optimizers(self) -> torch.optim.Optimizer:
        if self._record.get("plain_adamw") and self.trainer.ckpt_path:
            return plain_adamw(self.model, self.recipe.optimizer)
        trainable = [parameter for parameter in self.model.parameters() if parameter.requires_grad]
        optimizer = super().configure_optimizers()
        self._temporarily_frozen += [parameter for parameter in trainable if not parameter.requires_grad]
        return optimizer

    def training_step(self, batch: Batch, batch_index: int) -> Tensor:
        with self._fastest_matmul():
            return super().training_step(batch, self._earlier_batches + batch_index)

    def backward(self, loss: Tensor, *arguments: Any, **keywords: Any) -> None:
        with self._fastest_matmul():
            super().backward(loss, *arguments, **keywords)

    # The hooks of Lightning's Trainer, in the order in which it calls them.

    def setup(self, stage: str) -> None:
        """Sets the Trainer's gradient accumulation from the recipe, unless the Trainer has its own.

        Raises BadInput for settings that the Trainer cannot follow.
        """
        trainer = self.trainer
        self.world = World(trainer.global_rank, trainer.world_size)
        self.optimizer_dtype = optimizer_dtype(trainer.strategy.root_device.type, self._precision)
        self._end_stage()  # Lightning does not tear down after an exception
        self._stage = stage
        self._has_begun = False
        for parts in ("_dropouts", "_routers", "_clipped_together"):  # the model may have changed since an earlier fit
            self.__dict__.pop(parts, None)
        if stage == "fit":
            if not self.training:  # an exception in validation leaves eval mode on, which would disable dropout
                self.train()
            if trainer.accumulate_grad_batches == 1:
                trainer.accumulate_grad_batches = self.recipe.batch.accumulate
            checks.check_trainer(trainer, self.recipe)
            checks.check_global_seed(self.recipe)
            checks.check_loss_is_not_hidden(self)
            checks.check_users_model(self.model, self.recipe.optimizer)
            if isinstance(trainer.datamodule, PretrainingData):
                checks.check_same_data(trainer.datamodule.recipe, self.recipe)
            checks.warn_of_unused_keys(trainer, self.model, self.recipe)

    def on_load_checkpoint(self, checkpoint: dict[str, Any]) -> None:
        """Warns about recipe keys that differ from the checkpoint's. Raises BadInput for keys that must not change."""
        self._record = record.read_record(checkpoint, "ckpt_path")
        if self._stage is None:  # `load_from_checkpoint`
            return
        resumes = self._stage == "fit"
        changed = []
        if "recipe" in self._record:
            saved = read_recorded(self._record["recipe"], "the checkpoint's recipe")
            changed = record.changed_keys(
                saved, self.recipe, record.MUST_MATCH_TO_RESUME if resumes else record.MUST_MATCH_TO_LOAD
            )
        elif resumes and is_users_model(self.model):
            self._record["plain_adamw"] = True
        self._check_tokenizer()  # before weights of another vocabulary fail to load
        if changed and resumes:
            self._note_change(", ".join(changed), checkpoint["global_step"])

    def on_fit_start(self) -> None:
        """Saves the recipe's optimiser settings before a checkpoint overwrites them. Rejects a used Trainer."""
        trainer = self.trainer
        checks.check_unused(trainer)
        checks.check_groups(trainer)
        groups = trainer.optimizers[0].param_groups
        self._group_settings = [{key: group[key] for key in GROUP_SETTINGS if key in group} for group in groups]
        if not trainer.ckpt_path:
            self._record.pop("plain_adamw", None)
        if self._record.get("plain_adamw"):
            keys = "optimizer.kind and optimizer.activation"
            checks.warn(trainer, f"this training began with plain AdamW and continues with it, ignoring {keys}")
        else:
            checks.check_frozen_coefficients(trainer, self.model, self.recipe.optimizer)
        self._check_tokenizer()

    def on_validation_start(self) -> None:
        if self._stage != "fit":
            self._check_tokenizer()

    def on_train_start(self) -> None:
        """Readies the module for its first batch, also after a resume."""
        trainer = self.trainer
        self.losses.clear()
        for group, settings in zip(trainer.optimizers[0].param_groups, self._group_settings, strict=False):
            group.update(settings)
        loader = trainer.train_dataloader
        checks.check_loader(loader, self.recipe)
        if isinstance(loader, TrainingStream):
            checks.share_of_batch(loader, trainer)
        if self._reads_by_step:
            checks.check_recipes_batches(trainer)
            checks.check_whole_epochs(trainer)
        checks.check_epochs(trainer, self.recipe)
        if isinstance(trainer.datamodule, PretrainingData):
            tokens = trainer.datamodule.planned.tokens
            if trainer.ckpt_path and "data" in self._record and self._record["data"]["hash"] != tokens.hash:
                self._note_change("the text of corpus", self.global_step)
            self._record["data"] = data_record(tokens.hash, tokens.facts)
        self._has_begun = True
        self._stop_at_end()

    def on_before_batch_transfer(self, batch: Batch, dataloader_idx: int) -> Batch:
        """Fetches the batch by index if the loader is a `TrainingStream`, whose iterator would restart on resume."""
        loader = self.trainer.train_dataloader
        if self.trainer.training and isinstance(loader, TrainingStream):
            return loader.batch(self._next_batch)
        return batch

    def on_train_batch_start(self, batch: Batch, batch_idx: int) -> None:
        """Begins a step, if this is its first micro-batch."""
        trainer = self.trainer
        first = self._next_batch
        self._earlier_batches = first - batch_idx
        if self.losses:
            return
        checks.check_groups(trainer)
        autocast = trainer.precision_plugin.forward_context
        with self._fastest_matmul():
            self.begin_step(trainer.optimizers[0], self.global_step, self._progress, batch, autocast)
        if self.recipe.needs_expert_load_pass:
            indices = range(first, first + trainer.accumulate_grad_batches)
            batches = [trainer.train_dataloader.batch(index) for index in indices]
            with autocast(), self._fastest_matmul():
                self.measure_expert_loads(trainer.strategy.batch_to_device(batches), first)

    def optimizer_step(
        self, epoch: int, batch_idx: int, optimizer: Optimizer, optimizer_closure: Callable[[], Any]
    ) -> None:
        """Ends a step and logs it. If the gradient is not finite, raises Diverged instead of updating the weights."""
        optimizer_closure()  # the forward and backward pass of the last micro-batch
        with self._fastest_matmul():
            grad_norm = self.clip(optimizer)
            if grad_norm is None:
                raise Diverged(f"the loss or its gradient is no longer finite at step {self.global_step + 1}")
            self.take_step(optimizer)

        loss, *router_losses = torch.stack(self.losses).mean(0)
        self.losses.clear()
        self.log("train_loss", loss, prog_bar=True, sync_dist=True)
        self.log_dict(dict(zip(ROUTER_LOSSES, router_losses, strict=False)), sync_dist=True)
        self.log_dict({"grad_norm": grad_norm, "lr": optimizer.param_groups[0]["lr"]})

    def configure_gradient_clipping(
        self, optimizer: Optimizer, gradient_clip_val: float | None = None, gradient_clip_algorithm: str | None = None
    ) -> None:
        """Lets Lightning clip only if the Trainer's setting differs from the recipe's, which `clip` has applied."""
        if gradient_clip_val != self.recipe.optimizer.clip_norm or gradient_clip_algorithm == "value":
            super().configure_gradient_clipping(optimizer, gradient_clip_val, gradient_clip_algorithm)

    def on_train_batch_end(self, outputs: Any, batch: Batch, batch_idx: int) -> None:
        """Ends training at the recipe's budget or at `max_steps`. The Trainer then validates once more, and saves."""
        self._stop_at_end()

    def on_save_checkpoint(self, checkpoint: dict[str, Any]) -> None:
        """Adds the recipe and the tokenizer. The checkpoint is that of the last whole step."""
        # If the fit was rejected before it began, save nothing. OnExceptionCheckpoint would otherwise overwrite the
        # checkpoint being resumed with the state at step 0.
        if self.trainer.interrupted and not self._has_begun and (error := sys.exception()):
            raise error
        checkpoint[record.KEY] = json.dumps({**self._record, "recipe": self.recipe.model_dump(mode="json")})
        if self._reads_by_step:
            record.rewind_to_step(checkpoint, self.global_step * self.trainer.accumulate_grad_batches)

    def teardown(self, stage: str) -> None:
        """Unfreezes the parameters that were frozen only for the fit."""
        self._end_stage()

    def _end_stage(self) -> None:
        self._stage = None
        while self._temporarily_frozen:
            self._temporarily_frozen.pop().requires_grad_(True)

    def _fastest_matmul(self) -> AbstractContextManager[None]:
        """Selects the same matmul kernels as the commands.

        Each hook enters this context separately, because no hook could restore the setting after an exception.
        """
        # A user's model may call torch's fused attention, which this setting slows down.
        if self.device.type == "cpu" and isinstance(self.model, Bert | Gpt):
            return fastest_fp32_matmul()
        return nullcontext()

    def _note_change(self, what: str, step: int) -> None:
        checks.warn(self.trainer, f"changed since the checkpoint, and applied from step {step + 1} on: {what}")
        record.note_deviation(self._record, f"{what} changed after step {step}")

    def _check_tokenizer(self) -> None:
        """Raises BadInput if the data's tokenizer differs from the first one that the model was trained with."""
        data = self.trainer.datamodule
        if not isinstance(data, PretrainingData):
            return
        if "recipe" in self._record and "tokenizer" not in self._record:
            record.check_same_corpus(read_recorded(self._record["recipe"], "the checkpoint's recipe"), data.recipe)
            checks.warn(self.trainer, record.NO_TOKENIZER)
        of_data = data.planned.tokens.tokenizer_file.read_text(encoding="utf-8")
        record.check_tokenizer(self._record.get("tokenizer", of_data), of_data)
        if self._stage == "fit":
            self._record["tokenizer"] = of_data

    def _stop_at_end(self) -> None:
        trainer = self.trainer
        if self._progress >= 1 or self.global_step == trainer.max_steps:
            trainer.should_stop = True
            trainer.fit_loop.min_epochs = 0  # `min_steps` sets it to 1, and the Trainer would then not stop here

    @property
    def _precision(self) -> str:
        return "bf16" if self.trainer.precision in ("bf16-mixed", "bf16-true") else "fp32"

    @property
    def _reads_by_step(self) -> bool:
        """Whether the batches come from a recipe, so that the step determines the position in the data."""
        return isinstance(self.trainer.train_dataloader, TrainingBatches | TrainingStream)

    @property
    def _next_batch(self) -> int:
        """The index of the Trainer's next micro-batch, counted from the start of training."""
        return int(self.global_step * self.trainer.accumulate_grad_batches + len(self.losses))

    @property
    def _progress(self) -> float:
        return float(self.global_step / self.recipe.total_steps)
