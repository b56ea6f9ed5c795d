"""Refuses to train a new model whose activations were set up for a trained one.

By default, `swap` fits the new function to the old one and whitens its coefficients. In a new model, that set-up can
reverse the result of a comparison. The swap itself is harmless, since trained weights may still be loaded.
"""

import functools
from typing import Any
from weakref import WeakSet

from torch import nn
from torch.optim import Optimizer
from torch.optim.optimizer import register_optimizer_step_pre_hook

from actbench.activations.base import Activation
from actbench.errors import BadInput, Problem

IS_UNTRAINED = Problem(
    "the model is untrained, but its activations were swapped as for a trained model",
    hint="swap with from_scratch=True; or give a sample, to start from a fit to the old function",
)

_watched: WeakSet[nn.Module] = WeakSet()


def watch_if_untrained(model: nn.Module) -> None:
    """Makes `check_is_trained`, and any optimiser of the model, raise BadInput for as long as it looks untrained."""
    if _looks_untrained(model):
        _watched.add(model)
        _watch_all_optimizers()


def stop_watching(model: nn.Module) -> None:
    _watched.discard(model)


def check_is_trained(model: nn.Module) -> None:
    if any(module in _watched and _looks_untrained(module) for module in model.modules()):
        raise BadInput(IS_UNTRAINED)


@functools.cache  # one hook serves all models
def _watch_all_optimizers() -> None:
    def check(optimizer: Optimizer, args: Any, kwargs: Any) -> None:
        for model in list(_watched):
            held = {parameter for group in optimizer.param_groups for parameter in group["params"]}
            if not held.isdisjoint(model.parameters()):
                check_is_trained(model)
                stop_watching(model)

    register_optimizer_step_pre_hook(check)


def _looks_untrained(model: nn.Module) -> bool:
    """Whether each normalisation layer still has one gain for all its channels, which any training would change.

    Frozen gains, as under LoRA, do not count: such a model is not being trained from scratch.
    """
    norms = [each for each in model.modules() if "Norm" in type(each).__name__ and not isinstance(each, Activation)]
    gains = [getattr(norm, "weight", None) for norm in norms]
    trainable = [gain for gain in gains if type(gain) is nn.Parameter and gain.requires_grad and not gain.is_meta]
    return bool(trainable) and all(gain.min() == gain.max() for gain in trainable)
