"""Every activation computes its published formula and starts where its paper does. RAF is in test_raf.py."""

import math
import subprocess
import sys

import pytest
import torch

from actbench.activations import create
from support.activation_values import inputs_of, tensor, with_coefficients

GRID = torch.linspace(-8, 8, 201, dtype=torch.float64)
POLYNOMIAL = {"weight": [0.2, 0.3, 0.5], "bias": 0.1}
SIX = [0.3, -0.7, 1.1, 0.2, -0.4, 0.9]


def leaky(x, slope):
    return x.clamp(min=0) + slope * x.clamp(max=0)


def xielu(x, p, n):
    alpha_p, alpha_n = math.log1p(math.exp(p)), 0.5 + math.log1p(math.exp(n))
    below = alpha_n * (torch.expm1(x.clamp(max=-1e-6)) - x) + 0.5 * x
    return torch.where(x > 0, alpha_p * x**2 + 0.5 * x, below)


def srelu(x, t_l, a_l, t_r, a_r):
    below, above = t_l + a_l * (x - t_l), t_r + a_r * (x - t_r)
    return torch.where(x >= t_r, above, torch.where(x <= t_l, below, x))


def hinges(x, pairs, sign):
    return sum((slope * (sign * x - place).clamp(min=0) for place, slope in pairs), torch.zeros_like(x))


def gaussians(x, weight, low=-6.0, high=6.0):
    centres = torch.linspace(low, high, len(weight), dtype=torch.float64)
    return (weight * torch.exp(-((x[:, None] - centres) ** 2) / (2 * (centres[1] - centres[0]) ** 2))).sum(-1)


def normalised(x, norm="rms", eps=1e-6):
    size = x.square().mean(-1, keepdim=True) if norm == "rms" else x.square().sum(-1, keepdim=True)
    return x / (size + eps).sqrt()


def polynomial(term, weight=POLYNOMIAL["weight"], bias=POLYNOMIAL["bias"]):
    """a_0 + sum_i a_i term(i), as in PolyCom (arXiv 2411.03884)."""
    return bias + sum(a * term(i) for i, a in enumerate(weight, start=1))


# name, options, coefficients, definition
DEFINITIONS = [
    ("relu", {}, {}, lambda x: x.clamp(min=0)),
    ("leaky_relu", {"slope": 0.3}, {}, lambda x: leaky(x, 0.3)),
    ("relu2", {}, {}, lambda x: x.clamp(min=0) ** 2),
    ("leaky_relu2", {}, {}, lambda x: leaky(x, 0.5) ** 2),
    ("gelu", {}, {}, lambda x: x * 0.5 * (1 + torch.erf(x / 2**0.5))),
    ("gelu", {"approximate": "tanh"}, {},
     lambda x: 0.5 * x * (1 + torch.tanh((2 / torch.pi) ** 0.5 * (x + 0.044715 * x**3)))),
    ("silu", {}, {}, lambda x: x / (1 + torch.exp(-x))),
    ("mish", {}, {}, lambda x: x * torch.tanh(torch.log1p(torch.exp(x)))),
    ("elu", {"alpha": 0.7}, {}, lambda x: torch.where(x > 0, x, 0.7 * (x.exp() - 1))),
    ("selu", {}, {}, lambda x: 1.0507009873554805 * torch.where(x > 0, x, 1.6732632423543772 * (x.exp() - 1))),
    ("softplus", {}, {}, lambda x: torch.log(1 + x.exp())),
    ("softplus", {"beta": 2.0}, {}, lambda x: torch.log(1 + (2 * x).exp()) / 2),
    ("tanh", {}, {}, lambda x: (1 - torch.exp(-2 * x)) / (1 + torch.exp(-2 * x))),
    ("sigmoid", {}, {}, lambda x: 1 / (1 + torch.exp(-x))),
    ("swish_beta", {}, {"beta": -1.7}, lambda x: x / (1 + torch.exp(1.7 * x))),
    ("xielu", {}, {"p": 1.3, "n": -0.6}, lambda x: xielu(x, 1.3, -0.6)),
    ("prelu", {}, {"slope": -0.4}, lambda x: leaky(x, -0.4)),
    ("srelu", {}, {"left": -1.2, "left_slope": 0.3, "right": 0.8, "right_slope": -0.5},
     lambda x: srelu(x, -1.2, 0.3, 0.8, -0.5)),
    ("apl", {"hinges": 2}, {"slopes": [0.3, -0.5], "hinges": [1.5, -0.2]},
     lambda x: x.clamp(min=0) + hinges(x, [(-1.5, 0.3), (0.2, -0.5)], -1)),
    ("splash", {"hinges": [0.0, 0.7]}, {"right": [0.9, 0.2], "left": [0.3, -0.5]},
     lambda x: hinges(x, [(0.0, 0.9), (0.7, 0.2)], 1) + hinges(x, [(0.0, 0.3), (0.7, -0.5)], -1)),
    ("rbf", {"count": 6, "range": (-2.0, 5.0)}, {"weight": SIX}, lambda x: gaussians(x, tensor(SIX), -2.0, 5.0)),
    ("poly_relu", {}, POLYNOMIAL, lambda x: polynomial(lambda i: x.relu() ** i)),
    ("poly_prelu", {}, {**POLYNOMIAL, "slope": 0.5}, lambda x: polynomial(lambda i: leaky(x, 0.5) ** i)),
    ("poly_norm", {}, POLYNOMIAL, lambda x: polynomial(lambda i: normalised(x**i))),
    ("poly_norm", {"norm": "l2", "eps": 0.0}, POLYNOMIAL, lambda x: polynomial(lambda i: normalised(x**i, "l2", 0))),
    ("poly_relu_norm", {}, POLYNOMIAL, lambda x: polynomial(lambda i: normalised(x.relu() ** i))),
    ("polycom", {"kind": 1}, POLYNOMIAL, lambda x: polynomial(lambda i: normalised(x) ** i)),
    ("polycom", {"kind": 2}, POLYNOMIAL, lambda x: polynomial(lambda i: normalised(x**i))),
    ("polycom", {"kind": 1, "inner": "tanh"}, POLYNOMIAL, lambda x: polynomial(lambda i: x.tanh() ** i)),
    ("polycom", {"kind": 2, "inner": "tanh"}, POLYNOMIAL, lambda x: polynomial(lambda i: (x**i).tanh())),
]  # fmt: skip


@pytest.mark.parametrize(("name", "options", "coefficients", "definition"), DEFINITIONS)
def test_output_and_curve_match_the_definition(name, options, coefficients, definition):
    activation = with_coefficients(name, coefficients, **options)
    torch.testing.assert_close(activation(GRID), definition(GRID), rtol=1e-9, atol=1e-9)
    torch.testing.assert_close(activation.curve(GRID[:50], GRID[None]), definition(GRID)[:50])


@pytest.mark.parametrize(
    ("name", "options", "inner", "inner_options"),
    [
        ("swiglu", {}, "silu", {}),
        ("geglu", {}, "gelu", {}),
        ("geglu", {"approximate": "tanh"}, "gelu", {"approximate": "tanh"}),
        ("reglu", {}, "relu", {}),
        ("glu", {}, "sigmoid", {}),
        ("glu", {"inner": "poly_norm", "inner_options": {"norm": "l2"}}, "poly_norm", {"norm": "l2"}),
        ("poly_norm_glu", {"order": 2}, "poly_norm", {"order": 2}),
    ],
)
def test_a_gated_activation_is_a_function_of_the_gate_times_the_value(name, options, inner, inner_options):
    activation, on_gate = create(name, **options), create(inner, **inner_options)
    gate, value = inputs_of(name, 1, 12)
    torch.testing.assert_close(activation(gate, value), on_gate(gate) * value)
    torch.testing.assert_close(activation.curve(gate[0], gate), on_gate.curve(gate[0], gate))
    assert activation.whole_row == on_gate.whole_row
    assert len(list(activation.parameters())) == len(activation.symbols) == len(on_gate.symbols)


def test_bilinear_is_the_product_and_clamped_swiglu_clamps_as_gpt_oss_does():
    gate, value = tensor([-9, 1, 9, 2]), tensor([2, -9, 9, -1])
    torch.testing.assert_close(create("bilinear")(gate, value), tensor([-18, -9, 81, -2]))
    clamped = tensor([-9, 1, 7, 2])  # the gate has no lower limit
    expected = clamped / (1 + torch.exp(-1.702 * clamped)) * tensor([3, -6, 8, 0])
    torch.testing.assert_close(create("clamped_swiglu")(gate, value), expected, rtol=1e-9, atol=1e-12)


def test_the_curve_is_the_mean_over_channels_with_different_coefficients():
    activation = with_coefficients("prelu", {"slope": [0.0, 1.0]}, width=4, sharing=2)
    torch.testing.assert_close(activation.curve(GRID, GRID[None]), leaky(GRID, 0.5))


def test_initial_functions_are_those_of_the_papers():
    x = tensor([-2, -1, -0.5, 0, 0.5, 1, 2, 3])
    for name, expected in (
        ("prelu", leaky(x, 0.25)),
        ("srelu", leaky(x, 0.2)),
        ("apl", x.relu()),
        ("splash", x.relu()),
        ("swish_beta", x * x.sigmoid()),
        ("xielu", tensor([-0.0917317734, -0.2056964471, -0.1647754722, -7.999996e-07, 0.45, 1.3, 4.2, 8.7])),
        ("poly_relu", polynomial(lambda i: x.relu() ** i, [1 / 3] * 3, 0)),
        ("poly_norm", polynomial(lambda i: normalised(x**i), [1 / 3] * 3, 0)),
    ):
        assert torch.allclose(create(name).double()(x), expected, rtol=1e-7, atol=1e-7), name


@pytest.mark.parametrize("name", ["srelu", "apl", "splash"])
def test_after_one_step_every_coefficient_has_a_distinct_gradient(name):
    activation, (x,) = create(name), inputs_of(name, 16, 8)
    for _ in range(2):
        activation.zero_grad()
        (activation(x) - 1).square().mean().backward()
        for parameter in activation.parameters():
            parameter.data -= 0.01 * parameter.grad
    for parameter in activation.parameters():
        assert parameter.grad.all() and parameter.grad.unique().numel() == parameter.numel()


@pytest.mark.parametrize(("init", "count", "tolerance"), [("gelu", 13, 0.01), ("tanh", 60, 1e-3)])
def test_rbf_starts_as_the_least_squares_fit_to_init(init, count, tolerance):
    activation = create("rbf", init=init, count=count).double()
    x = (6 - 1.5 * activation.spacing) * torch.linspace(-1, 1, 2001, dtype=torch.float64)
    error = activation(x) - create(init)(x)
    error.square().mean().backward()
    assert error.abs().max() < tolerance and activation.weight.grad.abs().max() < 1e-7


def assert_close_to_fp64(activation, definition, x, tolerance):
    """Compares outputs and input gradients, relative to the largest."""
    exact, upstream = x.double().requires_grad_(), torch.linspace(0.5, 1.5, x.shape[-1])
    y, expected = activation(x.requires_grad_()), definition(exact)
    for output in (y, expected):
        (output * upstream).sum().backward()
    for actual, reference in ((y, expected), (x.grad, exact.grad)):
        torch.testing.assert_close(actual.double(), reference, rtol=0, atol=tolerance * reference.abs().max().item())


@pytest.mark.parametrize("count", [13, 300])
def test_rbfs_fast_sum_matches_the_direct_sum_and_is_zero_far_out(count):
    activation = create("rbf", count=count)
    activation.weight.data *= 1e4 * torch.linspace(1, 3, count).cos()  # large, and of both signs
    weight = activation.weight.detach().double().requires_grad_()
    assert_close_to_fp64(activation, lambda x: gaussians(x, weight), torch.linspace(-30, 30, 5001), 2e-5)
    assert (activation.weight.grad - weight.grad).abs().max() < 2e-5 * weight.grad.abs().max()
    y = activation(far := torch.tensor([1e2, -1e2, 1e30, -3e38, torch.inf, -torch.inf], requires_grad=True))
    assert not any(values.any() for values in (y, *torch.autograd.grad(y.sum(), [far, activation.weight])))


@pytest.mark.parametrize("order", [3, 4, 16])
@pytest.mark.parametrize(("size", "eps"), [(65504.0, 1e-6), (1.0, 1e-6), (1e-4, 1e-6), (1e-4, 0.0)])
def test_poly_norm_keeps_fp32_precision_in_large_and_small_rows(order, size, eps):
    def definition(x):
        return polynomial(lambda i: normalised(x**i, eps=eps), [1 / order] * order, 0)

    x = size * torch.linspace(-1, 1, 24).view(3, 8).sin()
    assert_close_to_fp64(create("poly_norm", order=order, eps=eps), definition, x, 2e-5)


@pytest.mark.parametrize("eps", [0.0, 1e-6])
def test_poly_norm_turns_a_row_of_zeros_into_its_bias_with_finite_gradients(eps):
    activation, x = with_coefficients("poly_norm", {"bias": 0.5}, eps=eps).float(), torch.zeros(8, requires_grad=True)
    activation(x).sum().backward()
    assert (activation(x) == 0.5).all() and all(leaf.grad.isfinite().all() for leaf in (x, *activation.parameters()))


def test_poly_norm_refuses_a_shard_of_a_row():
    with pytest.raises(ValueError, match="rows of 16, but was given 8 columns"):
        create("poly_norm", width=16)(torch.ones(2, 8))


TWO_RANKS = """
import os, sys, torch
from torch.distributed.tensor import Shard, distribute_module, distribute_tensor, init_device_mesh
from actbench.activations import create

torch.distributed.init_process_group("gloo", f"file://{sys.argv[1]}", rank=int(sys.argv[2]), world_size=2)
mesh, x = init_device_mesh("cpu", (2,)), torch.linspace(-3, 2, 16).view(2, 8).requires_grad_()
shard = distribute_tensor(x.detach(), mesh, [Shard(1)]).requires_grad_()
y, expected = distribute_module(create("poly_norm", width=8), mesh)(shard), create("poly_norm")(x)
(y.square().sum().full_tensor() + expected.square().sum()).backward()
torch.testing.assert_close([y.full_tensor(), shard.grad.full_tensor()], [expected, x.grad])
torch.distributed.barrier()
os._exit(0)
"""


@pytest.mark.slow
def test_poly_norm_normalises_a_dtensor_row_as_a_whole(tmp_path):
    ranks = [subprocess.Popen([sys.executable, "-c", TWO_RANKS, tmp_path / "rendezvous", rank]) for rank in "01"]
    assert [rank.wait(100) for rank in ranks] == [0, 0]
