"""A recipe's language model as a LightningModule."""

from collections.abc import Mapping
from typing import Any

from torch import nn
from torch.optim import Optimizer

from actbench.config import Recipe
from actbench.config.reading.resolve import read_recorded
from actbench.data.tokens.batches import Batch
from actbench.data.tokens.packing import prepare_recipe
from actbench.nn.attention import use_fused_dropout
from actbench.nn.bert import Bert
from actbench.training.module import TrainingModule
from actbench.training.pretrain import initial_model
from actbench.training.trainer.checks import (
    check_agreement,
    check_frozen_coefficients,
    check_is_recipe,
    check_place_in_step,
    check_same_data,
    check_whole_step,
    warn_of_unused_keys,
)
from actbench.training.trainer.data import PretrainingData


class PretrainingModule(TrainingModule):
    """The BERT or GPT of a recipe, as `model`. With `PretrainingData`, a plain Trainer trains it as `pretrain` does.

    It logs "train_loss", "grad_norm" and "lr" for each step, and "validation_loss". `vocab_size` is by default that of
    the recipe's tokenizer, which is trained if it is not in the cache. A checkpoint keeps both arguments.
    """

    def __init__(self, recipe: Recipe | Mapping[str, Any], vocab_size: int | None = None):
        if isinstance(recipe, Mapping):  # `load_from_checkpoint` gives it as it was saved
            recipe = read_recorded(dict(recipe), "the checkpoint's recipe")
        check_is_recipe(recipe)
        if vocab_size is None:
            tokens, _ = prepare_recipe(recipe)
            vocab_size = tokens.facts["vocabulary_size"]
        super().__init__(initial_model(recipe, vocab_size), recipe)
        self.save_hyperparameters({"recipe": recipe.model_dump(mode="json"), "vocab_size": vocab_size})
        self._idle: list[nn.Parameter] = []

    def setup(self, stage: str) -> None:
        """Raises BadInput if the Trainer or the data module contradicts the recipe."""
        super().setup(stage)
        trainer = self.trainer
        is_on_cuda = trainer.strategy.root_device.type == "cuda"
        use_fused_dropout(self.model, is_on_cuda and not self.recipe.hardware.deterministic)
        if stage != "fit":
            return
        check_agreement(trainer, self.recipe)
        if isinstance(trainer.datamodule, PretrainingData):
            check_same_data(trainer.datamodule.recipe, self.recipe)
        warn_of_unused_keys(trainer, self.recipe)
        if isinstance(self.model, Bert):  # only fine-tuning uses the pooler, and DDP would wait for its gradient
            self._idle = [parameter for parameter in self.model.pooler.parameters() if parameter.requires_grad]
            self.model.pooler.requires_grad_(False)

    def on_fit_start(self) -> None:
        """Raises BadInput if DDP, which is set up by now, cannot train the recipe."""
        check_frozen_coefficients(self.trainer, self.recipe)

    def on_train_batch_start(self, batch: Batch, batch_idx: int) -> None:
        """Raises BadInput after a resume from the middle of a step."""
        if self.trainer.accumulate_grad_batches == self.recipe.batch.accumulate:
            check_place_in_step(self.recipe, batch_idx, len(self.losses))
        super().on_train_batch_start(batch, batch_idx)

    def take_step(self, optimizer: Optimizer) -> None:
        """Raises BadInput rather than take a step on a part of the recipe's batch, or on more."""
        check_whole_step(self.recipe, len(self.losses))
        super().take_step(optimizer)

    def validation_step(self, batch: Batch, batch_idx: int, dataloader_idx: int = 0) -> None:
        """Logs the mean loss by token: "validation_loss", and "validation_loss/NAME" for each of `validation.sets`."""
        names = ["validation_loss", *(f"validation_loss/{name}" for name in self.recipe.validation.sets)]
        self.log(
            names[dataloader_idx],
            self.compute_loss(self.model, batch),
            batch_size=batch["targets"].numel(),
            prog_bar=dataloader_idx == 0,
            add_dataloader_idx=False,
            sync_dist=True,
        )

    def teardown(self, stage: str) -> None:
        """Lets the pooler learn again."""
        for parameter in self._idle:
            parameter.requires_grad_(True)
