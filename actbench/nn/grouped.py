"""Matrix products of rows sorted by expert, each expert's rows with its matrix.

A custom operation, so that the compiler sees static shapes: only the row count per expert changes with the batch.

Shapes: R rows, E experts, I inputs, O outputs.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise

import torch
from torch import Tensor, nn
from torch.nn import functional as F

from actbench.nn.padding import ROWS

ALIGNMENT = 16  # torch's kernel needs each row's size in bytes to be a multiple of this


class ExpertLinear(nn.Module):
    """A linear layer without bias for each of E experts; `weight` is (E, O, I). Matrix products follow autocast."""

    def __init__(self, experts: int, inputs: int, outputs: int):
        super().__init__()
        self.weight = nn.Parameter(torch.empty(experts, outputs, inputs))

    def forward(self, x: Tensor, ends: Tensor) -> Tensor:
        """Rows (R, I) sorted by expert -> (R, O). `ends` is (E,): expert e's rows end before `ends[e]`."""
        weight: Tensor = self.weight
        if torch.is_autocast_enabled(x.device.type):
            dtype = torch.get_autocast_dtype(x.device.type)
            x, weight = x.to(dtype), weight.to(dtype)
        product: Tensor = grouped_linear(x, weight, ends)
        return product


@torch.library.custom_op("actbench::grouped_linear", mutates_args=())
def grouped_linear(x: Tensor, weight: Tensor, ends: Tensor) -> Tensor:
    """x (R, I), weight (E, O, I), ends (E,) -> (R, O)."""
    if _has_kernel(x, weight):
        return F.grouped_mm(x, weight.transpose(1, 2), offs=ends.int())
    y = x.new_empty(len(x), weight.shape[1])
    for matrix, (rows, wider, offset) in zip(weight, _groups(x, ends), strict=True):
        y[rows] = (x[wider] @ matrix.t())[offset : offset + rows.stop - rows.start]
    return y


@torch.library.custom_op("actbench::grouped_linear_gradients", mutates_args=())
def grouped_linear_gradients(grad: Tensor, x: Tensor, weight: Tensor, ends: Tensor) -> tuple[Tensor, Tensor]:
    """The gradients with respect to x and weight, given the output gradient (R, O)."""
    grad = grad.contiguous()
    if _has_kernel(x, weight):
        offsets = ends.int()
        d_weight = F.grouped_mm(grad.t(), x, offs=offsets)
        empty = ends.diff(prepend=ends.new_zeros(1)) == 0  # some GPUs leave these unwritten: pytorch issue 172439
        return F.grouped_mm(grad, weight, offs=offsets), d_weight.masked_fill_(empty[:, None, None], 0.0)
    d_x, d_weight = torch.empty_like(x), torch.empty_like(weight)
    for expert, (rows, wider, offset) in enumerate(_groups(x, ends)):
        size = rows.stop - rows.start
        d_x[rows] = (grad[wider] @ weight[expert])[offset : offset + size]
        padded = F.pad(grad[rows], (0, 0, offset, wider.stop - wider.start - offset - size))
        torch.mm(padded.t(), x[wider], out=d_weight[expert])
    return d_x, d_weight


@grouped_linear.register_fake
def _(x: Tensor, weight: Tensor, ends: Tensor) -> Tensor:
    return x.new_empty(x.shape[0], weight.shape[1])


@grouped_linear_gradients.register_fake
def _(grad: Tensor, x: Tensor, weight: Tensor, ends: Tensor) -> tuple[Tensor, Tensor]:
    return torch.empty_like(x), torch.empty_like(weight)


def _save_inputs(ctx: torch.autograd.function.FunctionCtx, inputs: tuple[Tensor, ...], output: Tensor) -> None:
    ctx.save_for_backward(*inputs)


def _backward(ctx: torch.autograd.function.FunctionCtx, grad: Tensor) -> tuple[Tensor | None, ...]:
    return *grouped_linear_gradients(grad, *ctx.saved_tensors), None  # type: ignore[attr-defined]


grouped_linear.register_autograd(_backward, setup_context=_save_inputs)


def _groups(x: Tensor, ends: Tensor) -> Iterator[tuple[slice, slice, int]]:
    """Yields, per expert, its rows of x (R, I), a wider range to multiply, and the offset of its rows in that range.

    On a CPU, a bf16 matmul is compiled for each new shape, which takes longer than a small matmul itself. In that case
    the range is extended into neighbouring rows until its length is a multiple of ROWS.
    """
    multiple = ROWS if x.device.type == "cpu" and x.dtype == torch.bfloat16 else 1
    for begin, end in pairwise([0, *ends.tolist()]):
        length = min(-(-(end - begin) // multiple) * multiple, len(x))
        first = min(begin, len(x) - length)
        yield slice(begin, end), slice(first, first + length), begin - first


def _has_kernel(x: Tensor, weight: Tensor) -> bool:
    """Whether torch's grouped matmul applies: in bf16 on a GPU, where a loop would launch one kernel per expert."""
    aligned = all(size * x.element_size() % ALIGNMENT == 0 for size in weight.shape[1:])
    return x.is_cuda and x.dtype == torch.bfloat16 and aligned and hasattr(F, "grouped_mm")
