"""Wraps a plain nn.Module or function as an Activation, so that published code works unchanged.

The calling convention ("layout") is detected by calling the code on example inputs. The first matching rule wins:

1. One input, if an input of shape (N, F), (1, N, F), (N, F, 1) or (N, F, 1, 1) gives an output of the same shape.
2. A gate and a value, if the output is linear in the value. Gate and value may be two arguments, the two halves of one
   argument, or its alternating features. Either may come first.
3. A gate and a value, if changing a feature of either input mostly changes the same feature of the output. The first
   input is the gate, unless the second is named like a gate. f(x, beta) matches this rule too, so `_second_is_input`
   also inspects the function's signature.

If no rule matches, `faults.smoke_test` rejects the activation with the error that it raises on an (N, F) input.
"""

import contextlib
import copy
import functools
import inspect
import itertools
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, ClassVar

import torch
from torch import Tensor, nn
from torch.autograd import Function

from actbench.activations.arguments import AS_RELEASED, LAYER_INDICES, is_block, open_indices, parameters_of
from actbench.activations.base import Activation, ElementwiseActivation
from actbench.activations.context import on_cpu
from actbench.activations.custom.construction import construct_custom
from actbench.activations.custom.factories import class_of, is_factory
from actbench.activations.custom.isolation import isolated
from actbench.activations.validation import options_model

Layout = Callable[..., tuple[Tensor, ...]]
ONE_INPUT: tuple[Layout, ...] = (  # each maps x of shape (N, F) to the function's arguments
    lambda x: (x,),
    lambda x: (x[None],),  # (B, T, F)
    lambda x: (x[..., None],),  # (B, C, T), as for audio
    lambda x: (x[..., None, None],),  # (B, C, H, W), as for images
)
GATE_AND_VALUE: tuple[Layout, ...] = (  # gate and value, each (N, F): separate, concatenated or interleaved
    lambda gate, value: (gate, value),
    lambda gate, value: (value, gate),
    lambda gate, value: (torch.cat((gate, value), -1),),
    lambda gate, value: (torch.cat((value, gate), -1),),
    lambda gate, value: (torch.stack((gate, value), -1).flatten(-2),),
    lambda gate, value: (torch.stack((value, gate), -1).flatten(-2),),
)
MATRIX, SEQUENCE = ONE_INPUT[:2]
GATE_FIRST, VALUE_FIRST = GATE_AND_VALUE[:2]
WIDTH = 12  # width of the example inputs
WIDE = 448  # fallback width, for functions that need many features, such as a top-100 or 32 groups
BLOCK_WIDTH = 32  # model width at which a whole block is probed
NUMBER_TYPES = (float, int, "float", "int")  # annotations that mark an argument as a number
GATE_NAMES = {"g", "gate", "gates", "glu"}  # words in the names of arguments, as in x_glu
VALUE_NAMES = {"linear", "u", "up", "v", "val", "value", "x2", "y"}
COPIED_ATTRIBUTES = ("formula", "source", "symbols", "surrogate_gradient", "draws", "weight_decay", "lr_multiplier")

# Maps (id of the original, name) to (original, wrapper class). Keyed by id because dataclass instances are unhashable.
_WRAPPED: dict[tuple[int, str], tuple[Any, type[Activation]]] = {}


class Plain(Activation):
    """The base class of activations that wrap a plain module or function."""

    _wraps_plain_code: ClassVar[bool] = True  # for `is_wrapped_module`, which cannot import this class
    call: ClassVar[Callable[..., Tensor]]  # the user's function, as a method
    arguments: ClassVar[Layout] = staticmethod(MATRIX)
    noisy: ClassVar[bool] = False  # uses random numbers in training
    in_place: ClassVar[bool] = False  # overwrites its input
    nonlinear_gate: ClassVar[bool] = False  # gated, and linear in neither input; options can make it ungated
    module_class: ClassVar[type[nn.Module] | None] = None  # the user's class, if a module class is wrapped
    # Cache of `for_options`; None in the cached subclasses.
    by_options: ClassVar[dict[str, type[Plain]] | None] = None

    def compute(self, *inputs: Tensor) -> Tensor:
        """Maps an input (..., F), or a gate and a value of that shape, to an output (..., F)."""
        if self.in_place:
            inputs = tuple(x.clone() for x in inputs)
        rows = [torch.atleast_2d(x).flatten(0, -2) for x in inputs]  # (N, F)
        output = self.call(*self.arguments(*rows))
        return output.reshape(inputs[0].shape) if output.numel() == inputs[0].numel() else output

    @classmethod
    def for_options(cls, options: Mapping[str, Any]) -> type[Plain]:
        """Returns a subclass with the layout and behaviour detected for these options.

        Raises ValueError if the options change whether the activation is gated, unless it is a `nonlinear_gate`.
        """
        if cls.by_options is None or not options:
            return cls
        key = repr(sorted(options.items()))
        if is_block(options) and cls.module_class is not None:
            if key not in cls.by_options:
                cls.by_options[key] = _wrap_block(cls.module_class, cls.__name__, options)
            return cls.by_options[key]
        if key not in cls.by_options:
            body = {"by_options": None, "__module__": cls.__module__, "__doc__": cls.__doc__}
            cls.by_options[key] = _detect_layout(type(cls.__name__, (cls,), body), options)
        if cls.by_options[key].gated != cls.gated and not cls.nonlinear_gate:
            gated = "not gated" if cls.gated else "gated"
            hint = "make them its defaults, or write a subclass that sets them"
            raise ValueError(f"{cls.__name__} is {gated} only with these options: {hint}")
        return cls.by_options[key]

    @classmethod
    def is_gated_with(cls, options: Mapping[str, Any]) -> bool:
        """Whether the activation takes a gate and a value. f(x, v) is ungated if the options set v."""
        return cls.for_options(options).gated if cls.nonlinear_gate else cls.gated

    @classmethod
    def fixed_width(cls, options: Mapping[str, Any]) -> int | None:
        """Returns the only width F that works, as with an nn.LayerNorm(512) inside; None if any width works."""
        width = cls.working_width(options, WIDTH)
        return None if width in (WIDTH, WIDE) else width

    @classmethod
    def working_width(cls, options: Mapping[str, Any], preferred: int) -> int:
        """Returns a width F at which the activation runs, or `preferred` if none is found."""
        with _probing():
            variant = cls.for_options(options)
            _, width, _ = _first_fit(variant, options, [variant.arguments], preferred)
            return width
        return preferred

    @property
    def draws(self) -> bool:
        return self.noisy and self.training


def as_activation(original: Any, name: str) -> type[Activation] | None:
    """Returns the Activation class for a module class, a module or a function; None for any other value."""
    if original is Activation or original is ElementwiseActivation:
        return None
    if isinstance(original, type):
        if issubclass(original, Activation):
            return original
        if not issubclass(original, nn.Module | Function):
            return None
    elif not callable(original):
        return None
    key = (id(original), name)
    if key not in _WRAPPED:
        cls = _wrap(original, name)
        cls.by_options = {}
        _WRAPPED[key] = (original, cls)  # the reference keeps Python from reusing the original's id
    _, wrapped = _WRAPPED[key]
    return wrapped


def _wrap(original: Any, name: str) -> type[Plain]:
    """Creates a subclass of Plain whose `call` method runs the original."""
    body = {key: getattr(original, key) for key in COPIED_ATTRIBUTES if hasattr(original, key)}
    body["name"] = name
    body["__module__"] = getattr(original, "__module__", None) or __name__
    body["__doc__"] = original.__doc__
    if is_factory(original):
        original = class_of(original, name)
    if not isinstance(original, type):
        return _wrap_function(original, name, body)
    if issubclass(original, Function):
        return _wrap_function(original.apply, name, body)
    return _wrap_module_class(original, name, body)


def _wrap_module_class(original: type[Any], name: str, body: dict[str, Any]) -> type[Plain]:
    """Wraps a module class by subclassing it, so that the wrapper inherits its constructor and parameters."""
    body["module_class"] = original
    method = "forward"
    if original.forward is nn.Module.forward and original.__call__ is not nn.Module.__call__:
        method = "__call__"
        body["__call__"] = nn.Module.__call__
    body["call"] = inspect.getattr_static(original, method)  # getattr_static preserves a staticmethod
    with contextlib.suppress(OSError, TypeError):  # the source code is not available
        code = inspect.getsource(getattr(original, method))
        clash = re.search(r"self\.(compute|curve)\(", code)
        if clash and hasattr(original, clash[1]):
            raise ValueError(f"rename {name}.{clash[1]}: actbench gives every activation such a method")
    inputs = [argument for argument in parameters_of(getattr(original, method)) if argument.name != "self"]
    return _with_named_gate(_detect_layout(type(name, (Plain, original), body)), inputs)


def _with_named_gate(cls: type[Any], inputs: list[inspect.Parameter]) -> type[Plain]:
    """Treats the second input as the gate if it is named like one, and the function is linear in neither input."""
    is_separate = cls.nonlinear_gate and cls.arguments is GATE_FIRST
    if is_separate and len(inputs) > 1 and _is_named(inputs[1], GATE_NAMES):
        cls.arguments = staticmethod(VALUE_FIRST)
    return cls


def _wrap_block(original: type[nn.Module], name: str, options: Mapping[str, Any]) -> type[Plain]:
    """Wraps a whole feed-forward block as a submodule.

    Subclassing the block would let its attributes, such as `gated`, clash with those of Activation.
    """

    def call(self: Any, x: Tensor) -> Tensor:
        output = self.module(x)
        if not isinstance(output, Tensor):
            returned = type(output).__name__
            raise ValueError(f"{name} returns a {returned}: return only the output, as auxiliary losses are not used")
        return output

    body = {
        "__module__": original.__module__,
        "__init__": _constructor(original, parameters_of(original)),
        "module_class": original,
        "call": call,
        "arguments": staticmethod(SEQUENCE),
        # Assumed, since a zero-initialised layer would hide these properties from detection.
        **dict.fromkeys(("whole_row", "noisy", "in_place"), True),
    }
    cls: Any = type(name, (Plain,), body)
    with _probing():
        block: Any = construct_custom(cls, options, BLOCK_WIDTH).eval()
        if not _fits(block.call, SEQUENCE, BLOCK_WIDTH) and _fits(block.call, MATRIX, BLOCK_WIDTH):
            cls.arguments = staticmethod(MATRIX)
    return cls


def _wrap_function(function: Callable[..., Any], name: str, body: dict[str, Any]) -> type[Plain]:
    """Wraps a function, or a module instance as a function. Its arguments after the input become options."""

    def call(self: Any, *inputs: Tensor) -> Tensor:
        output: Tensor = getattr(self, "module", function)(*inputs, **self.options)
        return output

    def class_with(options: list[inspect.Parameter]) -> type[Plain]:
        methods = {"call": call, "__init__": _constructor(function, options)}
        return _with_named_gate(_detect_layout(type(name, (Plain,), body | methods)), parameters_of(function))

    arguments = parameters_of(function)[1:]
    # A required second argument is either the other input of a gated activation, or an option.
    is_required = bool(arguments) and arguments[0].default is inspect.Parameter.empty
    if is_required and arguments[0].annotation not in NUMBER_TYPES and arguments[0].name not in LAYER_INDICES:
        cls = class_with(arguments[1:])
        if cls.gated and not cls.nonlinear_gate:
            return cls
        if cls.gated and _second_is_input(function, cls):
            return class_with([arguments[0].replace(default=None), *arguments[1:]])  # a recipe may still set it
    return class_with(arguments)


def _second_is_input(function: Callable[..., Any], gated: type[Plain]) -> bool:
    """Whether the function's second argument is an input, as in f(g, v), rather than an option, as in f(x, beta).

    f(x, beta) accepts two tensors too, but must not be treated as gated when the user forgets to set beta. The second
    argument is an input if it is annotated as a Tensor, if the arguments are named like a gate and a value, or if it
    has no annotation and the function fails when it is a number. Otherwise it is an option that the recipe must set.
    """
    first, second, *_ = parameters_of(function)
    if "Tensor" in str(second.annotation) or (first.name, second.name) == ("a", "b"):
        return True
    if _is_named(first, GATE_NAMES) or _is_named(second, GATE_NAMES | VALUE_NAMES):
        return True
    with _probing():
        function(_example(WIDTH)[0], 2, **_example_options(gated))
        return False
    return second.annotation is second.empty


def _is_named(argument: inspect.Parameter, words: set[str]) -> bool:
    return not words.isdisjoint(argument.name.lower().split("_"))


def _example_options(cls: type[Plain]) -> dict[str, Any]:
    return {key: 2 for key, field in options_model(cls).model_fields.items() if field.is_required()}


def _constructor(function: Callable[..., Any], options: list[inspect.Parameter]) -> Callable[..., None]:
    """Returns an `__init__` that takes the function's `options` as keyword arguments, with their annotations."""

    def __init__(self: Any, **values: Any) -> None:
        Activation.__init__(self)
        self.options = values
        if isinstance(function, nn.Module):
            self.module = copy.deepcopy(function)
        elif isinstance(function, type):
            self.module = function(**values)

    # Lets string annotations resolve in the user's module.
    functools.update_wrapper(__init__, function, assigned=(), updated=())
    self_parameter = inspect.Parameter("self", inspect.Parameter.POSITIONAL_ONLY)
    keywords = [option.replace(kind=inspect.Parameter.KEYWORD_ONLY) for option in options]
    __init__.__signature__ = inspect.Signature([self_parameter, *keywords])  # type: ignore[attr-defined]
    annotated = [option for option in options if option.annotation is not option.empty]
    __init__.__annotations__ = {option.name: option.annotation for option in annotated}
    return __init__


@contextlib.contextmanager
def _probing() -> Iterator[None]:
    """Runs user code on the CPU and suppresses its errors. `create` hits the same error later and reports it."""
    with on_cpu(), torch.no_grad(), isolated(), contextlib.suppress(Exception):
        yield


def _detect_layout(cls: type[Any], options: Mapping[str, Any] | None = None) -> type[Any]:
    """Detects the input layout and behaviour on example inputs, and stores them as class attributes.

    The class is left unchanged if no layout fits. Without `options`, the module is constructed with its defaults.
    """
    layouts = (cls.arguments, *ONE_INPUT, *GATE_AND_VALUE)
    with _probing():
        try:
            module, width, layout = _first_fit(cls, options or _example_options(cls), layouts)
        except ValueError:
            if options or not open_indices(cls, {}):
                raise
            first_layer = {index.name: 0 for index in open_indices(cls, {})}
            module, width, layout = _first_fit(cls, _example_options(cls) | first_layer, layouts)
        if layout in GATE_AND_VALUE and AS_RELEASED not in (options or {}):
            # max(first half, second half) also looks linear under the interleaved layout. Prefer a layout in which
            # each input feature affects the same output feature.
            aligned = [other for other in (layout, *GATE_AND_VALUE) if _fits_as_any_gate(module.call, other, width)]
            layout = aligned[0] if aligned else layout
        cls.arguments = staticmethod(layout)
        cls.gated = layout in GATE_AND_VALUE
        cls.nonlinear_gate = cls.gated and not _fits(module.call, layout, width)
        _detect_behaviour(cls, module, width)
    return cls


def _detect_behaviour(cls: type[Any], module: Activation, width: int) -> None:
    """Sets `in_place`, `whole_row` and `noisy` on the class by calling `module` on three rows."""

    def compute(inputs: list[Tensor]) -> Tensor:
        return module.compute(*inputs).nan_to_num()  # nan would compare unequal to itself

    x, value = _example(width)
    inputs = [x, value] if cls.gated else [x]

    if cls.gated:
        _open_gate(module.compute, inputs)

    cls.in_place = False  # otherwise `compute` would clone its inputs and hide in-place writes
    copies = [tensor.clone() for tensor in inputs]
    before = compute(copies)
    cls.in_place = not all(map(torch.equal, copies, inputs, strict=True))

    x[:, 5] += 3  # makes this feature the largest in each row
    n_changed = (compute(inputs) != before).sum()
    cls.whole_row = bool(n_changed > len(x))

    module.train()
    cls.noisy = not torch.equal(compute(inputs), compute(inputs))


def _first_fit(
    cls: type[Plain], options: Mapping[str, Any], layouts: Sequence[Layout], preferred: int = WIDTH
) -> tuple[Plain, int, Layout]:
    """Returns an instance, a width at which it runs, and its input layout. Raises ValueError if no layout fits.

    The sizes of the module's parameters and buffers are also tried as widths, in case the module has a fixed width.
    """
    for fits, width in itertools.product((_fits, _fits_as_any_gate), (preferred, WIDE)):
        with contextlib.suppress(Exception):  # the constructor may reject this width
            module: Any = construct_custom(cls, options, width).eval()
            sizes: set[int] = set()
            for tensor in module.state_dict().values():
                sizes.update(tensor.shape)
            candidates = [width]
            if width == WIDE:
                candidates += sorted(sizes - {1})
            for size, layout in itertools.product(candidates, layouts):
                if fits(module.call, layout, size):
                    return module, size, layout
    raise ValueError("no known input layout fits")


def _example(width: int) -> list[Tensor]:
    """Returns two tensors (3, F) of irregular values in [-1, 1]: an input or gate, and a value."""
    steps = 1.7 * torch.arange(3 * width).view(3, width)
    return [torch.sin(steps + start) for start in (0.3, 1.1)]


def _false_on_error(rule: Callable[..., bool]) -> Callable[..., bool]:
    """Decorates a layout rule to return False if the user's code raises an exception."""

    def applies(*arguments: Any) -> bool:
        with contextlib.suppress(Exception):
            return rule(*arguments)
        return False

    return applies


@_false_on_error
def _fits(function: Callable[..., Tensor], layout: Layout, width: int) -> bool:
    """Rules 1 and 2: whether the output has the shape of the single input, or is linear in the value."""
    x, value = _example(width)
    if layout in ONE_INPUT:
        (argument,) = layout(x)
        return function(argument).shape == argument.shape
    at_0, at_1, at_2 = (function(*layout(x.clone(), times * value)) for times in range(3))
    is_linear = torch.allclose(at_0 + at_2, 2 * at_1, atol=1e-5) and not torch.allclose(at_0, at_1)
    return at_1.shape == x.shape and is_linear


def _open_gate(function: Callable[..., Tensor], inputs: Tensor | Sequence[Tensor]) -> None:
    """If the function returns only zeros, increases one feature of both the gate and the value, each (N, F), in place.

    Some gates are non-zero only above a threshold, or only for the largest feature in a row.
    """
    for step in (3, 30):
        if not function(*(x.clone() for x in inputs)).any():
            for x in inputs:
                x[:, 1] += step


@_false_on_error
def _fits_as_any_gate(function: Callable[..., Tensor], layout: Layout, width: int) -> bool:
    """Rule 3: whether changing a feature of either input changes the same output feature the most.

    The other output features may change too, for example through a normalisation.
    """
    if layout in ONE_INPUT:
        return False
    inputs = torch.stack(_example(width)).abs()  # most gates are non-zero for positive inputs
    _open_gate(lambda *pair: function(*layout(*pair)), inputs)
    for moved in range(2):
        step = torch.zeros_like(inputs)
        step[moved, :, 1] = 3
        change = function(*layout(*(inputs + step))) - function(*layout(*(inputs - step)))
        if change.shape != inputs[0].shape or change.abs().sum(0).argmax() != 1:
            return False
    return True
