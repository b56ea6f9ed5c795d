"""Observes how a block differs from the built-in one: dropout, the residual path, biases and frozen weights."""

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
DROPOUT_FUNCTIONS = (F.dropout, F.dropout1d, F.dropout2d, F.alpha_dropout)  # which those modules call
TOKENS = 64
CALLS = 256  # a block that is skipped at random draws only one number a call, and its rate may be 0.02


class WithoutDropout(TorchFunctionMode):
    """Skips the body's calls of dropout at these rates."""

    def __init__(self, rates: Collection[float]):
        super().__init__()
        self.rates = rates

    def __torch_function__(
        self, function: Callable[..., Any], types: Any, args: Sequence[Any] = (), kwargs: Any = None
    ) -> Any:
        kwargs = kwargs or {}
        if function in DROPOUT_FUNCTIONS:
            given = dict(zip(("input", "p"), args, strict=False)) | kwargs
            if self.skips(given.get("p", 0.5)):
                return given["input"]
        return function(*args, **kwargs)

    def skips(self, rate: float) -> bool:
        return rate in self.rates


def is_frozen(blueprint: BlockFactory) -> bool:
    """Whether it has parameters and none of them can learn, as in code that is meant for inference."""
    with observing():
        learns = [parameter.requires_grad for parameter in blueprint.build().parameters()]
    return bool(learns) and not any(learns)


def biased_layers(blueprint: BlockFactory) -> set[str]:
    """The names of the layers with a matrix and a bias. They need not be an nn.Linear: GPT-2's are not."""
    block = blueprint.build()
    layers = {name.rpartition(".")[0] for name in matrix_parameters(block)}
    return {name for name in layers if isinstance(getattr(block.get_submodule(name), "bias", None), nn.Parameter)}


def dropout_rates(block: Any) -> set[float]:
    """The rates at which the block drops in training."""
    rates = set()

    class Recorder(WithoutDropout):
        def skips(self, rate: float) -> bool:
            rates.add(rate)
            return True

    with Recorder(()):
        block.train().compute(torch.randn(TOKENS, block.block_width))
    return rates - {0}


@functools.lru_cache  # every layer asks
def unwanted_dropout(blueprint: BlockFactory) -> tuple[float, ...]:
    """The rates of the dropout that the user has not asked for: they stay when the options are changed."""
    with observing():
        rates = dropout_rates(blueprint.build())
        if not rates:
            return ()
        for setting, value in blueprint.settings().items():
            is_option = blueprint.changed(setting, value) == blueprint
            if is_option and isinstance(value, float | bool):
                other_value = False if value is True else value * 0.99
                with suppress(Exception):  # it takes no such value, so this is no rate
                    rates &= dropout_rates(blueprint.changed(setting, other_value).build())
    return tuple(sorted(rates))


def switch_off_modules(block: nn.Module, rates: Collection[float]) -> None:
    """Sets the block's dropout modules of these rates to 0. Unlike `WithoutDropout`, that costs no time in training."""
    for module in block.modules():
        if isinstance(module, DROPOUT_MODULES) and module.p in rates:
            module.p = 0.0


@functools.lru_cache
def unwanted_dropout_calls(blueprint: BlockFactory) -> tuple[float, ...]:
    """Those of the unwanted rates that are written into a call of F.dropout, and so need `WithoutDropout`."""
    rates = unwanted_dropout(blueprint)
    if not rates:
        return ()
    with observing():
        block = blueprint.build()
        switch_off_modules(block, rates)
        return tuple(dropout_rates(block).intersection(rates))


def is_noisy(blueprint: BlockFactory) -> bool:
    """Whether its output in training is random, apart from torch's dropout."""
    with observing():
        block = perturbed(blueprint.build())
        x = blueprint.tokens(8)
        with WithoutDropout(dropout_rates(block)):
            first = block.compute(x)
            return not all(are_close(first, block.compute(x)) for _ in range(CALLS))


def adds_input(blueprint: BlockFactory) -> bool:
    """Whether the whole input still reaches the output when the block's matrices are nearly zero."""
    with observing():
        block = blueprint.build().eval()
        for table in matrix_parameters(block).values():
            table.copy_(1e-4 * torch.randn(table.shape))  # not zero, by which a norm would divide
        x = blueprint.tokens(TOKENS)
        y = block.compute(x)
        slope = (x * (y - y.mean(0))).sum() / x.square().sum()
    return bool(slope > 0.6)  # a gate such as x sigmoid(W x) lets half of it through
