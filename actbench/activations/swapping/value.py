"""Gives a gated function its second input, in a block that calls its activation with the gate alone.

A gated block computes `act(gate) * value`. That is enough for SwiGLU, but not for a function that clamps the value too.
So this `act(gate)` computes nothing yet. It returns an object whose product with the value is f(gate, value). The
block's code and matrices stay as they are, whether gate and value have one matrix or two.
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
    """The block uses `act(gate)` in another way. It is an AttributeError too, so that `hasattr` still answers."""


class GateAndValue(GateOf):
    """A swapped activation that is computed once the block has multiplied its result by the value."""

    def __call__(self, gate: Tensor, value: Tensor | None = None) -> Any:
        if value is None:
            return _Waiting(self, gate)
        return super().__call__(gate, value)


class _Waiting:
    """What `act(gate)` returns."""

    def __init__(self, activation: GateAndValue, gate: Tensor):
        self._activation = activation
        self._gate = gate

    def __mul__(self, value: object) -> Any:
        if not isinstance(value, Tensor) or value.shape != self._gate.shape:
            self._refuse("multiplies it by something else than a value of its shape")
        return self._activation(self._gate, value)

    __rmul__ = mul = __mul__

    def _computes_with_it(self, *_: object) -> NoReturn:
        self._refuse("computes something else with it first")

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
        """torch calls this in the place of any function that gets such an object."""
        if function not in MULTIPLICATIONS or len(arguments) != 2:
            cls._refuse(f"passes it to {getattr(function, '__name__', function)}")
        first, second = arguments
        return first.__mul__(second) if isinstance(first, cls) else second.__mul__(first)

    def __getattr__(self, name: str) -> NoReturn:
        self._refuse(f"uses its .{name}")

    @staticmethod
    def _refuse(instead: str) -> NoReturn:
        message = f"the function needs the value too, so the block must multiply act(gate) by that, but it {instead}"
        raise NotAProduct(Problem(message, hint=BY_HAND))


def wait_for_value(activation: Activation) -> None:
    """Changes a new activation. Until now it was a function of its gate, with a value of 1, which can be fitted."""
    activation.__class__ = GateAndValue


def of_gate(function: Callable[..., Tensor]) -> Callable[[Tensor], Tensor]:
    """Any swapped or original activation as a function of one input. One that waits for its value gets ones."""
    if isinstance(function, GateAndValue):
        return lambda gate: function(gate, torch.ones_like(gate))
    return function
