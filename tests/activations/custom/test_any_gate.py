"""Any function of two inputs is gated, whether or not it is linear in one of them."""

import pytest
import torch
from torch.nn import functional as F

from actbench.activations import create, option_problems
from actbench.activations.custom.check import check
from actbench.legacy.corrected import as_trained
from actbench.nn.width import widths
from support.model_sections import act, gpt_section

HEAD = "from torch import nn\nfrom torch.nn.functional import *\n"


@pytest.mark.slow
@pytest.mark.parametrize(
    "code",
    [
        "def f(p, q): return silu(p) * q.tanh()",
        "def f(x, gate): return silu(gate) * x.tanh()",
        "def f(x): return silu(x.chunk(2, -1)[0]) * x.chunk(2, -1)[1].tanh()",
        "def f(x): return silu(x[..., ::2]) * x[..., 1::2].tanh()",
        "class f(nn.Module):\n    def forward(self, p, q): return silu(p) * q.tanh()",
    ],
)
def test_gate_and_value_reach_their_places(write, code):
    gate, value = torch.linspace(-2, 3, 48).view(2, 3, 8)
    activation = create(f"{write(HEAD + code, 'gate.py')}:f")
    torch.testing.assert_close(activation(gate, value), F.silu(gate) * value.tanh())


@pytest.mark.slow
@pytest.mark.parametrize("formula", ["(gelu(g) * v) ** 3", "relu(g) * softplus(v)", "normalize(silu(g) * v, dim=-1)"])
def test_it_passes_the_checks_at_matched_size(write, formula):
    name = f"{write(f'{HEAD}def f(g, v): return {formula}', 'gate.py')}:f"
    assert {verdict.status for verdict in check(name, only=("shape", "rows", "gradient", "nan"))} == {"pass"}
    assert widths(gpt_section(activation=act(name))) == widths(gpt_section(activation=act("swiglu")))


TOP_K = "relu(gate - gate.mean(-1, keepdim=True) - 1.645 * gate.std(-1, keepdim=True)) * value"


@pytest.mark.parametrize("formula", ["relu(gate - 1) * value", "relu(gate - 6) * relu(value - 2)", TOP_K])
def test_a_gate_may_be_shut_on_all_small_inputs(write, formula):
    activation = create(f"{write(f'{HEAD}def f(gate, value): return {formula}', 'gate.py')}:f")
    gate, value = 5 * torch.randn(2, 6, 40, generator=torch.Generator().manual_seed(0))
    expected = eval(formula, {"relu": F.relu, "gate": gate, "value": value})
    assert torch.equal(activation(gate, value), expected) and activation.whole_row == (formula == TOP_K)


def test_a_second_argument_can_still_be_an_option(write):
    file = write("def f(x, v): return (v * x).tanh()\ndef swish(x, beta): return x * (beta * x).sigmoid()", "gate.py")
    assert create(f"{file}:f").gated and not create(f"{file}:f", v=2).gated
    assert widths(gpt_section(activation=act(f"{file}:f", v=2))) == widths(gpt_section())
    key, message, hint = option_problems(f"{file}:swish", {})[0]
    assert (key, message) == ("beta", "missing") and "Tensor" in hint


def test_the_smaller_of_two_halves_gets_halves_except_in_a_run_that_was_stored_with_alternating_features(write):
    name = f"{write('def f(x): return x.unflatten(-1, (2, -1)).amin(-2)', 'gate.py')}:f"
    gate, value = torch.arange(48.0).sin().view(2, 3, 8)
    assert torch.equal(create(name)(gate, value), gate.minimum(value))
    stored = as_trained(gpt_section(activation=act(name)), {"layers.0": "1f2e"}).activation
    assert torch.equal(create(name, **stored.options)(gate, value)[:, 0], gate[:, 0].minimum(gate[:, 4]))
