"""Wraps a plain nn.Module or function as an activation, so that published code works unchanged.

Its input layout, and whether it is gated, are detected by calling it on example inputs.
"""

from __future__ import annotations

import contextlib
import copy
import functools
import inspect
import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any, ClassVar

import torch
from torch import Tensor, nn
from torch.autograd import Function

from actbench.activations.base import Activation, ElementwiseActivation
from actbench.activations.options import construct, options_model, parameters_of, seeded

Arguments = Callable[..., tuple[Tensor, ...]]
ONE_INPUT: tuple[Arguments, ...] = (  # from x (N, F) to the arguments of the function
    lambda x: (x,),
    lambda x: (x[None],),  # (B, T, F)
    lambda x: (x[..., None],),  # (B, C, T), as for audio
    lambda x: (x[..., None, None],),  # (B, C, H, W), as for images
)
GATE_AND_VALUE: tuple[Arguments, ...] = (  # from gate and value, each (N, F): separate, concatenated or interleaved
    lambda gate, value: (gate, value),
    lambda gate, value: (value, gate),
    lambda gate, value: (torch.cat((gate, value), -1),),
    lambda gate, value: (torch.cat((value, gate), -1),),
    lambda gate, value: (torch.stack((gate, value), -1).flatten(-2),),
    lambda gate, value: (torch.stack((value, gate), -1).flatten(-2),),
)
WIDTH, WIDE = 12, 448  # example widths; the second suits functions that take the top 100, say, or use 32 groups
NUMBERS = (float, int, "float", "int")  # as annotations
DECLARED = ("formula", "source", "symbols", "surrogate_gradient", "weight_decay", "lr_multiplier")


class Plain(Activation):
    """The base class of activations that wrap a plain module or function."""

    call: ClassVar[Callable[..., Tensor]]  # the user's function, as a method
    arguments: ClassVar[Arguments] = staticmethod(ONE_INPUT[0])
    noisy: ClassVar[bool] = False  # draws random numbers in training
    in_place: ClassVar[bool] = False  # overwrites its input

    def compute(self, *inputs: Tensor) -> Tensor:
        """(..., F), or a gate and a value, -> (..., F)."""
        rows = (torch.atleast_2d(x.clone() if self.in_place else x).flatten(0, -2) for x in inputs)
        output = self.call(*self.arguments(*rows))
        return output.reshape(inputs[0].shape) if output.numel() == inputs[0].numel() else output

    @classmethod
    def fixed_width(cls, options: Mapping[str, Any]) -> int | None:
        """The only F at which it works, as one with nn.LayerNorm(512) in it; None where any will do."""
        width = cls.working_width(options, WIDTH)
        return None if width in (WIDTH, WIDE) else width

    @classmethod
    def working_width(cls, options: Mapping[str, Any], preferred: int) -> int:
        """An F at which it works; falls back to `preferred` if none is found."""
        with torch.device("cpu"), torch.no_grad(), contextlib.suppress(Exception):
            return _first_fit(cls, options, [cls.arguments], preferred)[1]
        return preferred

    @property
    def draws(self) -> bool:
        """Whether it draws random numbers in training, and is in training."""
        return self.noisy and self.training


def as_activation(written: Any, name: str) -> type[Activation] | None:
    """Returns the Activation class for a module class, a module or a function; None for any other value."""
    if isinstance(written, type) and issubclass(written, Activation):
        return None if written in (Activation, ElementwiseActivation) else written
    is_plain = issubclass(written, nn.Module | Function) if isinstance(written, type) else callable(written)
    return _wrap_plain(written, name) if is_plain else None


@functools.cache
def _wrap_plain(written: Any, name: str) -> type[Activation]:
    body = {key: getattr(written, key) for key in DECLARED if hasattr(written, key)}
    body |= {"name": name, "__module__": written.__module__, "__doc__": written.__doc__}
    if isinstance(written, type) and issubclass(written, Function):
        written = written.apply
    if isinstance(written, type):
        body["call"] = written.forward  # type: ignore[attr-defined]
        return _detect_layout(type(name, (Plain, written), body))

    def call(self: Any, *inputs: Tensor) -> Tensor:
        output: Tensor = getattr(self, "module", written)(*inputs, **self.options)
        return output

    body["call"] = call
    options = parameters_of(written)[1:]
    # A second argument without a default is a gate's other input, or an option.
    if options and options[0].default is inspect.Parameter.empty and options[0].annotation not in NUMBERS:
        cls = _detect_layout(type(name, (Plain,), {**body, "__init__": _constructor(written, options[1:])}))
        if cls.gated:
            return cls
    return _detect_layout(type(name, (Plain,), {**body, "__init__": _constructor(written, options)}))


def _constructor(function: Callable[..., Any], options: list[inspect.Parameter]) -> Callable[..., None]:
    """An `__init__` whose arguments are the function's `options`, with their types."""

    def __init__(self: Any, **chosen: Any) -> None:
        Activation.__init__(self)
        self.options = chosen
        if isinstance(function, nn.Module):
            self.module = copy.deepcopy(function)

    functools.update_wrapper(__init__, function, assigned=(), updated=())  # types may be names in the user's file
    self_parameter = inspect.Parameter("self", inspect.Parameter.POSITIONAL_ONLY)
    keywords = [option.replace(kind=inspect.Parameter.KEYWORD_ONLY) for option in options]
    __init__.__signature__ = inspect.Signature([self_parameter, *keywords])  # type: ignore[attr-defined]
    __init__.__annotations__ = {p.name: p.annotation for p in options if p.annotation is not p.empty}
    return __init__


def _detect_layout(cls: type[Any]) -> type[Any]:
    """Detects the input layout and behaviour on an example and sets them on the class, unless no layout fits."""
    with torch.device("cpu"), torch.no_grad(), seeded(), contextlib.suppress(Exception):  # `create` reports the error
        required = {key: 2 for key, field in options_model(cls).model_fields.items() if field.is_required()}
        module, width, way = _first_fit(cls, required, (*ONE_INPUT, *GATE_AND_VALUE))
        cls.arguments, cls.gated = staticmethod(way), way in GATE_AND_VALUE
        inputs = _example(3, width)[: 1 + cls.gated]
        copies = [x.clone() for x in inputs]
        before = module.compute(*copies)
        cls.in_place = not all(map(torch.equal, copies, inputs))
        inputs[0][:, 5] += 3  # now the largest of its row
        cls.whole_row = bool((module.compute(*inputs) != before).sum() > len(before))
        module.train()
        cls.noisy = not torch.equal(module.compute(*inputs), module.compute(*inputs))
    return cls


def _first_fit(
    cls: type[Plain], options: Mapping[str, Any], ways: Sequence[Arguments], preferred: int = WIDTH
) -> tuple[Activation, int, Arguments]:
    """Returns a module, a width at which it works, and its input layout. Raises ValueError if nothing fits.

    The sizes of the module's parameters and buffers are tried too, to find the width of a fixed-width module.
    """
    for width in (preferred, WIDE):
        with contextlib.suppress(Exception):
            module: Any = construct(cls, options, width).eval()
            sizes = sorted({size for tensor in module.state_dict().values() for size in tensor.shape} - {1})
            tried = (width, *sizes) if width == WIDE else (width,)
            return next((module, size, way) for size in tried for way in ways if _fits(module.call, way, size))
    raise ValueError("it takes its inputs in no known way")


def _example(*shape: int) -> list[Tensor]:
    steps = 1.7 * torch.arange(math.prod(shape)).view(shape)
    return [torch.sin(steps + start) for start in (0.3, 1.1)]


def _fits(function: Callable[..., Tensor], way: Arguments, width: int) -> bool:
    """Whether the function accepts this input layout; a gated function must be linear in the value."""
    x, value = _example(3, width)
    with contextlib.suppress(Exception):
        if way in ONE_INPUT:
            (argument,) = way(x)
            return function(argument).shape == argument.shape
        at_0, at_1, at_2 = (function(*way(x.clone(), times * value)) for times in range(3))
        is_linear = torch.allclose(at_0 + at_2, 2 * at_1, atol=1e-5) and not torch.allclose(at_0, at_1)
        return at_1.shape == x.shape and is_linear
    return False
