"""The cost of an activation is counted by a stated convention, the same on every machine."""

from __future__ import annotations

from collections.abc import Callable

import torch
from torch import Tensor
from torch.nn import functional as F

from actbench.activations import Activation, create
from actbench.activations.cost import flops_per_element


def cost(function: Callable[..., Tensor], width: int | None = None, gated: bool = False) -> float:
    class Some(Activation):
        def compute(self, *inputs: Tensor) -> Tensor:
            return function(*inputs)

    Some.gated = gated
    return flops_per_element(Some(), width)


def test_operations_count_by_the_convention() -> None:
    for function, count in (
        (lambda x: x - x * x, 2),
        (lambda x: 1 / x.abs(), 2),
        (lambda x: x.clamp(min=0).sqrt(), 2),
        (lambda x: x.exp() + x.erf() + x.tanh() + x.log1p() + x.expm1(), 9),
        (lambda x: torch.where(x > 0, x, 0.0), 2),
        (lambda x: torch.addcmul(x, x, x), 2),
        (lambda x: x.square() + x**3 + x**4 + x**7, 1 + 2 + 2 + 4 + 3),  # powers by repeated squaring
        (lambda x: x**2.5, 1),
        (lambda x: torch.pow(x, exponent=3).mul(other=x), 3),
        (lambda x: x + x.sum(-1, keepdim=True), 2),
        (lambda x: x @ torch.ones(256, 256), 512),
        (lambda x: (x[..., None] * torch.ones(5)).sum(-1), 10),
        (lambda x: (x + 1).float().clone().view(-1).contiguous().unbind()[0], 1),
        (lambda x: x * torch.arange(6.0).abs().exp().sum(), 1),  # work that does not depend on the input is free
        (lambda x: x * torch.ones_like(x).exp(), 1),
    ):
        assert cost(function, 256) == count


def test_fused_functions_cost_as_much_as_their_parts() -> None:
    for fused, parts in (
        (torch.sigmoid, lambda x: 1 / (1 + (-x).exp())),
        (F.silu, lambda x: x * torch.sigmoid(x)),
        (F.gelu, lambda x: x * 0.5 * (1 + (x * 0.7).erf())),
        (F.mish, lambda x: x * F.softplus(x).tanh()),
        (F.softplus, lambda x: torch.where(x > 20, x, x.exp().log1p())),
    ):
        assert cost(fused) == cost(parts) > 1


def test_rows_coefficients_and_gates_count_for_each_element_of_the_output() -> None:
    by_row = [cost(lambda x: x * x.square().mean(-1, keepdim=True).rsqrt(), width) for width in (64, 4096)]
    assert 3 < by_row[1] < by_row[0] < 3.05
    assert cost(lambda gate, value: gate * value, gated=True) == 1
    orders = [flops_per_element(create("poly_relu", order=order)) for order in (2, 3, 4)]
    assert orders[1] - orders[0] == orders[2] - orders[1] == 2
    by_channel = create("swish_beta", sharing="channel", width=12)
    assert flops_per_element(by_channel) == flops_per_element(create("swish_beta"))
