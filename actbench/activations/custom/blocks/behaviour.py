"""Detects what a user's feed-forward module adds: dropout, a residual connection, biases or frozen weights."""

import functools
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import Any

import torch
from torch import nn
from torch.nn import functional as F
from torch.overrides import TorchFunctionMode

from actbench.activations.custom.blocks.blueprint import BlockFactory, observing
from actbench.activations.custom.faults import are_close, matrix_parameters, perturbed

DROPOUT_MODULES = (nn.Dropout, nn.Dropout1d, nn.Dropout2d, nn.AlphaDropout)
DROPOUT_FUNCTIONS = (F.dropout, F.dropout1d, F.dropout2d, F.alpha_dropout)  # called by those modules
TOKENS = 64
CALLS = 256  # forward passes for detecting randomness: enough to catch stochastic depth with p = 0.02


class WithoutDropout(TorchFunctionMode):
    """A context in which dropout calls with these probabilities do nothing."""

    def __init__(self, probabilities: Collection[float]):
        super().__init__()
        self.probabilities = probabilities

    def __torch_function__(
        self, function: Callable[..., Any], types: Any, args: Sequence[Any] = (), kwargs: Any = None
    ) -> Any:
        kwargs = kwargs or {}
        if function in DROPOUT_FUNCTIONS:
            given = dict(zip(("input", "p"), args, strict=False)) | kwargs
            if self.skips(given.get("p", 0.5)):
                return given["input"]
        return function(*args, **kwargs)

    def skips(self, probability: float) -> bool:
        return probability in self.probabilities


def is_frozen(factory: BlockFactory) -> bool:
    with observing():
        is_trainable = [parameter.requires_grad for parameter in factory.build().parameters()]
    return bool(is_trainable) and not any(is_trainable)


def biased_layers(factory: BlockFactory) -> set[str]:
    """Returns the names of the layers with a weight matrix and a bias: nn.Linear, or others like GPT-2's Conv1D."""
    block = factory.build()
    layers = {name.rpartition(".")[0] for name in matrix_parameters(block)}
    return {name for name in layers if isinstance(getattr(block.get_submodule(name), "bias", None), nn.Parameter)}


def dropout_rates(block: Any) -> set[float]:
    """Returns the non-zero dropout probabilities that the block uses in training mode."""
    probabilities = set()

    class Recorder(WithoutDropout):
        def skips(self, probability: float) -> bool:
            probabilities.add(probability)
            return True

    with Recorder(()):
        block.train().compute(torch.randn(TOKENS, block.block_width))
    return probabilities - {0}


@functools.lru_cache  # called for every layer
def unwanted_dropout(factory: BlockFactory) -> tuple[float, ...]:
    """Returns the dropout probabilities that are hard-coded or defaults, and not set by an option in the recipe."""
    with observing():
        probabilities = dropout_rates(factory.build())
        if not probabilities:
            return ()
        for setting, value in factory.settings().items():
            is_option = factory.changed(setting, value) == factory
            if is_option and isinstance(value, float | bool):
                other_value = False if value is True else value * 0.99
                with suppress(Exception):  # the value is rejected, so this option is not a dropout probability
                    probabilities &= dropout_rates(factory.changed(setting, other_value).build())
    return tuple(sorted(probabilities))


def switch_off_modules(block: nn.Module, probabilities: Collection[float]) -> None:
    """Sets p to 0 in the dropout modules with these probabilities. Unlike `WithoutDropout`, this has no overhead."""
    for module in block.modules():
        if isinstance(module, DROPOUT_MODULES) and module.p in probabilities:
            module.p = 0.0


@functools.lru_cache
def unwanted_dropout_calls(factory: BlockFactory) -> tuple[float, ...]:
    """Returns the unwanted dropout probabilities that are passed to F.dropout directly, and need `WithoutDropout`."""
    probabilities = unwanted_dropout(factory)
    if not probabilities:
        return ()
    with observing():
        block = factory.build()
        switch_off_modules(block, probabilities)
        return tuple(dropout_rates(block).intersection(probabilities))


def is_stochastic(factory: BlockFactory) -> bool:
    """Whether the block's output is random in training mode for a reason other than torch's dropout."""
    with observing():
        block = perturbed(factory.build())
        x = factory.tokens(8)
        with WithoutDropout(dropout_rates(block)):
            first = block.compute(x)
            return not all(are_close(first, block.compute(x)) for _ in range(CALLS))


def has_residual(factory: BlockFactory) -> bool:
    """Whether the block has a residual connection: its input reaches the output even with near-zero weights."""
    with observing():
        block = factory.build().eval()
        for matrix in matrix_parameters(block).values():
            matrix.copy_(1e-4 * torch.randn(matrix.shape))  # not zero, or a normalisation might divide by zero
        x = factory.tokens(TOKENS)
        y = block.compute(x)
        slope = (x * (y - y.mean(0))).sum() / x.square().sum()
    return bool(slope > 0.6)  # a gate such as x sigmoid(W x) has a slope of 0.5
