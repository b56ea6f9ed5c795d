"""Replaces an activation's formula with hand-written forward and backward passes, in eager mode on a CPU.

In eager mode, autograd allocates a new tensor for each step of a polynomial, and several more in the backward pass. The
hand-written passes work in place, so their data stays in the processor's cache. They compute only values and first
derivatives of dense CPU tensors. Everything else falls back to the formula: torch.compile, export, torch.func, second
derivatives and other devices.
"""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import torch
from torch import Tensor, nn
from torch.autograd import forward_ad


class EagerForm(ABC):
    """A function of x (..., F) and coefficients, implemented twice: as a formula, and as hand-written passes.

    The two implementations differ only by rounding.
    """

    @abstractmethod
    def formula(self, x: Tensor, *coefficients: Tensor) -> Tensor:
        """Computes the function in the same way as the activation's `compute`, for autograd to differentiate."""

    @abstractmethod
    def forward(self, x: Tensor, *coefficients: Tensor) -> tuple[Tensor, ...]:
        """Returns the output, followed by the intermediate results that `backward` needs."""

    @abstractmethod
    def backward(self, grad: Tensor, *saved: Tensor) -> tuple[Tensor, ...]:
        """Returns the gradients with respect to x and the coefficients.

        `saved` holds x, the coefficients and the intermediate results of `forward`.
        """

    def __call__(self, x: Tensor, *coefficients: Tensor) -> Tensor:
        """Uses the hand-written passes where possible, and the formula otherwise."""
        if all(is_dense_cpu_tensor(tensor) and tensor.dtype == x.dtype for tensor in (x, *coefficients)):
            with suppress(RuntimeError):  # torch.func rejects this call, even on inputs that it does not transform
                output: Tensor = _EagerFunction.apply(self, x, *coefficients)
                return output
        return self.formula(x, *coefficients)


class _EagerFunction(torch.autograd.Function):
    @staticmethod
    def forward(ctx: Any, form: EagerForm, *inputs: Tensor) -> Tensor:
        output, *intermediates = form.forward(*inputs)
        ctx.form = form
        ctx.save_for_backward(*inputs, *intermediates)
        return output

    @staticmethod
    def backward(ctx: Any, grad: Tensor) -> tuple[Tensor | None, ...]:
        if is_dense_cpu_tensor(grad) and not torch.is_grad_enabled():  # grad mode is on for a second derivative
            return None, *ctx.form.backward(grad, *ctx.saved_tensors)
        inputs = ctx.saved_tensors[: len(ctx.needs_input_grad) - 1]
        pull_back = torch.func.vjp(ctx.form.formula, *inputs)[1]
        return None, *pull_back(grad)


def is_dense_cpu_tensor(tensor: Tensor) -> bool:
    """Whether this is an ordinary tensor in CPU memory that is not being traced or transformed."""
    if torch.jit.is_tracing():
        return False
    if type(tensor) not in (Tensor, nn.Parameter) or not tensor.is_cpu or tensor.is_nested:
        return False
    try:
        has_memory = tensor.data_ptr() != 0
    except RuntimeError:  # the tensors inside vmap, grad and jvp
        return False
    return has_memory and forward_ad.unpack_dual(tensor).tangent is None


def horner_in_place(coefficients: Sequence[float] | Tensor, x: Tensor, out: Tensor | None = None) -> Tensor:
    """Evaluates c_0 + c_1 x + ... by Horner's rule, in a single output tensor.

    `coefficients` are two or more numbers, or a tensor (k, ..., 1) with separate coefficients for each row.
    """
    if isinstance(coefficients, Tensor):
        *lower, second, highest = coefficients.unbind()
        total = torch.mul(x, highest, out=out).add_(second)  # addcmul is slow if two of its operands are broadcast
    else:
        *lower, second = x.new_tensor(coefficients[:-1]).unbind()
        total = torch.add(second, x, alpha=coefficients[-1], out=out)
    for coefficient in reversed(lower):
        torch.addcmul(coefficient, total, x, out=total)
    return total


def derivative(coefficients: Sequence[Any]) -> list[Any]:
    """The coefficients of the derivative of c_1 x + c_2 x^2 + ...: c_1, 2 c_2, ..."""
    return [power * coefficient for power, coefficient in enumerate(coefficients, start=1)]


def power_sums(weights: Tensor, x: Tensor, count: int, *, by_row: bool = False) -> Tensor:
    """Returns the sums of w, w x, w x^2, ...: (count,), or (count, ..., 1) with `by_row`. Overwrites the weights w."""
    sums = []
    for power in range(count):
        if power:
            weights.mul_(x)
        sums.append(weights.sum(-1, keepdim=True) if by_row else weights.sum())
    return torch.stack(sums)
