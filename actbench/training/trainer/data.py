"""A recipe's text as a LightningDataModule: the batches of `actbench pretrain`, in the same order."""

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
from actbench.training.trainer.checks import budget_in_steps, check_is_recipe, share_of_batch


class TrainingBatches:
    """A stream's micro-batches from `first` up to `length`. A checkpoint keeps the place, so none is read twice."""

    def __init__(self, stream: TrainingStream, first: int, length: int):
        self.batch = stream.batch  # by its number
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
        self.next = state["next"]


class ValidationBatches:
    """Batches that every process scores whole. A DataLoader would be shared out, and repeat some to fill it up."""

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
        """Tokenises the text into the cache. Lightning calls this in one process of each machine."""
        plan_for_trainer(self.recipe)

    def setup(self, stage: str) -> None:
        """Opens the tokens. Has the Trainer validate as often as the recipe says, unless it has its own interval."""
        with muted():  # `prepare_data` has said it all
            self.planned = plan_for_trainer(self.recipe)
        trainer = self.trainer
        if trainer is None:
            return
        # TrainingModule has that hook for a bare stream alone, and it leaves these batches as they are.
        warnings.filterwarnings("ignore", "You have overridden `on_before_batch_transfer` in `LightningModule`")
        share_of_batch(self.planned.stream, trainer)
        if _is_whole_epoch(trainer.val_check_interval) and _is_whole_epoch(trainer.limit_train_batches):
            trainer.val_check_interval = self.recipe.validation.every_steps * self.recipe.batch.accumulate
            trainer.check_val_every_n_epoch = None  # so that it counts from the start of training

    def train_dataloader(self) -> TrainingBatches:
        """This process's rows of each micro-batch."""
        accumulate = self.recipe.batch.accumulate
        # The Trainer gives a loader its state back only within an epoch, and `max_steps` ends the epoch.
        steps_done = self.trainer.global_step if self.trainer else 0
        return TrainingBatches(self.planned.stream, steps_done * accumulate, self.steps * accumulate)

    def val_dataloader(self) -> list[ValidationBatches]:
        """The held-out text, and then each of `validation.sets`."""
        processes = self.trainer.world_size if self.trainer else 1
        at_once = self.planned.stream.batch_size // processes  # as in training
        texts = [self.planned.validation, *self.planned.sets.values()]
        return [ValidationBatches(fixed_batches(text, at_once, self.recipe.validation.sequences)) for text in texts]

    def __getstate__(self) -> dict[str, Any]:
        """A process that the Trainer spawns opens the tokens itself, and is not sent a copy of them."""
        return {name: value for name, value in vars(self).items() if name != "planned"}


def _is_whole_epoch(argument: object) -> bool:
    """Whether an argument of the Trainer is at its default of 1.0. The integer 1 would mean one batch."""
    return isinstance(argument, float) and argument == 1.0


def plan_for_trainer(recipe: Recipe) -> Plan:
    """The plan of a recipe whose hardware is left to the Trainer. It writes no run."""
    hardware = HardwareSection(device="cpu", compile="never")
    return plan(recipe.model_copy(update={"hardware": hardware, "logging": LoggingSection()}), runs_folder(None))
