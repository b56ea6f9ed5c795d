"""Turns a function that returns a module, such as `def ffn(dim): return nn.Sequential(...)`, into a module class."""

import contextlib
import functools
import inspect
from collections.abc import Callable
from typing import Any

from torch import Tensor, nn

from actbench.activations.arguments import BlockContext, parameters_of
from actbench.activations.context import on_cpu
from actbench.activations.custom.blocks.arguments import block_arguments
from actbench.activations.custom.isolation import isolated, silenced

SIZE = 64  # passed for every required argument


def is_factory(function: Any) -> bool:
    """Whether the function returns a module when called with sizes. An activation would fail or return a number."""
    if isinstance(function, type | nn.Module):
        return False
    with contextlib.suppress(Exception), silenced(), on_cpu(), isolated():  # user code may raise anything
        required = {each.name: SIZE for each in parameters_of(function) if each.default is each.empty}
        return isinstance(function(**required | block_arguments(function, {}, SIZE, BlockContext())), nn.Module)
    return False


def class_of(factory: Callable[..., nn.Module], name: str) -> type[nn.Module]:
    """Returns a module class that takes the factory's arguments and wraps the module that the factory returns."""

    def __init__(self: nn.Module, **arguments: Any) -> None:
        nn.Module.__init__(self)
        self.built = factory(**arguments)

    def forward(self: Any, x: Tensor) -> Any:
        return self.built(x)

    functools.update_wrapper(__init__, factory, assigned=(), updated=())
    __init__.__annotations__ = {
        each.name: each.annotation for each in parameters_of(factory) if each.annotation is not each.empty
    }
    itself = inspect.Parameter("self", inspect.Parameter.POSITIONAL_ONLY)
    keywords = [each.replace(kind=inspect.Parameter.KEYWORD_ONLY) for each in parameters_of(factory)]
    __init__.__signature__ = inspect.Signature([itself, *keywords])  # type: ignore[attr-defined]
    module = getattr(factory, "__module__", None) or __name__
    return type(name, (nn.Module,), {"__init__": __init__, "forward": forward, "__module__": module})
