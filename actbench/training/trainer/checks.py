"""Checks that Lightning's Trainer can follow a recipe. Each error names the recipe key or the Trainer argument."""

import io
import math
import os
from collections.abc import Mapping
from typing import Any, NoReturn

import torch
from lightning.pytorch import Trainer, callbacks
from lightning.pytorch.strategies import DDPStrategy, SingleDeviceStrategy
from torch import nn

from actbench.activations.custom.faults import IS_COMPLEX, complex_parameters, matrix_parameters
from actbench.config import Recipe
from actbench.config.optimizers import OPTIMIZERS
from actbench.config.schema import ActivationOptimizer, OptimizerSection
from actbench.data.tokens.batches import TrainingStream
from actbench.errors import BadInput, Problem
from actbench.messages import log
from actbench.training.optimization.any_model import activations_of, is_users_model, layer_matrices, settings_by_slot
from actbench.training.runtime.loggers import enabled_loggers

PRECISIONS = {"fp32": "32-true", "bf16": "bf16-mixed"}  # from a recipe's names to Lightning's
DEFAULT_MAX_EPOCHS = 1000  # Lightning's max_epochs if the user sets no limit

# Callbacks that cannot work with a recipe, each with a hint on what to do instead.
SET_LEARNING_RATE = {
    callbacks.LearningRateFinder: "instead of Tuner.lr_find, train with several values of optimizer.lr",
    callbacks.StochasticWeightAveraging: "use WeightAveraging or EMAWeightAveraging",
}
NEED_OWN_LOADER = {
    callbacks.BackboneFinetuning: "freeze parts of the model before the fit",
    callbacks.BatchSizeFinder: "instead of Tuner.scale_batch_size, set batch.sequences and batch.accumulate",
    callbacks.GradientAccumulationScheduler: "set batch.accumulate",
    callbacks.ModelPruning: "prune the model after the fit",
}


def check_is_recipe(recipe: object) -> None:
    if not isinstance(recipe, Recipe):
        _refuse("recipe", f"expected a Recipe, not {recipe!r}", "read it with actbench.config.load_recipe")


def check_trainer(trainer: Trainer, recipe: Recipe) -> None:
    """Raises BadInput if the Trainer's precision, strategy, callbacks or step limits conflict with the recipe."""
    steps = budget_in_steps(recipe)
    if trainer.precision == "16-mixed":  # the gradients would be clipped while they are still scaled
        _refuse("Trainer(precision)", "16-mixed is not supported", "use bf16-mixed")
    if not isinstance(trainer.strategy, SingleDeviceStrategy | DDPStrategy):
        hint = "use ddp; actbench pretrain shards a model with hardware.strategy: fsdp"
        _refuse("Trainer(strategy)", f"{type(trainer.strategy).__name__} is not supported", hint)
    _refuse_callbacks(trainer, SET_LEARNING_RATE, "sets the learning rate, which the recipe's schedule would overwrite")
    if (trainer.min_steps or 0) > steps:
        _refuse("Trainer(min_steps)", f"the recipe's budget has only {steps} steps", "raise budget.steps")
    if trainer.max_steps > steps:
        message = f"the recipe's budget has only {steps} steps"
        _refuse("Trainer(max_steps)", message, "raise budget.steps, or leave the argument out")
    hardware = recipe.hardware
    if hardware.precision != "auto" and PRECISIONS[hardware.precision] != trainer.precision:
        hint = f'give Trainer(precision="{PRECISIONS[hardware.precision]}"), or set hardware.precision=auto'
        _refuse("Trainer(precision)", f"is {trainer.precision}, but hardware.precision is {hardware.precision}", hint)
    if hardware.deterministic and not torch.are_deterministic_algorithms_enabled():
        _refuse("hardware.deterministic", "the Trainer does not follow this key", "give Trainer(deterministic=True)")


def check_recipes_batches(trainer: Trainer) -> None:
    """Raises BadInput for Trainer features that resize or repeat batches, which a recipe's batches do not allow."""
    _refuse_callbacks(trainer, NEED_OWN_LOADER, "the recipe's batches have one size, and one epoch is its whole budget")
    if trainer.overfit_batches:
        _refuse("Trainer(overfit_batches)", "the recipe's batches are not repeated", "give a DataLoader of your own")


def check_unused(trainer: Trainer) -> None:
    """Raises BadInput for a Trainer that has trained before. It would keep its step, but not its optimiser's state."""
    if trainer.global_step and not trainer.ckpt_path:
        message = f"this one has already taken {trainer.global_step} steps"
        _refuse("Trainer", message, "make a new Trainer for each fit; ckpt_path resumes a training")


def check_epochs(trainer: Trainer, recipe: Recipe) -> None:
    """Raises BadInput for arguments that refer to an epoch after the end of the budget."""
    if math.isinf(trainer.num_training_batches) and not isinstance(trainer.train_dataloader, TrainingStream):
        return  # the length of an epoch is not known
    steps = budget_in_steps(recipe)
    steps_per_epoch = math.ceil(min(steps, trainer.num_training_batches / trainer.accumulate_grad_batches))
    last = trainer.current_epoch + max(1, math.ceil((steps - trainer.global_step) / steps_per_epoch))
    ending = f"training ends with the recipe's budget of {steps} steps, in epoch {last}"
    hint = "budget.steps sets the length of training, and limit_train_batches that of an epoch"
    if (trainer.min_epochs or 0) > last:
        _refuse("Trainer(min_epochs)", ending, hint)
    if trainer.enable_validation and (trainer.check_val_every_n_epoch or 0) > last:
        _refuse("Trainer(check_val_every_n_epoch)", ending, "set validation.every_steps")
    for saver in trainer.checkpoint_callbacks:
        if (getattr(saver, "every_n_epochs", None) or 0) > last:
            _refuse("ModelCheckpoint(every_n_epochs)", ending, "use every_n_train_steps")
    if trainer.max_epochs != DEFAULT_MAX_EPOCHS and (trainer.max_epochs or 0) > last:
        _refuse("Trainer(max_epochs)", ending, hint)


def check_groups(trainer: Trainer) -> None:
    """Raises BadInput if a scheduler or an extra parameter group has a learning rate that the recipe does not set."""
    if trainer.lr_scheduler_configs:
        _refuse("configure_optimizers", "the recipe's schedule would overrule a scheduler", "set schedule.kind")
    if any("peak_lr" not in group for group in trainer.optimizers[0].param_groups):
        message = "has a group of parameters that is not the recipe's, such as BaseFinetuning adds"
        _refuse("optimizer", message, "let the module make all groups")


def check_users_model(model: nn.Module, section: OptimizerSection) -> None:
    """Raises BadInput if a key of `optimizer` cannot be applied to the intended parameters of a user's model."""
    if names := complex_parameters(model):
        raise BadInput(f"{names[0]} {IS_COMPLEX}")
    if not is_users_model(model):
        return
    if OPTIMIZERS[section.kind].matrices_only and not any(matrix.requires_grad for matrix in layer_matrices(model)):
        hint = "keep the blocks in an nn.ModuleList, or use adamw"
        _refuse("optimizer.kind", f"{section.kind} finds no layers with trainable weight matrices", hint)
    settings = settings_by_slot(model, section).values()
    has_settings = section.activation != ActivationOptimizer() or section.activation_overrides
    if not has_settings or any(setting != ActivationOptimizer() for setting in settings):
        return
    # A baseline with a fixed activation may share its recipe with a model that has coefficients.
    if name := _foreign_coefficient(model):
        hint = "build the activation with actbench.activations.create or actbench.swap, or leave the key out"
        _refuse("optimizer.activation", f"cannot apply to {name}, whose module is not from actbench", hint)


def _foreign_coefficient(model: nn.Module) -> str | None:
    """Returns the name of a parameter of an activation that is not from actbench, or None.

    Any leaf module that has no weight matrix and is not a norm counts as an activation.
    """
    ours = {module for activation in activations_of(model).values() for module in activation.modules()}
    for path, module in model.named_modules():
        is_norm = "norm" in type(module).__name__.lower()
        if module in ours or is_norm or list(module.children()) or matrix_parameters(module):
            continue
        for name, _ in module.named_parameters():
            return f"{path}.{name}"
    return None


def budget_in_steps(recipe: Recipe) -> int:
    if recipe.total_steps is None:
        _refuse("budget.minutes", "under a Trainer, the schedule counts steps", "give budget.steps or budget.tokens")
    return recipe.total_steps


def check_loader(loader: Any, recipe: Recipe) -> None:
    """Raises BadInput if the recipe needs all micro-batches of a step beforehand, and the loader cannot give them."""
    if recipe.needs_expert_load_pass and not hasattr(loader, "batch"):
        message = "this loader does not give a step's micro-batches in advance"
        _refuse("model.moe.load_balance_over", message, "set it to micro_batch, or use PretrainingData")


def share_of_batch(stream: TrainingStream, trainer: Trainer) -> None:
    """Restricts the stream to this process's rows of each batch. Raises BadInput if they do not divide evenly."""
    if stream.batch_size % trainer.world_size:
        message = f"{trainer.world_size} processes cannot share a micro-batch of {stream.batch_size} sequences"
        _refuse("batch.sequences", message, f"make it a multiple of {trainer.world_size} times batch.accumulate")
    stream.shard(trainer.global_rank, trainer.world_size)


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


def check_whole_epochs(trainer: Trainer) -> None:
    accumulate, length = trainer.accumulate_grad_batches, trainer.num_training_batches
    if math.isfinite(length) and length % accumulate and not trainer.fast_dev_run:
        message = f"ends a step after {length % accumulate} of its {accumulate} micro-batches (batch.accumulate)"
        _refuse("Trainer(limit_train_batches)", message, f"make it a multiple of {accumulate}")


def check_place_in_step(recipe: Recipe, batch_index: int, n_accumulated: int) -> None:
    """Raises BadInput if the Trainer has resumed mid-step, because checkpoints hold no accumulated gradients."""
    accumulate = recipe.batch.accumulate
    if n_accumulated >= accumulate:
        _refuse("optimizer_step", "skips the end of the recipe's step", "call super().optimizer_step")
    if batch_index % accumulate != n_accumulated:
        message = f"this checkpoint was saved within a step of {accumulate} micro-batches (batch.accumulate)"
        hint = f"save with ModelCheckpoint(every_n_train_steps), or make val_check_interval a multiple of {accumulate}"
        _refuse("ckpt_path", message, hint)


def check_whole_step(recipe: Recipe, n_accumulated: int) -> None:
    accumulate = recipe.batch.accumulate
    if n_accumulated == 0:
        _refuse("training_step", "skips the recipe's step", "call super().training_step, or set compute_loss")
    if n_accumulated != accumulate:
        message = f"is {accumulate}, but the Trainer ends a step after {n_accumulated} of its micro-batches"
        hint = f"make limit_train_batches a multiple of {accumulate}, and let no callback change the accumulation"
        _refuse("batch.accumulate", message, hint)


def check_same_data(of_data: Recipe, of_module: Recipe) -> None:
    """Raises BadInput if the two recipes give different batches. Their models may differ."""
    for key in ("seed", "corpus", "tokenizer", "batch", "budget", "validation"):
        if getattr(of_data, key) != getattr(of_module, key):
            hint = "give both the same recipe, also as load_from_checkpoint(path, recipe=recipe)"
            _refuse(key, "differs between the module's recipe and the data module's", hint)


def check_frozen_coefficients(trainer: Trainer, model: nn.Module, section: OptimizerSection) -> None:
    """Raises BadInput if DDP would wait for the gradients of coefficients that are frozen after it has been set up."""
    waits_for_all = not getattr(trainer.strategy.model, "find_unused_parameters", True)
    by_slot = settings_by_slot(model, section)
    settings = [by_slot[slot] for slot, activation in activations_of(model).items() if list(activation.parameters())]
    if waits_for_all and any(setting.frozen or setting.unfreeze_after for setting in settings):
        hint = 'use Trainer(strategy="ddp_find_unused_parameters_true")'
        _refuse("optimizer.activation", "with frozen or unfreeze_after, DDP waits for gradients that never come", hint)


def warn_of_unused_keys(trainer: Trainer, model: nn.Module, recipe: Recipe) -> None:
    """Warns about the recipe's hardware and logging keys that have no effect, because the Trainer's arguments apply."""
    hardware = recipe.hardware
    is_unused = {
        "hardware.device": hardware.device not in ("auto", trainer.strategy.root_device.type),
        "hardware.compile": hardware.compile == "always",
        "hardware.strategy": hardware.strategy == "fsdp",
        "hardware.devices": hardware.processes not in (1, trainer.world_size),
        "hardware.checkpoint_activations": hardware.checkpoint_activations and not getattr(model, "recompute", False),
    }
    keys = [key for key in is_unused if is_unused[key]]
    keys += [f"logging.{name}" for name in enabled_loggers(recipe.logging)]
    if recipe.logging.ranks:
        keys.append("logging.ranks")
    if keys:
        warn(trainer, f"the Trainer uses its own arguments, and does not follow {', '.join(keys)}")


def check_global_seed(recipe: Recipe) -> None:
    """Raises BadInput if `seed_everything` was given a different seed from the recipe's, since training ignores it."""
    seed = os.environ.get("PL_GLOBAL_SEED", str(recipe.seed))  # set by `seed_everything`
    if seed != str(recipe.seed):
        message = f"the training follows the recipe's seed, which is {recipe.seed}"
        _refuse(f"seed_everything({seed})", message, f'use load_recipe(path, ["seed={seed}"])')


def check_loss_is_not_hidden(module: nn.Module) -> None:
    """Raises BadInput if a subclass defines a method `compute_loss`, which the instance attribute would shadow."""
    if hasattr(type(module), "compute_loss"):
        hint = "rename it, and set self.compute_loss = function(model, batch)"
        _refuse("compute_loss", "a method of this name would never be called", hint)


def warn_of_unsafe_arguments(trainer: Trainer, arguments: Mapping[str, Any]) -> None:
    """Warns about saved hyperparameters that would keep a checkpoint from loading with `weights_only=True`."""
    if names := [name for name, value in arguments.items() if not _loads_with_weights_only(value)]:
        problem = f"`runs import` will refuse its checkpoints: the hyperparameters {names} are more than plain data"
        warn(trainer, f"{problem} (use save_hyperparameters(ignore={names}))")


def _loads_with_weights_only(value: object) -> bool:
    file = io.BytesIO()
    try:
        torch.save(value, file)
        file.seek(0)
        torch.load(file, weights_only=True)
    except Exception:  # pickling a user's object may raise anything
        return False
    return True


def warn(trainer: Trainer, message: str) -> None:
    if trainer.is_global_zero:
        log.warning(message)


def _refuse_callbacks(trainer: Trainer, hints: dict[Any, str], reason: str) -> None:
    for kind, hint in hints.items():
        if any(isinstance(callback, kind) for callback in trainer.callbacks):
            _refuse(kind.__name__, reason, hint)


def _refuse(key: str, message: str, hint: str) -> NoReturn:
    raise BadInput(Problem(message, key=key, hint=hint))
