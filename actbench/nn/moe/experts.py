"""A mixture of experts that replaces a feed-forward block, as in OLMoE (Muennighoff et al. 2024, arXiv 2409.02060).

Every token goes to K of E experts, and is copied into one row for each of them. The rows are sorted by expert, so that
no token has to be dropped and no padding is needed.

Shapes: N tokens, D model width, F an expert's width, E experts, K experts per token, R = N K rows,
I inputs and O outputs of a linear layer.
"""

import copy
from collections.abc import Callable, Iterator
from itertools import pairwise
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional as F

from actbench.activations import Activation
from actbench.config.model import MoeSection
from actbench.config.scale import create_scaled
from actbench.config.schema import ActivationSpec
from actbench.nn.matmul import compiles_each_shape
from actbench.nn.moe.router import Router
from actbench.nn.padding import ROWS
from actbench.nn.recompute import activate

ALIGNMENT = 16  # torch's grouped matmul needs each row's size in bytes to be a multiple of this
MIN_CAPABILITY = (8, 0)  # it also needs this compute capability: an A100, an RTX 30 or newer


class MixtureOfExperts(nn.Module):
    """sum_k w_k down_k(act(up_k(x))) over a token's experts; gated as in FeedForward.

    The activation's coefficients, if any, are shared or per expert. A row-wise function, such as a normalisation, sees
    the F columns of one token in one expert.
    """

    def __init__(self, d_model: int, width: int, spec: ActivationSpec, moe: MoeSection):
        super().__init__()
        activation = create_scaled(spec, width)
        self.activation: Activation | ExpertActivations = activation
        if moe.activation_sharing == "expert" and next(activation.parameters(), None) is not None:
            self.activation = ExpertActivations([copy.deepcopy(activation) for _ in range(moe.experts)])
        self.width = width
        self.router = Router(d_model, moe)
        self.up = ExpertLinear(moe.experts, d_model, width)
        self.gate = ExpertLinear(moe.experts, d_model, width) if activation.gated else None
        self.down = ExpertLinear(moe.experts, width, d_model)

    def forward(self, x: Tensor) -> Tensor:
        """(..., D) -> (..., D), summed in fp32."""
        tokens = x.reshape(-1, x.shape[-1])
        _, experts, weights = self.router(tokens)
        # On a GPU, torch 2.11 computes wrong gradients if the sort is compiled with the rest of the block.
        sort = _uncompiled(_sorted) if x.is_cuda else _sorted
        order, places, ends = sort(experts, self.router.out_features)
        rows = _Permute.apply(tokens.repeat_interleave(self.router.top_k, dim=0), order, places)
        inputs = [layer(rows, ends) for layer in (self.gate, self.up) if layer is not None]
        if isinstance(self.activation, ExpertActivations):
            hidden = self.activation(ends, *inputs)
        else:
            hidden = activate(self.activation, *inputs)
        outputs = _Permute.apply(self.down(hidden, ends), places, order)
        return (outputs.view(*weights.shape, -1) * weights[..., None]).sum(1).view(x.shape)


class ExpertActivations(nn.Module):
    """One activation per expert: the same function, with separate coefficients."""

    def __init__(self, experts: list[Activation]):
        super().__init__()
        self.experts = nn.ModuleList(experts)

    def forward(self, ends: Tensor, *inputs: Tensor) -> Tensor:
        """(R, F) -> (R, F); expert e's rows end before `ends[e]`."""
        # An expert's row count changes with every batch, and each new count would cause a recompilation.
        return _uncompiled(self._by_expert)(ends, *inputs)

    def _by_expert(self, ends: Tensor, *inputs: Tensor) -> Tensor:
        sizes = ends.diff(prepend=ends.new_zeros(1)).tolist()
        parts = zip(*(x.split(sizes) for x in inputs), strict=True)
        return torch.cat([expert(*part) for expert, part in zip(self.experts, parts, strict=True)])


def _sorted(experts: Tensor, n_experts: int) -> tuple[Tensor, Tensor, Tensor]:
    """Sorts the expert assignments (N, K) of all tokens by expert.

    Returns `order` (R,), the assignment in each sorted row; `places` (R,), the sorted row of each assignment; and
    `ends` (E,), where each expert's rows end.
    """
    ascending, order = experts.flatten().sort(stable=True)
    places = torch.empty_like(order).scatter_(0, order, torch.arange(len(order), device=order.device))
    ends = torch.searchsorted(ascending, torch.arange(n_experts, device=order.device), right=True)
    return order, places, ends


def _uncompiled[Function: Callable[..., Any]](function: Function) -> Function:
    """Returns the function, excluded from the graph if it is being compiled.

    As a decorator, `torch.compiler.disable` would import the compiler into every command, which takes a second.
    """
    return torch.compiler.disable(function) if torch.compiler.is_compiling() else function


class _Permute(torch.autograd.Function):
    """Computes x[order]. The backward pass gathers by the inverse permutation `places`.

    torch's own backward pass for indexing would add the rows one by one.
    """

    @staticmethod
    def forward(ctx: Any, x: Tensor, order: Tensor, places: Tensor) -> Tensor:
        ctx.save_for_backward(places)
        return x.index_select(0, order)

    @staticmethod
    def backward(ctx: Any, grad: Tensor) -> tuple[Tensor, None, None]:
        (places,) = ctx.saved_tensors
        return grad.index_select(0, places), None, None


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
    """x (R, I), weight (E, O, I), ends (E,) -> (R, O): each expert's rows times its matrix.

    A custom operation, so that the compiler sees static shapes: only the row count per expert changes with the batch.
    """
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
        empty = ends.diff(prepend=ends.new_zeros(1)) == 0  # some GPUs skip empty experts: pytorch issue 172439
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
    """Yields (rows, wider, offset) for each expert.

    `rows` is the expert's slice of x (R, I). `wider` is the slice to multiply, and contains `rows` at `offset`. If each
    new matmul shape is costly, `wider` extends into neighbouring rows until its length is a multiple of ROWS.
    """
    multiple = ROWS if compiles_each_shape(x) else 1
    for begin, end in pairwise([0, *ends.tolist()]):
        length = min(-(-(end - begin) // multiple) * multiple, len(x))
        first = min(begin, len(x) - length)
        yield slice(begin, end), slice(first, first + length), begin - first


def _has_kernel(x: Tensor, weight: Tensor) -> bool:
    """Whether torch's grouped matmul applies: in bf16 on a GPU, where a loop would launch one kernel per expert."""
    aligned = all(size * x.element_size() % ALIGNMENT == 0 for size in weight.shape[1:])
    is_supported = x.is_cuda and torch.cuda.get_device_capability(x.device) >= MIN_CAPABILITY
    return is_supported and x.dtype == torch.bfloat16 and aligned
