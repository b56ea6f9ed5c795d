"""Plain modules and functions of a user's file are activations as they stand, and a comment orphans no run."""

import pytest
import torch
from torch.nn import functional as F

from actbench.activations import code_hash, create, get, option_problems
from actbench.activations.check import check
from actbench.activations.loading import definition_hash
from actbench.config import load_recipe
from actbench.errors import BadInput
from actbench.training.plan import names_by_identity, plan, run_folder

PLAIN = """\
import torch
from torch import nn
from torch.nn import functional as F

class ForImages(nn.Module):
    def __init__(self, channels):
        super().__init__()
        self.p = nn.Parameter(torch.randn(1, channels, 1, 1))

    def forward(self, x):
        return self.p * x

class Normalised(nn.Module):
    def __init__(self, d_mlp):
        super().__init__()
        self.ln = nn.LayerNorm(d_mlp)

    def forward(self, x):
        return self.ln(x * F.softmax(x, dim=-1))

class OfWidth32(Normalised):
    def __init__(self):
        super().__init__(32)

class Halves(nn.Module):
    def forward(self, x):
        x, gate = x.chunk(2, dim=-1)
        return x * F.gelu(gate)

def interleaved(x, alpha: float = 1.702, limit: float = 7.0):
    gate, up = x[..., ::2].clamp(max=limit), x[..., 1::2].clamp(-limit, limit)
    return gate * torch.sigmoid(alpha * gate) * (up + 1)

def two_inputs(up, gate):
    return F.silu(gate) * up

def surrogate(x):
    smooth = F.silu(x)
    return smooth + (F.relu(x) - smooth).detach()

surrogate.surrogate_gradient = True

@torch.jit.script
def scripted(x):
    return x * torch.tanh(torch.log(1 + torch.sigmoid(x)))

class Noisy(nn.Module):
    def forward(self, x):
        return F.rrelu(x, training=self.training)

def power(x, exponent: int):
    return x**exponent

def by_axis_1(x):
    return x * x.softmax(dim=1)

def capped(x, c=30, width=2):
    return c * torch.tanh(x / width)

def leaky(x, slope: float):
    return torch.where(x > 0, x, slope * x)

def limited(x, limit: float):
    gate, value = x.chunk(2, dim=1)
    return gate.clamp(max=limit).sigmoid() * value

def top_k(x, k=16):
    return x * (x >= x.topk(k).values[..., -1:])

def centred(x):
    return x - x.mean()

class Step(torch.autograd.Function):
    surrogate_gradient = True

    @staticmethod
    def forward(ctx, x):
        return x.relu()

    @staticmethod
    def backward(ctx, grad):
        return grad.clone()

in_place = nn.SiLU(inplace=True)
module = nn.PReLU(init=0.5)
square = lambda x: x * x
TWO = 2
"""

KINDS = {
    "Normalised": lambda x: F.layer_norm(x * x.softmax(-1), x.shape[-1:]),
    "OfWidth32": lambda x: F.layer_norm(x * x.softmax(-1), x.shape[-1:]),
    "Halves": lambda gate, value: F.gelu(gate) * value,
    "interleaved": lambda gate, value: gate * torch.sigmoid(1.702 * gate) * (value + 1),
    "two_inputs": lambda gate, value: F.silu(gate) * value,
    "surrogate": torch.relu,
    "scripted": lambda x: x * x.sigmoid().log1p().tanh(),
    "Noisy": lambda x: F.leaky_relu(x, (1 / 8 + 1 / 3) / 2),
    "module": lambda x: F.leaky_relu(x, 0.5),
    "square": torch.square,
    "by_axis_1": lambda x: x * x.softmax(-1),
    "capped": lambda x: 30 * torch.tanh(x / 2),
    "top_k": lambda x: x * (x > x.median(-1, keepdim=True).values),
    "Step": torch.relu,
    "in_place": F.silu,
}


@pytest.fixture
def file(tmp_path):
    (tmp_path / "plain.py").write_text(PLAIN)
    return tmp_path / "plain.py"


@pytest.mark.parametrize("name", KINDS)
def test_each_kind_of_function_is_computed_as_it_is_written_and_passes_the_checks(file, name):
    activation = create(f"{file}:{name}", width=32).eval()
    inputs = [torch.sin(torch.arange(192.0).view(2, 3, 32) + start) for start in range(1 + activation.gated)]
    torch.testing.assert_close(activation(*inputs), KINDS[name](*inputs))
    assert activation.name == name
    assert activation.whole_row == (name in ("Normalised", "OfWidth32", "by_axis_1", "top_k"))
    assert [verdict for verdict in check(f"{file}:{name}") if verdict.status == "fail"] == []


def test_an_option_without_a_default_neither_makes_nor_hides_a_gate(file):
    assert not get(f"{file}:leaky").gated and get(f"{file}:limited").gated


def test_a_function_that_mixes_tokens_is_refused(file):
    with pytest.raises(BadInput, match="centred mixes tokens"):
        create(f"{file}:centred", width=32)


@pytest.mark.parametrize(("dim", "warnings"), [(-2, 1), (-1, 0)])
def test_a_subclass_that_mixes_tokens_trains_with_a_warning(dim, warnings, write, tiny_recipe, tmp_path):
    code = f"class Centred(Activation):\n    def compute(self, x):\n        return x - x.mean({dim}, keepdim=True)"
    file = write(f"from actbench.activations import Activation\n{code}", "mine.py").resolve()
    recipe = load_recipe(tiny_recipe("gpt"), [f"model.activation.name={file}:Centred"])
    plan(recipe, tmp_path / "runs", (said := []).append)
    assert sum("Centred mixes tokens" in message for message in said) == warnings


@pytest.mark.parametrize(("layer", "warnings"), [("BatchNorm1d(width)", 1), ("Dropout()", 0)])
def test_mixing_tokens_only_in_training_is_warned_of(layer, warnings, write, tiny_recipe, tmp_path):
    code = f"class Mine(nn.Sequential):\n    def __init__(self, width):\n        super().__init__(nn.{layer})"
    file = write(f"from torch import nn\n{code}", "mine.py").resolve()
    plan(load_recipe(tiny_recipe("gpt"), [f"model.activation.name={file}:Mine"]), tmp_path, (said := []).append)
    assert sum("Mine mixes tokens" in message for message in said) == warnings


def test_random_starts_are_alike_and_change_no_other_random_number(file):
    torch.manual_seed(1)
    first, number = create(f"{file}:ForImages", width=6), torch.rand(())
    torch.manual_seed(2)
    second = create(f"{file}:ForImages", width=6)
    x = torch.rand(2, 3, 6)
    assert torch.equal(first(x), second(x)) and first.p.unique().numel() == 6
    torch.testing.assert_close(first(x), first.p.flatten() * x)
    torch.manual_seed(1)
    assert torch.rand(()) == number


def test_options_are_those_of_the_constructor_or_of_the_function(file):
    x = torch.tensor([[2.0, -1.0]])
    torch.testing.assert_close(create(f"{file}:power", exponent=3)(x), x**3)
    assert option_problems(f"{file}:power", {}) == [("exponent", "missing", "this option is required")]
    assert option_problems(f"{file}:interleaved", {"limits": 1.0})[0][2] == "did you mean 'limit'?"
    assert "has no activation 'TWO'" in option_problems(f"{file}:TWO", {})[0][1]
    assert create(f"{file}:interleaved", limit=1.0)(5 * x, 5 * x)[0, 0] == pytest.approx(2 / (1 + 2.718282**-1.702))


def test_a_fixed_width_is_told_with_what_to_change(file, tiny_recipe):
    from actbench.nn.width import widths

    assert get(f"{file}:OfWidth32").fixed_width({}) == 32 and get(f"{file}:Normalised").fixed_width({}) is None
    recipe = tiny_recipe("gpt", model={"activation": {"name": f"{file}:OfWidth32"}})
    assert set(widths(load_recipe(recipe, ["model.d_ff=32"]).model).values()) == {32}
    with pytest.raises(BadInput, match=r"works at a width of 32 alone.*set model.d_ff=32, or take `width` in __init__"):
        widths(load_recipe(recipe).model)


USING = '''
import torch
from actbench.activations import Activation, register

SCALE = 2.0
OTHER = 1.0

def helper(x):
    source = SCALE * x
    return source

class Base(Activation):
    def compute(self, x):
        return helper(x)

@register("mine")
class Mine(Base):
    """Mine."""
'''


def test_the_code_hash_is_that_of_what_the_activation_does(tmp_path):
    file = tmp_path / "mine.py"

    def hash_of(code, name="Mine"):
        file.write_text(code)
        return code_hash(f"{file}:{name}")

    expected = hash_of(USING)
    assert hash_of(USING, "mine") == expected
    for before, after in (
        ("SCALE = 2.0", "SCALE = 2.0  # a comment"),
        ('"""Mine."""', '"""Other words."""\n    formula = "2 x"\n'),
        ("OTHER = 1.0", "OTHER = 3.0"),
        ("return helper(x)", "return helper(\n            x,\n        )"),
        ("# end", "if __name__ == '__main__':\n    print(1)"),
        ("# end", "Mine.formula = '2 x'"),
    ):
        assert hash_of((USING + "# end").replace(before, after)) == expected, after
    for before, after in (
        ("SCALE = 2.0", "SCALE = 3.0"),
        ("SCALE * x", "SCALE + x"),
        ("helper(x)\n\n@", "helper(-x)\n\n@"),
        ('"""Mine."""', "lr_multiplier = 2.0"),
        ("# end", "Mine.gated = False"),
        ("# end", "setattr(Mine, 'gated', False)"),
    ):
        assert hash_of((USING + "# end").replace(before, after)) != expected, after


@pytest.mark.parametrize(
    "code",
    [
        "ALL = []\ndef add(g): ALL.append(g)\n@add\ndef g(x): return 2 * x\ndef f(x): return ALL[0](x)",
        "def g(x): return 2 * x\ndef f(x, kind='g'): return globals()[kind](x)",
        "class f:\n  formula = 2\n  def forward(self, x): return self.formula * x",
        "if __name__ == '__main__': K = 1\nelse: K = 2\ndef f(x): return K * x",
    ],
)
def test_what_an_activation_uses_indirectly_counts_for_its_hash(code):
    assert definition_hash(code.encode(), "f") != definition_hash(code.replace("2", "3").encode(), "f")


def test_a_run_that_an_earlier_version_named_is_found(tmp_path, tiny_recipe):
    (tmp_path / "mine.py").write_text(USING)
    recipe = load_recipe(tiny_recipe("gpt", model={"activation": {"name": f"{tmp_path}/mine.py:Mine"}}))
    name, earlier = names_by_identity(recipe, {"kind": "pretrain"})
    assert run_folder(tmp_path, [name, earlier]).name == name != earlier
    (tmp_path / earlier).mkdir()
    assert run_folder(tmp_path, [name, earlier]).name == earlier
