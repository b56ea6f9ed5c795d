"""Modules with a rare fault get a message that names it, and one that chooses its `forward` works."""

import pytest
import torch
from torch.nn import functional as F

from actbench.activations import create, get
from actbench.activations.base import Scale
from actbench.activations.custom.check import check, check_for_comparison
from actbench.activations.options import looks_like_block
from actbench.config import load_recipe
from actbench.training.activation_checks import check_activations
from support.faults import refusal
from support.pretraining import plan_run, train

CODE = """import torch
from torch import nn
from torch.nn import functional as F

class Counts(nn.Module):
    def __init__(self):
        super().__init__()
        self.step = 0

    def forward(self, x):
        self.step += 1
        return F.relu(x)

class Remembers(Counts):
    persistent = True

    def __init__(self):
        nn.Module.__init__(self)
        self.register_buffer("step", torch.zeros(()), self.persistent)

class Forgets(Remembers):
    persistent = False

class Cut(nn.Module):
    def __init__(self):
        super().__init__()
        self.gain = nn.Parameter(torch.tensor(0.5))

    def forward(self, x):
        return self.gain.item() * F.silu(x)

class Chooses(nn.Module):
    def __init__(self, smooth: bool = True):
        super().__init__()
        self.forward = F.silu if smooth else self.sharp

    def sharp(self, x):
        return F.relu(x)

class Rotates(nn.Module):
    def __init__(self):
        super().__init__()
        self.c = nn.Parameter(torch.tensor(1 + 0.5j))

    def forward(self, x):
        return (self.c * x).tanh().real

class RotatesInReals(Rotates):
    def __init__(self):
        super().__init__()
        self.c = nn.Parameter(torch.view_as_real(self.c.detach()))

    def forward(self, x):
        return (torch.view_as_complex(self.c) * x).tanh().real

class Tables(nn.Module):
    def __init__(self, width):
        super().__init__()
        self.heights, self.slopes = (nn.Parameter(torch.rand(width, 4)) for _ in range(2))

    def forward(self, x):
        return (self.heights * (self.slopes * x[..., None]).tanh()).sum(-1)

class TablesByEinsum(Tables):
    def forward(self, x):
        return torch.einsum("...fk,fk->...f", torch.einsum("...f,fk->...fk", x, self.slopes).tanh(), self.heights)

class TablesWithNorm(Tables):
    def forward(self, x):
        return super().forward(F.rms_norm(x, x.shape[-1:]))

class Kan(nn.Module):
    def __init__(self, width):
        super().__init__()
        self.heights, self.slopes = (nn.Parameter(torch.rand(width, width, 3)) for _ in range(2))

    def forward(self, x):
        return (self.heights * (self.slopes * x[..., None, :, None]).tanh()).sum((-2, -1))

class Overrides(Chooses):
    def forward(self, x):
        return x.tanh()
"""


@pytest.fixture(autouse=True)
def _file(write):
    write(CODE, "odd.py")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "words"),
    [("Counts", "changes self.step"), ("Forgets", "changes self.step"), ("Cut", "gain gets no gradient")],
)
def test_training_refuses_it(tiny_recipe, name, words):
    assert words in refusal(plan_run, tiny_recipe("gpt"), f"model.activation.name=odd.py:{name}")


@pytest.mark.slow
@pytest.mark.parametrize("hardware", ["{checkpoint_activations: true}", "{devices: 2, strategy: ddp}"])
def test_a_count_in_a_buffer_trains_unless_the_hardware_would_change_it(tiny_recipe, hardware):
    changes = ["model.activation.name=odd.py:Remembers"]
    check_activations(load_recipe(tiny_recipe("gpt"), changes))
    recipe = load_recipe(tiny_recipe("gpt"), [*changes, f"hardware={hardware}"])
    assert "changes its buffers" in refusal(check_activations, recipe)


@pytest.mark.slow
def test_a_complex_coefficient_is_refused_with_a_remedy_that_trains(tiny_recipe):
    recipe = tiny_recipe("gpt", budget={"steps": 2})
    assert "c is complex" in refusal(plan_run, recipe, "model.activation.name=odd.py:Rotates")
    assert "view_as_real" in check("odd.py:Rotates")[0].words
    check_for_comparison("odd.py:RotatesInReals", {}, "")
    assert train(recipe, "model.activation.name=odd.py:RotatesInReals").status == "finished"


@pytest.mark.slow
def test_two_tables_of_coefficients_are_not_linear_layers(tiny_recipe):
    names = ("Tables", "TablesByEinsum", "TablesWithNorm", "Kan")
    assert [name for name in names if looks_like_block(f"odd.py:{name}", {})] == ["Kan"]
    assert train(tiny_recipe("gpt", budget={"steps": 2}), "model.activation.name=odd.py:Tables").status == "finished"


def test_a_parameter_without_a_gradient_is_not_taken_for_a_surrogate():
    _, gradient = check("odd.py:Cut", only=["gradient"])
    assert gradient.status == "fail" and "gain gets no gradient" in gradient.words and "surrogate" not in gradient.words


@pytest.mark.parametrize("name", ["Chooses", "Overrides"])
@pytest.mark.parametrize(("smooth", "function"), [(True, F.silu), (False, F.relu)])
def test_a_forward_that_the_constructor_chooses_is_the_function_and_can_be_scaled(name, smooth, function):
    activation, x = create(f"odd.py:{name}", smooth=smooth), torch.linspace(-2, 2, 8)
    activation.matched_scale = Scale(2, 3)
    torch.testing.assert_close(activation(x), 3 * function(2 * x))


def test_coefficients_that_never_had_values_give_no_plausible_output():
    with torch.device("meta"):
        activation = get("poly_norm")()
    with pytest.warns(UserWarning, match="to_empty"):
        activation.to_empty(device="cpu")
    assert activation(torch.ones(4)).isnan().all()
