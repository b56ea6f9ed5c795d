"""The hand-written forms of RAF and PolyNorm equal their formulas, and give way to them wherever they must."""

import pytest
import torch
from torch.autograd import forward_ad
from torch.func import functional_call, jacfwd, jacrev, vmap
from torch.testing import assert_close

from actbench.activations import create, get
from support.activation_values import inputs_of

WIDTH = 8
NAMES = ["raf", "poly_norm"]
VARIANTS = [
    ("raf", {}),
    ("raf", {"degrees": (2, 3), "numerator": [0.1, 0.8, -0.3], "denominator": [0.7, 0.0, -0.4]}),
    ("poly_norm", {}),
    ("poly_norm", {"order": 2, "norm": "l2", "eps": 0.1}),
]


def activation_and_input(name, shape=(3, WIDTH), dtype=torch.float64, **options):
    """No two of its coefficients are equal, and an element of the input is zero, where |x| has its corner."""
    activation = create(name, width=WIDTH, **options).to(dtype)
    if name == "poly_norm":
        activation.weight.data *= torch.linspace(-1, 2, len(activation.weight))
        activation.bias.data += 0.25
    (x,) = inputs_of(name, *shape, dtype=dtype)
    x.view(-1)[1] = 0
    return activation, x.requires_grad_()


def value_and_gradients(function, activation, x, **options):
    y = function(x)
    (weights,) = inputs_of("relu", *x.shape, seed=2, dtype=x.dtype)
    return y, *torch.autograd.grad(y, [x, *activation.parameters()], weights, **options)


@pytest.mark.parametrize("shape", [(WIDTH,), (3, WIDTH), (2, 3, WIDTH)], ids=str)
@pytest.mark.parametrize(("name", "options"), VARIANTS, ids=str)
def test_values_and_gradients_are_the_formulas(name, options, shape):
    activation, x = activation_and_input(name, shape, **options)
    by_hand = value_and_gradients(activation, activation, x)
    assert "EagerFunction" in by_hand[0].grad_fn.name()
    assert_close(by_hand, value_and_gradients(activation.compute, activation, x), rtol=1e-10, atol=1e-10)


@pytest.mark.parametrize("size", [0.0, 1e-20, 1e-3, 1.0, 2e4])
@pytest.mark.parametrize("name", NAMES)
def test_fp32_is_accurate_for_inputs_of_any_size(name, size):
    activation, x = activation_and_input(name, dtype=torch.float32)
    by_hand = value_and_gradients(activation, activation, size * x)
    exact = value_and_gradients(activation.double().compute, activation, size * x.double())
    for ours, expected in zip(by_hand, exact, strict=True):
        assert_close(ours.double(), expected, rtol=1e-4, atol=1e-5 * expected.abs().max().item() + 1e-30)


@pytest.mark.parametrize("name", NAMES)
def test_the_output_may_change_in_place_and_the_backward_pass_may_be_repeated(name):
    activation, x = activation_and_input(name, (WIDTH, WIDTH))
    expected = torch.autograd.grad(2 * activation.compute(x.T).sum(), x)
    total = activation(x.T).mul_(2).sum()
    for _ in range(2):
        assert_close(torch.autograd.grad(total, x, retain_graph=True), expected)


@pytest.mark.parametrize("name", NAMES)
def test_frozen_coefficients_give_the_same_bits(name):
    activation, x = activation_and_input(name, dtype=torch.float32)
    learning = value_and_gradients(activation, activation, x)[:2]
    activation.requires_grad_(False)
    y = activation(x)
    frozen = y, *torch.autograd.grad(y, x, *inputs_of("relu", *x.shape, seed=2))
    assert_close(frozen, learning, rtol=0, atol=0)


@pytest.mark.parametrize("name", NAMES)
def test_second_derivatives_are_the_formulas(name):
    activation, x = activation_and_input(name)
    results = []
    for function in (activation, activation.compute):
        gradients = value_and_gradients(function, activation, x, create_graph=True)[1:]
        penalty = sum(gradient.square().sum() for gradient in gradients)
        results.append(torch.autograd.grad(penalty, [x, *activation.parameters()], materialize_grads=True))
    assert_close(*results)


@pytest.mark.parametrize("name", NAMES)
def test_every_way_to_a_jacobian_works(name):
    activation, x = activation_and_input(name)
    names, coefficients = zip(*activation.named_parameters(), strict=True)

    def function(x, *values):
        return functional_call(activation, dict(zip(names, values, strict=True)), x)

    inputs = (x, *coefficients)
    expected = torch.autograd.functional.jacobian(function, inputs)
    assert_close(torch.autograd.functional.jacobian(function, inputs, vectorize=True), expected)
    for transform in (jacrev, jacfwd):
        assert_close(transform(function, argnums=(0, 1, 2))(*inputs), expected)
    with forward_ad.dual_level():
        dual = activation(forward_ad.make_dual(x, torch.ones_like(x)))
        assert_close(forward_ad.unpack_dual(dual).tangent, expected[0].sum((2, 3)))


@pytest.mark.parametrize("name", NAMES)
def test_vmap_works_over_the_input_and_over_something_else(name):
    activation, x = activation_and_input(name)
    assert_close(vmap(activation)(x), activation(x))
    assert_close(vmap(lambda factor: factor * activation(x))(torch.ones(1))[0], activation(x))


@pytest.mark.parametrize("name", NAMES)
def test_a_subclass_computes_its_own_formula(name):
    class Doubled(get(name)):
        def compute(self, x):
            return 2 * super().compute(x)

    (x,) = inputs_of(name, 3, WIDTH)
    assert_close(Doubled()(x), 2 * create(name)(x))
