"""Treats a function that returns a module, as `def feed_forward(dim): return nn.Sequential(...)`, as a module class."""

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

SIZE = 64  # for every argument that needs a value


def is_factory(function: Any) -> bool:
    """Whether it returns a module when it is given sizes. An activation fails on those, or returns a number."""
    if isinstance(function, type | nn.Module):
        return False
    with contextlib.suppress(Exception), silenced(), on_cpu(), isolated():  # a user's own code may raise anything
        required = {each.name: SIZE for each in parameters_of(function) if each.default is each.empty}
        return isinstance(function(**required | block_arguments(function, {}, SIZE, BlockContext())), nn.Module)
    return False


def class_of(factory: Callable[..., nn.Module], name: str) -> type[nn.Module]:
    """A module class whose constructor has the factory's arguments, and which holds what that returns."""

    def __init__(self: nn.Module, **arguments: Any) -> None:
        nn.Module.__init__(self)
        self.built = factory(**arguments)

    def forward(self: Any, x: Tensor) -> Any:
        return self.built(x)

    functools.update_wrapper(__init__, factory, assigned=("__annotations__",), updated=())
    itself = inspect.Parameter("self", inspect.Parameter.POSITIONAL_ONLY)
    keywords = [each.replace(kind=inspect.Parameter.KEYWORD_ONLY) for each in parameters_of(factory)]
    __init__.__signature__ = inspect.Signature([itself, *keywords])  # type: ignore[attr-defined]
    module = getattr(factory, "__module__", None) or __name__
    return type(name, (nn.Module,), {"__init__": __init__, "forward": forward, "__module__": module})
