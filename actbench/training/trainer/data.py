"""A recipe's corpus as a LightningDataModule. It gives the batches of `actbench pretrain`, in the same order."""

import warnings
from collections.abc import Iterator
from typing import Any

import lightning.pytorch as pl

from actbench.config import Recipe
from actbench.config.schema import HardwareSection, LoggingSection
from actbench.data.tokens.batches import Batch, TrainingStream, fixed_batches
from actbench.files import runs_folder
from actbench.messages import muted
from actbench.training.plan import Plan, plan
from actbench.training.trainer.checks import budget_in_steps, check_is_recipe, check_recipes_batches, share_of_batch


class TrainingBatches:
    """A stream's micro-batches from index `first` up to `length`. Each epoch continues where the last one ended."""

    def __init__(self, stream: TrainingStream, first: int, length: int):
        self.batch = stream.batch  # returns a micro-batch by its index
        self.length = length
        self.next = first

    def __len__(self) -> int:
        return self.length

    def __iter__(self) -> Iterator[Batch]:
        while self.next < self.length:
            self.next += 1
            yield self.batch(self.next - 1)

    def state_dict(self) -> dict[str, int]:
        return {"next": self.next}

    def load_state_dict(self, state: dict[str, int]) -> None:
        """Does nothing, but marks the loader as resumable for Lightning.

        `first` sets the position instead, because a batch that was fetched may not have been trained on.
        """


class ValidationBatches:
    """Validation batches that every process scores in full.

    Lightning would distribute a DataLoader over the processes, and repeat some sequences to even out the shares.
    """

    def __init__(self, batches: Iterator[Batch]):
        self.batches = list(batches)

    def __len__(self) -> int:
        return len(self.batches)

    def __iter__(self) -> Iterator[Batch]:
        return iter(self.batches)


class PretrainingData(pl.LightningDataModule):
    """The training and validation batches of a recipe. One epoch is its whole budget.

    Raises BadInput where the recipe cannot be trained, as `plan` does.
    """

    planned: Plan  # after `setup`

    def __init__(self, recipe: Recipe):
        super().__init__()
        check_is_recipe(recipe)
        self.recipe = recipe
        self.steps = budget_in_steps(recipe)

    def prepare_data(self) -> None:
        """Tokenises the corpus into the cache. Lightning calls this in one process per machine."""
        plan_for_trainer(self.recipe)

    def setup(self, stage: str) -> None:
        """Opens the tokenised corpus. Sets the Trainer's validation interval from the recipe, unless it has its own."""
        with muted():  # `prepare_data` has already logged the same messages
            self.planned = plan_for_trainer(self.recipe)
        trainer = self.trainer
        if trainer is None:
            return
        # This warning does not apply: TrainingModule's hook changes batches only if the loader is a TrainingStream.
        warnings.filterwarnings("ignore", "You have overridden `on_before_batch_transfer` in `LightningModule`")
        share_of_batch(self.planned.stream, trainer)
        if stage != "fit":
            return
        check_recipes_batches(trainer)
        interval = getattr(trainer, "val_check_interval", None)  # missing if the interval was given as a duration
        has_own_interval = not is_whole_epoch(interval) or trainer.check_val_every_n_epoch not in (1, None)
        # With an interval, ModelCheckpoint saves only after a validation. So no interval is set if validation is off.
        if trainer.enable_validation and not has_own_interval and is_whole_epoch(trainer.limit_train_batches):
            trainer.val_check_interval = self.recipe.validation.every_steps * self.recipe.batch.accumulate
            trainer.check_val_every_n_epoch = None  # count the interval from the start of training, not per epoch

    def train_dataloader(self) -> TrainingBatches:
        """This process's rows of each micro-batch."""
        first, length = 0, self.steps * self.recipe.batch.accumulate
        if trainer := self.trainer:
            first = trainer.global_step * trainer.accumulate_grad_batches
            length = self.steps * trainer.accumulate_grad_batches
        return TrainingBatches(self.planned.stream, first, length)

    def val_dataloader(self) -> list[ValidationBatches]:
        """Returns a loader for the held-out split, followed by one for each of `validation.sets`."""
        processes = self.trainer.world_size if self.trainer else 1
        per_process = self.planned.stream.batch_size // processes  # as in training
        texts = [self.planned.validation, *self.planned.sets.values()]
        return [ValidationBatches(fixed_batches(text, per_process, self.recipe.validation.sequences)) for text in texts]

    def __getstate__(self) -> dict[str, Any]:
        """Leaves the plan out, so that a spawned process opens the tokens itself instead of receiving a copy."""
        return {name: value for name, value in vars(self).items() if name != "planned"}


def is_whole_epoch(argument: object) -> bool:
    """Whether an argument of the Trainer is at its default of 1.0. The integer 1 would mean one batch."""
    return isinstance(argument, float) and argument == 1.0


def plan_for_trainer(recipe: Recipe) -> Plan:
    """The plan of a recipe whose hardware is left to the Trainer. It writes no run."""
    hardware = HardwareSection(device="cpu", compile="never")
    return plan(recipe.model_copy(update={"hardware": hardware, "logging": LoggingSection()}), runs_folder(None))
