"""Properties of every built-in activation, and of the base class: precision, compilation, sharing, curves, FLOPs."""

import re

import matplotlib.mathtext
import pytest
import torch
from torch.nn import functional as F

from actbench.activations import Activation, ElementwiseActivation, available, create, get
from actbench.activations.cost import flops_per_element
from actbench.activations.custom.check import check
from support.activation_values import EAGER_CHECKS, inputs_of

NAMES = available()
WIDTH = 8
RATIONAL = {"degrees": (1, 1), "numerator": [0.1, 0.8]}  # explicit coefficients need no fit
VARIANTS = [
    *((name, {}) for name in NAMES),
    ("polycom", {"inner": "prelu", "kind": 2, "inner_options": {"sharing": "channel"}}),
    ("poly_norm", {"order": 4, "norm": "l2", "eps": 0.0}),
    ("raf", {**RATIONAL, "denominator": [0.7, 0.1], "version": "C", "outside": "linear"}),
    ("raf", {**RATIONAL, "denominator": [0.7], "version": "D"}),
]


def subclass(function, **attributes):
    return type("Some", (Activation,), {"compute": lambda self, *inputs: function(*inputs), **attributes})()


@pytest.mark.parametrize(("name", "options"), VARIANTS, ids=str)
def test_it_passes_activations_check(name, options):
    verdicts = {verdict.check: verdict.status for verdict in check(name, options, EAGER_CHECKS)}
    assert verdicts == {**dict.fromkeys(EAGER_CHECKS, "pass"), "infinity": "note"}


@pytest.mark.slow
def test_all_trace_without_a_graph_break():
    modules = [create(name, width=WIDTH, **options) for name, options in VARIANTS]

    def together(x):
        return [module(x, x) if module.gated else module(x) for module in modules]

    torch.compile(together, fullgraph=True, backend="eager")(*inputs_of("relu", 2, WIDTH))
    torch.compiler.reset()


def assert_same_when_compiled(module, x, **options):
    results = []
    for function in (torch.compile(module, dynamic=False, **options), module):
        y = function(x.requires_grad_())
        results.append([y, *torch.autograd.grad(y.square().sum(), [x, *module.parameters()])])
    torch.compiler.reset()
    for compiled, eager in zip(*results, strict=True):
        torch.testing.assert_close(compiled, eager, rtol=1e-4, atol=1e-4 * eager.abs().max().item())


@pytest.mark.slow
def test_cpp_kernels_match_eager_mode_and_save_no_boolean_mask():
    """A CPU writes booleans so slowly that relu would take several times as long as gelu."""

    class Together(torch.nn.ModuleList):
        def forward(self, x):
            return torch.stack([module(x, x.flip(0)) if module.gated else module(x) for module in self])

    names, saved = ["gelu", "relu", "raf", "poly_relu", "poly_norm", "xielu", "swiglu"], set()
    modules, (x,) = Together(create(name, width=WIDTH) for name in names), inputs_of("relu", 64, WIDTH)
    with torch.autograd.graph.saved_tensors_hooks(lambda t: saved.add(t.dtype) or t, lambda t: t):
        torch.compile(modules, dynamic=False)(x.requires_grad_())
    assert saved == {torch.float32}
    assert_same_when_compiled(modules, x)


@pytest.mark.slow
@pytest.mark.parametrize(
    "function",
    [lambda x: x.mul_(2), lambda x: x * 2 if x.sum().item() > 0 else x, lambda x: x * float(x.detach().numpy().max())],
    ids=["in place", "branch", "numpy"],
)
def test_code_that_is_hard_to_compile_trains_as_in_eager_mode(function):
    block = torch.nn.Sequential(torch.nn.Linear(4, 8), subclass(function))
    assert_same_when_compiled(block, *inputs_of("relu", 3, 4), backend="aot_eager")


@pytest.mark.parametrize("dtype", [torch.bfloat16, torch.float16, torch.float32])
def test_compute_runs_in_fp32_even_under_autocast(dtype):
    def product(x):
        assert (x @ x).dtype == torch.float32
        return x

    with torch.autocast("cpu", dtype=torch.bfloat16):
        assert subclass(product)(torch.ones(2, 2, dtype=dtype)).dtype == dtype


def test_all_can_be_built_on_the_meta_device():
    for name in NAMES:
        with torch.device("meta"):
            activation = create(name, width=WIDTH)
        assert all(parameter.is_meta for parameter in activation.parameters())
        activation.to_empty(device="cpu").load_state_dict(create(name, width=WIDTH).state_dict())
        inputs = inputs_of(name, 3, WIDTH)
        assert torch.equal(activation(*inputs), create(name, width=WIDTH)(*inputs)), name


@pytest.mark.parametrize(("sharing", "last_group"), [("channel", [7]), (2, [4, 5, 6, 7])])
def test_a_set_of_coefficients_acts_on_its_own_channels(sharing, last_group):
    for name in (name for name in NAMES if issubclass(get(name), ElementwiseActivation)):
        activation, (x,) = create(name, width=WIDTH, sharing=sharing), inputs_of(name, 64, WIDTH)
        before = activation(x)
        torch.testing.assert_close(before, create(name)(x))
        for parameter in activation.parameters():
            parameter.data[-1] += 0.25
        assert (activation(x) != before).any(dim=0).nonzero().flatten().tolist() == last_group, name


def test_the_default_curve_varies_one_element_of_a_row():
    activation = subclass(lambda gate, value: gate * gate.softmax(-1) * (1 + value), whole_row=True, gated=True)
    x, (rows,) = torch.linspace(-3, 3, 5), inputs_of("relu", 8, 8)
    others = rows.exp().fill_diagonal_(0).sum(-1, keepdim=True)
    torch.testing.assert_close(activation.curve(x, rows), (2 * x * x.exp() / (x.exp() + others)).mean(0))


def test_each_has_a_dated_source_and_valid_latex_for_its_formula_and_parameters():
    for name in NAMES:
        cls = get(name)
        assert cls.__doc__ and re.search(r"\b(19|20)\d\d\b", cls.source)
        assert set(cls.symbols) == {parameter for parameter, _ in create(name).named_parameters()}
        matplotlib.mathtext.MathTextParser("path").parse(f"${' '.join([cls.formula, *cls.symbols.values()])}$")


def test_flops_are_counted_by_the_documented_convention():
    """The counts of the built-in activations are in the docs, which test_catalogue.py compares."""
    for function, count in (
        (lambda x: torch.where(x > 0, x.exp(), 1 / x.abs()), 5),
        (lambda x: x.square() + x**3 + x**4 + x**7, 1 + 2 + 2 + 4 + 3),  # powers by repeated squaring
        (lambda x: torch.pow(x, exponent=3).mul(other=x**2.5), 4),
        (lambda x: (x[..., None] * torch.ones(5)).sum(-1), 10),
        (lambda x: x @ torch.ones(256, 256), 512),
        (lambda x: (x + 1).float().clone().view(-1).contiguous(), 1),
        (lambda x: x * torch.ones_like(x).exp(), 1),  # work that does not depend on the input is free
        (F.silu, flops_per_element(subclass(lambda x: x * (1 / (1 + (-x).exp()))))),
    ):
        assert flops_per_element(subclass(function)) == count
