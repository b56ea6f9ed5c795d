"""Compiles a recipe's step before its runs begin, and observes whether they may all start from this process."""

from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import torch
from torch import Tensor

from actbench.activations.custom.isolation import isolated
from actbench.config import Recipe
from actbench.store.schema import HardwareRecord
from actbench.training.module import TrainingModule
from actbench.training.plan import Plan, plan
from actbench.training.pretrain import initial_model, split_batches
from actbench.training.runtime.footprint import pieces_that_fit
from actbench.training.runtime.hardware import compile_for_training, keep_compiled_code


def warm_up(recipe: Recipe, runs: Path, partner: HardwareRecord | None) -> bool:
    """Compiles the forward and backward pass, and keeps that code for this process's later models. Writes no run.

    Returns whether a second model then gives the same loss with the same code. If it does not, a user's function
    keeps a state outside of its model, which would pass from here into the runs. A state that two passes do not show
    does pass, but it is the same in every run.
    """
    keep_compiled_code()
    # One seed for all, so that nothing here depends on which run happens to come first.
    planned = plan(recipe.model_copy(update={"seed": 0}), runs, shares_code=True)
    planned = replace(planned, hardware=planned.hardware.in_precision_of(partner))
    with isolated(), planned.hardware.algorithms():
        loss = _first_loss(planned)
        with torch.compiler.set_stance("fail_on_recompile"), suppress(RuntimeError):
            return torch.allclose(loss, _first_loss(planned), rtol=0, atol=0, equal_nan=True)
    return False


def _first_loss(planned: Plan) -> Tensor:
    """Takes a new model through the first forward and backward pass of its run."""
    recipe = planned.recipe
    model = initial_model(recipe, planned.vocab_size)
    module = TrainingModule(model, recipe)
    module.configure_optimizers()  # it freezes the coefficients that do not learn yet
    module.pieces = pieces_that_fit(recipe, planned.hardware)
    compile_for_training(model, recipe, planned.hardware)
    batch, *_ = split_batches([planned.stream.batch(0)], module.pieces)
    with planned.hardware.autocast():
        loss = module.training_step(batch, 0)
    loss.backward()
    return loss.detach()
