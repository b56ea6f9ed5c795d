"""What Lightning's Trainer cannot follow of a recipe. Each refusal names the recipe's key or the Trainer's argument."""

from typing import Any, NoReturn

import torch
from lightning.pytorch import Trainer
from lightning.pytorch.strategies import DDPStrategy, SingleDeviceStrategy

from actbench.config import Recipe
from actbench.config.placement import coefficient_settings, slot_names
from actbench.data.tokens.batches import TrainingStream
from actbench.errors import BadInput, Problem
from actbench.messages import log
from actbench.training.runtime.loggers import enabled_loggers

PRECISIONS = {"fp32": "32-true", "bf16": "bf16-mixed"}  # a recipe's, and Lightning's names for them


def check_is_recipe(recipe: object) -> None:
    """Raises BadInput for a recipe's name or file in the place of the recipe."""
    if not isinstance(recipe, Recipe):
        _refuse("recipe", f"expected a Recipe, not {recipe!r}", "read it with actbench.config.load_recipe")


def check_trainer(trainer: Trainer, recipe: Recipe) -> None:
    """Raises BadInput if no step of this Trainer could be a step of the recipe."""
    steps = budget_in_steps(recipe)
    if trainer.precision == "16-mixed":  # the gradients would be clipped while they are still scaled
        _refuse("Trainer(precision)", "16-mixed is not supported", "use bf16-mixed")
    if not isinstance(trainer.strategy, SingleDeviceStrategy | DDPStrategy):
        hint = "use ddp; actbench pretrain shards a model with hardware.strategy: fsdp"
        _refuse("Trainer(strategy)", f"{type(trainer.strategy).__name__} is not supported", hint)
    if trainer.max_steps > steps and trainer.is_global_zero:
        log.warning(f"training ends with the recipe's budget of {steps} steps, before max_steps={trainer.max_steps}")


def budget_in_steps(recipe: Recipe) -> int:
    """Raises BadInput for a budget that is a time."""
    if recipe.total_steps is None:
        _refuse("budget.minutes", "under a Trainer, the schedule counts steps", "give budget.steps or budget.tokens")
    return recipe.total_steps


def check_loader(loader: Any, recipe: Recipe) -> None:
    """Raises BadInput if the recipe needs all micro-batches of a step beforehand, and the loader cannot give them."""
    if recipe.looks_ahead and not hasattr(loader, "batch"):
        message = "this loader does not give a step's micro-batches in advance"
        _refuse("model.moe.load_balance_over", message, "set it to micro_batch, or use PretrainingData")


def share_of_batch(stream: TrainingStream, trainer: Trainer) -> None:
    """Restricts the stream to this process's rows of each batch. Raises BadInput unless all get equally many."""
    if stream.batch_size % trainer.world_size:
        message = f"{trainer.world_size} processes cannot share a micro-batch of {stream.batch_size} sequences"
        _refuse("batch.sequences", message, f"make it a multiple of {trainer.world_size} times batch.accumulate")
    stream.take_part(trainer.global_rank, trainer.world_size)


def check_agreement(trainer: Trainer, recipe: Recipe) -> None:
    """Raises BadInput if an argument of the Trainer would have it train something other than the recipe."""
    hint = "leave the argument out, and set the recipe's key"
    if trainer.accumulate_grad_batches != recipe.batch.accumulate:
        message = f"is {trainer.accumulate_grad_batches}, but batch.accumulate is {recipe.batch.accumulate}"
        _refuse("Trainer(accumulate_grad_batches)", message, hint)
    if trainer.gradient_clip_val not in (None, recipe.optimizer.clip_norm):
        message = f"is {trainer.gradient_clip_val}, but optimizer.clip_norm is {recipe.optimizer.clip_norm}"
        _refuse("Trainer(gradient_clip_val)", message, hint)
    if trainer.gradient_clip_algorithm == "value":
        _refuse("Trainer(gradient_clip_algorithm)", "is value, but optimizer.clip_norm clips the norm", hint)
    if trainer.precision not in PRECISIONS.values():
        _refuse("Trainer(precision)", f"{trainer.precision} is not supported", "use 32-true or bf16-mixed")


def check_place_in_step(recipe: Recipe, batch_index: int, n_accumulated: int) -> None:
    """Raises BadInput if the Trainer has resumed within a step, whose earlier gradients no checkpoint holds."""
    accumulate = recipe.batch.accumulate
    if batch_index % accumulate != n_accumulated:
        message = f"this checkpoint was saved within a step of {accumulate} micro-batches (batch.accumulate)"
        hint = f"save with ModelCheckpoint(every_n_train_steps), or make val_check_interval a multiple of {accumulate}"
        _refuse("ckpt_path", message, hint)


def check_whole_step(recipe: Recipe, n_accumulated: int) -> None:
    """Raises BadInput if the Trainer ends a step after another number of micro-batches than the recipe's."""
    accumulate = recipe.batch.accumulate
    if n_accumulated != accumulate:
        message = f"is {accumulate}, but the Trainer ends a step after {n_accumulated} of its micro-batches"
        hint = f"make limit_train_batches a multiple of {accumulate}, and let no callback change the accumulation"
        _refuse("batch.accumulate", message, hint)


def check_same_data(of_data: Recipe, of_module: Recipe) -> None:
    """Raises BadInput if a data module's recipe has other batches than a module's. Their models may differ."""
    for key in ("seed", "corpus", "tokenizer", "batch", "budget", "validation"):
        if getattr(of_data, key) != getattr(of_module, key):
            _refuse(key, "differs between the module's recipe and the data module's", "give both the same recipe")


def check_frozen_coefficients(trainer: Trainer, recipe: Recipe) -> None:
    """Raises BadInput if DDP would wait for the gradients of coefficients that are frozen after it has been set up."""
    waits_for_all = not getattr(trainer.strategy.model, "find_unused_parameters", True)
    slots = slot_names(recipe.model.family, recipe.model.n_layers)
    settings = coefficient_settings(recipe.optimizer, slots).values()
    if waits_for_all and any(setting.frozen or setting.unfreeze_after for setting in settings):
        hint = 'use Trainer(strategy="ddp_find_unused_parameters_true")'
        _refuse("optimizer.activation", "with frozen or unfreeze_after, DDP waits for gradients that never come", hint)


def warn_of_unused_keys(trainer: Trainer, recipe: Recipe) -> None:
    """Names the keys that ask for other hardware than the Trainer has, or for loggers. Its arguments decide these."""
    hardware = recipe.hardware
    is_unused = {
        "hardware.device": hardware.device not in ("auto", trainer.strategy.root_device.type),
        "hardware.precision": hardware.precision != "auto" and PRECISIONS[hardware.precision] != trainer.precision,
        "hardware.compile": hardware.compile == "always",
        "hardware.deterministic": hardware.deterministic and not torch.are_deterministic_algorithms_enabled(),
        "hardware.strategy": hardware.strategy == "fsdp",
        "hardware.devices": hardware.processes not in (1, trainer.world_size),
    }
    keys = [key for key in is_unused if is_unused[key]]
    keys += [f"logging.{name}" for name in enabled_loggers(recipe.logging)]
    if recipe.logging.ranks:
        keys.append("logging.ranks")
    if keys and trainer.is_global_zero:
        log.warning(f"the Trainer goes by its own arguments, and does not follow {', '.join(keys)}")


def _refuse(key: str, message: str, hint: str) -> NoReturn:
    raise BadInput(Problem(message, key=key, hint=hint))
