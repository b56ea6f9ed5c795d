"""Plain modules and functions in a user's file work unchanged, and only what they compute enters a run's identity."""

import pytest
import torch
from torch import nn
from torch.nn import functional as F

import actbench
from actbench.activations import Activation, code_hash, create, get, option_problems, registry
from actbench.activations.cost import flops_per_element
from actbench.activations.custom.check import check
from actbench.activations.custom.source_hash import definition_hash
from actbench.config import load_recipe
from actbench.evaluation.load import load, recipe_of
from actbench.legacy.compat import names_by_identity, run_folder
from actbench.messages import sent_to
from actbench.nn.build import activation_slots, build, trained_and_untrained
from actbench.nn.width import widths
from actbench.training.activation_checks import check_activations
from actbench.training.pretrain import pretrain
from support.activation_values import EAGER_CHECKS
from support.faults import refusal
from support.pretraining import plan_run, train

PLAIN = """\
import dataclasses
import torch
from torch import nn
from torch.nn import functional as F
from actbench.activations import Activation, ElementwiseActivation

class ForImages(nn.Module):
    def __init__(self, channels):
        super().__init__()
        self.p = nn.Parameter(torch.randn(1, channels, 1, 1))

    def forward(self, x):
        return self.p * x

class SoLU(nn.Module):
    def __init__(self, d_mlp):
        super().__init__()
        self.ln = nn.LayerNorm(d_mlp)

    def forward(self, x):
        return self.ln(x * F.softmax(x, dim=-1))

class OfWidth32(SoLU):
    def __init__(self):
        super().__init__(32)

class BatchNorm(nn.Sequential):
    def __init__(self, width):
        super().__init__(nn.BatchNorm1d(width))

class Centred(Activation):
    def compute(self, x):
        return x - x.mean(0)

class Noisy(nn.Module):
    def forward(self, x):
        return F.rrelu(x, training=self.training)

class InAList(nn.Module):
    def __init__(self):
        super().__init__()
        self.weights = [nn.Parameter(torch.ones(()))]

    def forward(self, x):
        return self.weights[0] * x

class Scaled(nn.Module):
    def __init__(self):
        super().__init__()
        self.weight = nn.Parameter(torch.ones(())).exp()

    def forward(self, x):
        return self.weight * x

class WithMatrix(nn.Sequential):
    def __init__(self, width):
        super().__init__(nn.Linear(width, width))

class WithHelper(nn.Module):
    compute = staticmethod(torch.relu)

    def forward(self, x):
        return self.compute(x)

class Static(nn.Module):
    compute = staticmethod(torch.relu)

    def forward(self, x):
        return Static.compute(x)

class Cached(Activation):
    def __init__(self):
        super().__init__()
        self.a, self.scale = nn.Parameter(torch.zeros(())), None

    def compute(self, x):
        if self.training or self.scale is None:
            self.scale = self.a.exp()
        return self.scale * x

class Overwrites(ElementwiseActivation):
    def __init__(self):
        super().__init__()

    def compute(self, x):
        return x.relu_()

class Dropped(nn.Dropout):
    draws = True

    def __init__(self, p: float = 0.0):
        super().__init__(p)

class StaticForward(nn.Module):
    @staticmethod
    def forward(x):
        return x * x.sigmoid()

class ClassForward(StaticForward):
    SLOPE = 2

    @classmethod
    def forward(cls, x):
        return cls.SLOPE * x

class OnlyCall(nn.Module):
    def __call__(self, x):
        return x.tanh()

class ByOption(nn.Module):
    def __init__(self, backend="kernel", normalise=False):
        super().__init__()
        self.backend, self.normalise = backend, normalise

    def forward(self, x):
        assert self.backend == "torch"
        batch, time, features = x.shape
        return x.softmax(2) if self.normalise else x.sin()

class GatedByOption(nn.Module):
    def __init__(self, halves=False):
        super().__init__()
        self.halves = halves

    def forward(self, x):
        return F.glu(x) if self.halves else x.sigmoid()

@dataclasses.dataclass
class Slope:
    slope: float

    def __call__(self, x):
        return self.slope * x

def interleaved(x, alpha: float = 1.702, limit: float = 7.0):
    gate, up = x[..., ::2].clamp(max=limit), x[..., 1::2].clamp(-limit, limit)
    return gate * torch.sigmoid(alpha * gate) * (up + 1)

def halves(x, limit: float):
    value, gate = x.chunk(2, dim=1)
    return gate.clamp(max=limit).sigmoid() * value

def leaky(x, slope: float):
    return torch.where(x > 0, x, slope * x)

class Step(torch.autograd.Function):
    surrogate_gradient = True

    @staticmethod
    def forward(ctx, x):
        return x.relu()

    @staticmethod
    def backward(ctx, grad):
        return grad.clone()

instance = Slope(2.0)
in_fp32 = lambda x: F.leaky_relu(x.float() - 0.59).to(x.dtype)
with_constant = lambda x: F.prelu(x, torch.tensor([0.25]))
NOISE = torch.randn(())
shifted = lambda x: x + NOISE
in_place = nn.SiLU(inplace=True)
module = nn.PReLU(init=0.5)
two_inputs = lambda up, gate: F.silu(gate) * up
by_axis_1 = lambda x: x * x.softmax(dim=1)
capped = lambda x, c=30, width=2: c * torch.tanh(x / width)
top_k = lambda x, k=16: x * (x >= x.topk(k).values[..., -1:])
centred = lambda x: x - x.mean()
surrogate = lambda x: x + (x.relu() - x).detach()
surrogate.surrogate_gradient = True
"""

KINDS = [  # name, options, what it should compute
    ("SoLU", {}, lambda x: F.layer_norm(x * x.softmax(-1), [32])),
    ("OfWidth32", {}, lambda x: F.layer_norm(x * x.softmax(-1), [32])),
    ("Noisy", {}, lambda x: F.leaky_relu(x, (1 / 8 + 1 / 3) / 2)),
    ("interleaved", {"alpha": 2}, lambda gate, value: gate * torch.sigmoid(2 * gate) * (value + 1)),
    ("halves", {"limit": 0.5}, lambda gate, value: gate.clamp(max=0.5).sigmoid() * value),
    ("two_inputs", {}, lambda gate, value: F.silu(gate) * value),
    ("leaky", {"slope": 0.3}, lambda x: F.leaky_relu(x, 0.3)),
    ("Step", {}, torch.relu),
    ("surrogate", {}, torch.relu),
    ("Static", {}, torch.relu),
    ("StaticForward", {}, F.silu),
    ("ClassForward", {}, lambda x: 2 * x),
    ("OnlyCall", {}, torch.tanh),
    ("ByOption", {"backend": "torch"}, torch.sin),
    ("Overwrites", {}, torch.relu),
    ("Dropped", {"p": 0.1}, lambda x: x),
    ("instance", {}, lambda x: 2 * x),
    ("in_fp32", {}, lambda x: F.leaky_relu(x - 0.59)),
    ("in_place", {}, F.silu),
    ("module", {}, lambda x: F.leaky_relu(x, 0.5)),
    ("capped", {}, lambda x: 30 * torch.tanh(x / 2)),
    ("top_k", {}, lambda x: x * (x > x.median(-1, keepdim=True).values)),
]


@pytest.fixture(autouse=True)
def _plain_file(write):
    write(PLAIN, "plain.py")


@pytest.mark.slow
@pytest.mark.parametrize(("name", "options", "expected"), KINDS)
def test_plain_code_is_computed_as_written_and_passes_the_checks(name, options, expected):
    activation = create(f"plain.py:{name}", width=32, **options).eval()
    inputs = [torch.sin(torch.arange(192.0).view(2, 3, 32) + start) for start in range(1 + activation.gated)]
    torch.testing.assert_close(activation(*inputs), expected(*inputs))
    assert activation.name == name or name == "Overwrites"
    assert activation.whole_row == (name in ("SoLU", "OfWidth32", "top_k"))
    verdicts = check(f"plain.py:{name}", options, None if name == "SoLU" else EAGER_CHECKS)
    assert [verdict for verdict in verdicts if verdict.status == "fail"] == []


def test_layout_and_behaviour_are_detected_with_the_options():
    assert create("plain.py:ByOption", backend="torch", normalise=True).whole_row
    assert "is gated only with these options" in refusal(create, "plain.py:GatedByOption", halves=True)


def test_a_functions_arguments_are_its_options():
    assert [problem[:2] for problem in option_problems("plain.py:leaky", {})] == [("slope", "missing")]
    assert option_problems("plain.py:interleaved", {"limits": 1.0})[0][2] == "did you mean 'limit'?"


def test_code_that_cannot_train_is_refused_with_its_cause():
    for name, cause in {
        "centred": "centred mixes tokens",
        "Scaled": "backward through the graph a second time",
        "WithHelper": "rename WithHelper.compute",
        "Slope": "give a function, or a subclass",
    }.items():
        assert cause in refusal(create, f"plain.py:{name}", width=32)
    assert option_problems("plain.py:Cached", {}) == []


@pytest.mark.slow
def test_faults_that_would_spoil_a_run_are_refused_before_it(tiny_recipe):
    for name, cause in {
        "Centred": "mixes tokens",
        "BatchNorm": "mixes tokens",
        "InAList": "neither trained nor saved",
        "by_axis_1": "write dim=-1",
    }.items():
        for family in ("gpt", "bert"):
            assert cause in refusal(plan_run, tiny_recipe(family), f"model.activation.name=plain.py:{name}")
    for name, expected in {"WithMatrix": ["the sizes are not matched"], "Noisy": [], "two_inputs": []}.items():
        with sent_to((warnings := []).append):
            check_activations(load_recipe(tiny_recipe("gpt"), [f"model.activation.name=plain.py:{name}"]))
        assert all(text in warning for text, warning in zip(expected, warnings, strict=True)), name
    assert check("plain.py:InAList", only=["state"])[1].status == "fail"
    assert [each.status for each in check("plain.py:with_constant", only=["gradient", "bf16"])[1:]] == ["note"] * 2


def test_a_functions_flops_stay_since_stored_widths_are_derived_from_them(write):
    write("def square(x):\n    return x * x\n", "square.py")
    assert flops_per_element(create("square.py:square")) == 2


@pytest.mark.slow
def test_an_edit_between_planning_and_training_is_refused(write, tiny_recipe):
    planned = plan_run(tiny_recipe("gpt"), "model.activation.name=plain.py:capped")
    write(PLAIN.replace("c=30", "c=31"), "plain.py")
    assert "was edited after" in refusal(pretrain, planned, resume=False)


def test_a_random_constant_is_the_same_in_every_process(write):
    write(f"{PLAIN}# executed anew", "again.py")
    assert create("plain.py:shifted")(torch.zeros(1)) == create("again.py:shifted")(torch.zeros(1))


def test_create_neither_reads_nor_advances_the_global_generator():
    torch.manual_seed(1)
    first = create("plain.py:ForImages", width=6)
    state = torch.manual_seed(2).get_state()
    second = create("plain.py:ForImages", width=6)
    assert torch.equal(torch.get_rng_state(), state)
    assert torch.equal(first(torch.ones(6)), second.p.flatten()) and first.p.unique().numel() == 6


@pytest.mark.parametrize(
    ("overrides", "n_sites"),
    [([], 2), (["model.d_ff=null", "model.moe={experts: 2, top_k: 1, d_expert: 8, activation_sharing: expert}"], 4)],
)
def test_a_random_initialisation_differs_by_site_and_follows_the_seed(tiny_recipe, overrides, n_sites):
    recipe = load_recipe(tiny_recipe("gpt"), ["model.activation.name=plain.py:ForImages", *overrides])

    def first_values(seed):
        sites = activation_slots(build(recipe.model, 50, 8, seed))
        return [activation.p.flatten()[0].item() for activation in sites.values()]

    assert first_values(1) == first_values(1)
    assert len({*first_values(1), *first_values(2)}) == 2 * n_sites


def test_a_random_initialisation_after_a_swap_follows_the_global_seed():
    def first_values(seed):
        torch.manual_seed(seed)
        model = nn.Sequential(*(nn.Sequential(nn.Linear(4, 8), nn.GELU(), nn.Linear(8, 4)) for _ in range(2)))
        actbench.swap(model, "plain.py:ForImages", from_scratch=True)
        return [block[1].p.flatten()[0].item() for block in model]

    assert first_values(1) == first_values(1)
    assert len({*first_values(1), *first_values(2)}) == 4


def test_only_a_random_initialisation_changes_the_name_of_a_run():
    assert code_hash("plain.py:ForImages").endswith("+seeded") and "+" not in code_hash("plain.py:SoLU")


@pytest.mark.slow
def test_a_loaded_model_knows_the_random_initialisation_of_its_run(tiny_recipe):
    run = train(tiny_recipe("gpt"), "model.activation.name=plain.py:ForImages", "seed=3", "budget.steps=1")
    initial = activation_slots(build(recipe_of(run).model, 50, 8, seed=3))
    for slot, (trained, untrained) in trained_and_untrained(load(run)).items():
        assert torch.equal(untrained.p, initial[slot].p) and torch.allclose(trained.p, untrained.p, atol=0.1)


def test_a_fixed_width_is_reported_with_what_to_change(tiny_recipe):
    recipe = tiny_recipe("gpt", model={"activation": {"name": "plain.py:OfWidth32"}})
    assert get("plain.py:SoLU").fixed_width({}) is None
    assert set(widths(load_recipe(recipe, ["model.d_ff=32"]).model).values()) == {32}
    assert "set model.d_ff=32, or take `width` in __init__" in refusal(widths, load_recipe(recipe).model)


HASHED = '''
from actbench.activations import Activation, register

SCALE = 2.0
UNUSED = 1.0

class Base(Activation):
    def compute(self, x):
        source = SCALE * x
        return source

@register("mine")
class Mine(Base):
    """Mine."""
# end
'''


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new", "is_same"),
    [
        ("SCALE * x", "(SCALE\n* x)  # a comment", True),
        ('"""Mine."""', '"""Other words."""\n    formula = "2 x"', True),
        ("UNUSED = 1.0", "UNUSED = 3.0", True),
        ("# end", "if __name__ == '__main__':\n    print(1)", True),
        ("# end", "Mine.formula = '2 x'", True),
        ("SCALE = 2.0", "SCALE = 3.0", False),
        ("SCALE * x", "SCALE + x", False),
        ('"""Mine."""', "lr_multiplier = 2.0", False),
        ("# end", "Mine.gated = False", False),
        ("# end", "setattr(Mine, 'gated', False)", False),
    ],
)
def test_the_code_hash_changes_only_with_what_the_activation_does(write, old, new, is_same):
    write(HASHED, "mine.py")
    write(HASHED.replace(old, new), "edited.py")
    assert (code_hash("edited.py:Mine") == code_hash("mine.py:mine")) == is_same


@pytest.mark.parametrize(
    "code",
    [
        "ALL = []\ndef add(g): ALL.append(g)\n@add\ndef g(x): return 2 * x\ndef f(x): return ALL[0](x)",
        "def g(x): return 2 * x\ndef f(x, kind='g'): return globals()[kind](x)",
        "class f:\n  formula = 2\n  def forward(self, x): return self.formula * x",
        "def f(x): return x\n@register('f')\nclass F:\n  def compute(self, x): return f(2 * x)",
        "@register('f')\nclass F: k = 1\n@register('f')\nclass G: k = 2",
        "if __name__ == '__main__': K = 1\nelse: K = 2\ndef f(x): return K * x",
    ],
)
def test_definitions_that_are_used_indirectly_are_hashed(code):
    assert definition_hash(code.encode(), "f") != definition_hash(code.replace("2", "3").encode(), "f")


def test_an_activation_without_a_source_file_is_refused(tiny_recipe, monkeypatch):
    cell = type("Cell", (Activation,), {"compute": lambda self, x: x.relu(), "__module__": "builtins"})
    monkeypatch.setattr(registry, "_registered", dict(registry._registered))
    registry.register("cell")(cell)
    assert "has no source file" in refusal(plan_run, tiny_recipe("gpt"), "model.activation.name=cell")


def test_a_run_named_by_the_hash_of_the_whole_file_is_still_found(tmp_path, tiny_recipe):
    recipe = load_recipe(tiny_recipe("gpt", model={"activation": {"name": "plain.py:capped"}}))
    name, earlier = names_by_identity(recipe, {"kind": "pretrain"})
    assert run_folder(tmp_path, [name, earlier]).name == name != earlier
    (tmp_path / earlier).mkdir()
    assert run_folder(tmp_path, [name, earlier]).name == earlier


def test_annotations_may_use_names_that_only_a_type_checker_imports(tmp_path):
    (tmp_path / "typed.py").write_text(
        "from typing import TYPE_CHECKING\n"
        "import torch\n"
        "if TYPE_CHECKING:\n"
        "    from torch import Tensor, nn\n"
        "def leaky(x: Tensor, slope: float = 0.5) -> Tensor:\n"
        "    return torch.where(x > 0, x, slope * x)\n"
        "class Leaky(torch.nn.Module):\n"
        "    def __init__(self, slope: float = 0.5):\n"
        "        super().__init__()\n"
        "        self.slope = slope\n"
        "    def forward(self, x: Tensor) -> Tensor:\n"
        "        return leaky(x, self.slope)\n"
        "def make_leaky(slope: float = 0.5) -> nn.Module:\n"
        "    return Leaky(slope)\n"
    )
    for name in ("leaky", "Leaky", "make_leaky"):
        activation = create(f"{tmp_path}/typed.py:{name}", slope=0.25)
        assert activation(torch.tensor([[-4.0, 2.0]])).tolist() == [[-1.0, 2.0]]
