"""Passes the value to a gated activation, in a block that calls its activation with the gate alone.

A gated block computes `act(gate) * value`. That suffices for SwiGLU, but not for a function that also clamps the value.
Here `act(gate)` therefore returns a deferred object, whose product with the value computes f(gate, value). The block's
code and weights are unchanged, whether the gate and up projections are fused or separate.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NoReturn

import torch
from torch import Tensor

from actbench.activations.base import Activation
from actbench.activations.functions.gated import GateOf
from actbench.errors import BadInput, Problem

MULTIPLICATIONS = (torch.mul, Tensor.mul, Tensor.__mul__, Tensor.__rmul__)
BY_HAND = "write the block as down(act(gate(x)) * up(x)), or swap in a function of the gate alone"


class NotAProduct(BadInput, AttributeError):
    """The block does not multiply `act(gate)` by the value. Also an AttributeError, so that `hasattr` works."""


class GateAndValue(GateOf):
    """A swapped activation whose computation is deferred until the block multiplies its result by the value."""

    def __call__(self, gate: Tensor, value: Tensor | None = None) -> Any:
        if value is None:
            return _DeferredGate(self, gate)
        return super().__call__(gate, value)


class _DeferredGate:
    """The result of `act(gate)`. Multiplying it by the value computes the activation; any other use raises."""

    def __init__(self, activation: GateAndValue, gate: Tensor):
        self._activation = activation
        self._gate = gate

    def __mul__(self, value: object) -> Any:
        if not isinstance(value, Tensor) or value.shape != self._gate.shape:
            self._refuse("multiplies it by something other than a tensor of the same shape")
        return self._activation(self._gate, value)

    __rmul__ = mul = __mul__

    def _computes_with_it(self, *_: object) -> NoReturn:
        self._refuse("applies another operation to it first")

    # Python looks operators up on the class, and so bypasses `__getattr__`.
    __add__ = __radd__ = __sub__ = __rsub__ = __truediv__ = __pow__ = __neg__ = __getitem__ = _computes_with_it

    @classmethod
    def __torch_function__(
        cls,
        function: Callable[..., Any],
        _: Any,
        arguments: Sequence[Any] = (),
        options: Mapping[str, Any] | None = None,
    ) -> Any:
        """Called by torch in place of any torch function that receives this object."""
        if function not in MULTIPLICATIONS or len(arguments) != 2:
            cls._refuse(f"passes it to {getattr(function, '__name__', function)}")
        first, second = arguments
        return first.__mul__(second) if isinstance(first, cls) else second.__mul__(first)

    def __getattr__(self, name: str) -> NoReturn:
        self._refuse(f"uses its .{name}")

    @staticmethod
    def _refuse(instead: str) -> NoReturn:
        message = f"the activation also needs the value, so the block must multiply act(gate) by it, but it {instead}"
        raise NotAProduct(Problem(message, hint=BY_HAND))


def defer_until_value(activation: Activation) -> None:
    """Makes a new activation wait for the block's value.

    Before this call, the activation uses value = 1, so that it can be fitted on the gate alone.
    """
    activation.__class__ = GateAndValue


def of_gate(function: Callable[..., Tensor]) -> Callable[[Tensor], Tensor]:
    """Returns a swapped or original activation as a function of one input. If it takes a value, the value is 1."""
    if isinstance(function, GateAndValue):
        return lambda gate: function(gate, torch.ones_like(gate))
    return function
