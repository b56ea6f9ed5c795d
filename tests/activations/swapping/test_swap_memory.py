"""A swapped activation keeps only its input for the backward pass, and has the gradients of its formula."""

import pytest
import torch
from torch import nn
from torch.func import functional_call
from torch.utils.checkpoint import checkpoint

import actbench
from actbench.activations import Activation, available, create, get
from actbench.activations.swapping import recomputing

WIDTH = 12
LEARNABLE = [name for name in available() if not get(name).gated and list(create(name, width=WIDTH).parameters())]
FUNCTIONS = [
    *((name, {}) for name in LEARNABLE),
    ("raf", {"outside": "linear", "sharing": "channel"}),
    ("raf", {"version": "D"}),
    ("polycom", {"inner": "swish_beta"}),
]


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch):
    monkeypatch.setattr(recomputing, "CPU_CHUNK", 200 * WIDTH)


def block():
    return nn.Sequential(nn.Linear(4, WIDTH), nn.GELU(), nn.Linear(WIDTH, 4))


def swapped(name, **options):
    model = block()
    actbench.swap(model, name, fit=False, **options)
    return model


def inputs():
    return torch.randn(3, 150, WIDTH, generator=torch.Generator().manual_seed(0), requires_grad=True)


def kept_bytes(function, x):
    sizes = []
    with torch.autograd.graph.saved_tensors_hooks(lambda tensor: sizes.append(tensor.nbytes), lambda _: None):
        function(x)
    return sum(sizes)


def derivatives(function, activation):
    """The output, its gradients by the input and the coefficients, and a second derivative."""
    torch.manual_seed(0)
    x = inputs()
    y = function(x)
    by_x, by_offset = torch.autograd.grad(y.square().mean(), [x, *activation.parameters()], create_graph=True)
    return y, x.numel() * by_x, by_offset, torch.autograd.grad(by_x.sum(), x)


@pytest.mark.slow
@pytest.mark.parametrize(("name", "options"), FUNCTIONS, ids=str)
def test_only_the_input_is_kept_and_the_derivatives_are_the_formulas(name, options):
    model = swapped(name, **options)
    activation = model[1]
    x = inputs().bfloat16()
    for each in (activation, actbench.restore(block(), model.state_dict())[1]):
        assert kept_bytes(each, x) < 1.1 * x.nbytes
    expected = derivatives(lambda x: Activation.forward(activation, x), activation)
    torch.testing.assert_close(derivatives(activation, activation), expected, rtol=1e-3, atol=1e-3)


def test_it_works_inside_a_block_that_is_recomputed_itself():
    raf = swapped("raf")[1]
    nested = derivatives(lambda x: checkpoint(raf, x, use_reentrant=False), raf)
    torch.testing.assert_close(nested, derivatives(raf, raf))


def test_gradients_are_those_at_the_parameters_of_a_functional_call():
    raf = swapped("raf")[1]
    x = inputs()
    offset = torch.full((10,), 0.05, requires_grad=True)

    def loss(offset, x):
        return functional_call(raf, {"swap_coordinates.offset": offset}, x).square().mean()

    by_example = torch.func.vmap(torch.func.grad(loss), (None, 0))(offset, x)
    loss(offset, x).backward()
    torch.testing.assert_close(offset.grad, by_example.mean(0), rtol=1e-3, atol=1e-4)
