"""`activations formula` writes what runs have learned as plain PyTorch, exactly and as one simple function."""

import json
import runpy
import shlex
from pathlib import Path

import pytest
import torch
from torch.nn import functional as F

import actbench
from actbench.activations import Activation, available, create, get, has_coefficients
from actbench.activations.base import Scale
from actbench.activations.plain_code import body_of
from actbench.analysis.formula.learned import Learned
from actbench.analysis.formula.simple import fit_families
from actbench.config import load_recipe
from actbench.report.formula import TRY_LAYERS
from actbench.trial.settings import SHORT_RECIPES
from support.commands import command
from support.pretraining import train
from support.studies import Here

WIDTH = 24
VARIANTS = [
    *(("raf", {"version": version, "outside": "linear"}) for version in "ABCDN"),
    ("raf", {"version": "B", "degrees": (3, 1)}),
    ("poly_norm", {"norm": "l2", "order": 4}),
    ("polycom", {"kind": 2}),
    ("polycom", {"kind": 2, "inner": "raf", "order": 2}),
    ("polycom", {"inner": "gelu"}),
    ("glu", {"inner": "xielu"}),
]


LEARNABLE = [name for name in available() if has_coefficients(name, {}) and name != "bitnet_glu"]  # a gain a channel
WRITTEN = {*LEARNABLE, *(name for name in available() if get(name).plain_formula is not Activation.plain_formula)}


@pytest.mark.parametrize(("name", "options"), [*((name, {}) for name in sorted(WRITTEN)), *VARIANTS])
@pytest.mark.parametrize("scale", [Scale(1, 1), Scale(0.7, 1.5)])
def test_every_function_is_written_as_it_computes(name, options, scale):
    module = create(name, width=WIDTH, **options).eval().requires_grad_(False)
    module.matched_scale = scale
    generator = torch.Generator().manual_seed(0)
    for parameter in module.parameters():
        parameter += (0.002 if options.get("version") == "N" else 0.2) * torch.randn(
            parameter.shape, generator=generator
        )
    inputs = [2 * torch.randn(5, WIDTH, generator=generator) for _ in range(1 + module.gated)]
    names = {"torch": torch, "F": F}
    exec("\n    ".join(["def written(x, value=None):", *body_of(module)]), names)
    expected = module(*inputs)
    torch.testing.assert_close(names["written"](*inputs), expected, rtol=1e-3, atol=1e-4 * expected.abs().max())


def layer(function, rows, slot="layers.0"):
    """A layer that has learned this function."""
    module = create("relu")
    module.compute = function
    return Learned(slot, module, rows)


ROWS = torch.randn(64, 32, generator=torch.Generator().manual_seed(0))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("function", "expression"),
    [
        (lambda x: 1.25 * F.gelu(1.2 * x - 0.57) + 0.1, "1.25 * F.gelu(1.2 * x - 0.57) + 0.1"),
        (lambda x: 0.8 * F.relu(x + 0.4) ** 2 - 0.3 * x - 0.2, "0.8 * F.relu(x + 0.4) ** 2 - 0.3 * x - 0.2"),
    ],
)
def test_a_function_of_a_family_is_found_again(function, expression):
    best, second, *_ = fit_families([layer(function, ROWS)])
    assert best.expression == expression and best.error < 1e-5 < second.error


@pytest.mark.slow
def test_the_fit_follows_the_inputs_that_the_layer_gets():
    def function(x):
        return torch.where(x.abs() < 1, x**3 + x**2, x.sign())

    near_zero, wide = (fit_families([layer(function, rows)])[0] for rows in (ROWS / 5, ROWS * 2))
    assert near_zero.family == "cubic" and near_zero.error < 1e-3 and wide.error > 0.1


@pytest.fixture
def trained(tiny_recipe, write):
    """Trains a decoder of two layers for a few steps."""
    recipe = tiny_recipe("gpt", model={"n_layers": 2}, budget={"steps": 4}, optimizer={"lr": 1e-2})
    return lambda activation, *changes: train(recipe, f"model.activation={activation}", *changes).id


@pytest.mark.slow
@pytest.mark.parametrize("name", ["raf", "poly_norm_glu"])
def test_exact_equals_the_first_runs_layers_and_the_last_line_trains(trained, name, monkeypatch):
    first, second = (trained(f"{{name: {name}}}", f"seed={seed}") for seed in (3, 7))
    done = command("activations", "formula", first, second, "-o", "found.py", "--figure", "fits.svg")
    assert Path("fits.svg").exists()
    assert "import actbench" not in Path("found.py").read_text()
    exact = runpy.run_path("found.py")["exact"]
    model, _ = actbench.load(first)
    for index, block in enumerate(model.layers):
        activation = block.feed_forward.activation
        inputs = [torch.randn(3, activation.block_width) for _ in range(1 + activation.gated)]
        torch.testing.assert_close(exact(*inputs, index), activation(*inputs), rtol=1e-3, atol=1e-4)

    monkeypatch.setattr("actbench.study.launchers.open_launcher", lambda name, runs, folder, options: Here(runs))
    monkeypatch.setattr("actbench.report.page.write_report", lambda *arguments: None)
    _, *words = shlex.split(done.stdout.splitlines()[-1].partition(": ")[2])
    assert words == ["try", "found.py:simple", "found.py:exact", "--against", "relu2", "--set", "seed=8"]
    words += ["--recipe", "gpt.yaml", "--seeds", 2]
    rows = json.loads(command(*words, "--json").stdout)["results"]
    assert [row["activation"] for row in rows] == ["relu2", "exact (layer_idx=per_layer)", "simple"]
    assert "this model has more: use simple" in command(*words, "--set", "model.n_layers=3", check=2).stderr


@pytest.mark.slow
def test_what_cannot_be_done_gets_one_line(trained, write):
    def formula(*words, check=0):
        done = command("activations", "formula", *words, check=check)
        return " ".join((done.stdout + done.stderr).split())

    raf, deeper = trained("{name: raf}"), trained("{name: raf}", "model.n_layers=3")
    by_channel = trained("{name: prelu, sharing: channel}")
    assert "learned nothing: it has no coefficients" in formula(trained("{name: gelu}"), check=2)
    assert "did not move" in formula(trained("{name: raf}", "optimizer.activation.frozen=true"), check=2)
    assert "different activations: prelu, raf" in formula(raf, by_channel, check=2)
    said = formula(by_channel)
    assert "no `exact`: the coefficients differ by channel" in said and "found.py:exact" not in said
    said = formula(deeper, raf)
    assert said.count("--set model.n_layers=3") == 1
    assert "would be lost" in formula(raf, "-o", write("x = 1\n", "mine.py"), check=2)
    edited = write(Path("found.py").read_text().replace("return", "return 2 *"), "found.py").read_text()
    assert "would be lost" in formula(raf, "--figure", "fits.svg", check=2)
    assert Path("found.py").read_text() == edited and not Path("fits.svg").exists()


OWN = """import torch
from torch import nn

class Bent(nn.Module):
    def __init__(self):
        super().__init__()
        self.a = nn.Parameter(torch.ones(()))

    def forward(self, x):
        return (self.a * x).tanh() * x

class Capped(Bent):
    def forward(self, g, v):
        return (self.a * g).sigmoid() * v.tanh()
"""


@pytest.mark.slow
def test_ones_own_function_gets_a_simple_form_unless_it_bends_the_value_too(trained, write):
    write(OWN, "own.py")
    runs = [trained("{name: own.py:Bent}", f"optimizer.lr={lr}") for lr in (0.01, 0.02)]
    said = " ".join(command("activations", "formula", *runs).stdout.split())
    assert "Bent is not built in" in said and "of 2 set-ups" in said and "def simple" in Path("found.py").read_text()
    capped = trained("{name: own.py:Capped}", "model.init_std=0.2")
    assert "not of the form f(gate) * value" in command("activations", "formula", capped, check=2).stderr


def test_the_printed_command_knows_the_layers_of_the_model_that_try_trains():
    assert load_recipe(SHORT_RECIPES["muon"]).model.n_layers == TRY_LAYERS
