"""Activations are found, made and refused by name: actbench's own, a user's file, and those of installed packages."""

from __future__ import annotations

import json
import random
import re
import subprocess
import sys
import tomllib
from typing import Annotated, Literal

import pytest
import torch
from conftest import ROOT, refusal
from pydantic import Field

from actbench.activations import (
    Activation,
    available,
    clashes,
    code_hash,
    create,
    distribution,
    get,
    option_problems,
    registry,
    source_file,
)
from actbench.activations.options import typed
from actbench.errors import BadInput

CATALOGUE = [
    "apl", "geglu", "gelu", "glu", "leaky_relu", "leaky_relu2", "mish", "poly_norm", "poly_norm_glu", "poly_prelu",
    "poly_relu", "poly_relu_norm", "polycom", "prelu", "raf", "rbf", "reglu", "relu", "relu2", "sigmoid", "silu",
    "splash", "srelu", "swiglu", "swish_beta", "tanh", "xielu",
]  # fmt: skip


def test_the_catalogue_is_available_by_its_names():
    assert set(CATALOGUE) <= set(available()) and available() == sorted(available())
    assert all(get(name).name == name and distribution(name) is None for name in CATALOGUE)
    assert code_hash("gelu") is None and clashes() == {} and source_file("gelu") is None


def test_a_bad_name_or_option_is_told_with_the_nearest():
    for name, options, message in (
        ("gellu", {}, "unknown activation 'gellu' (did you mean 'gelu'?)"),
        ("zzz", {}, "known: apl, geglu, gelu"),
        ("mine:Cube", {}, "unknown activation 'mine:Cube'"),
        ("raf", {"degree": (5, 4)}, "raf.degree: unknown option (did you mean 'degrees'?)"),
        ("relu", {"slope": 0.1}, "relu.slope: unknown option (this activation has no options)"),
        ("poly_norm", {"order": 0}, "poly_norm.order: input should be greater than or equal to 1, not 0"),
        ("swish_beta", {"sharing": 4}, "4 groups do not divide a width of 6"),
    ):
        assert message in refusal(create, name, width=6, **options) and option_problems(name, options, 6)


class Taker(Activation):
    """Takes one option of each kind."""

    def __init__(
        self,
        count: Annotated[int, Field(ge=1)] = 3,
        real: float = 0.5,
        yes: bool = False,
        word: Literal["rms", "l2"] = "rms",
        pair: tuple[int, int] = (5, 4),
        many: list[float] | None = None,
        nested: tuple[tuple[float, ...], ...] = (),
        either: Literal["layer", "channel"] | int = "layer",
        foreign: torch.Tensor | None = None,
        width: int | None = None,
    ):
        super().__init__()

    def compute(self, x):
        return x


def test_options_are_as_strict_as_recipes():
    for options, message in (
        ({"count": "3"}, "count: input should be a valid integer, not '3'"),
        ({"count": 3.0}, "count: input should be a valid integer, not 3.0"),
        ({"count": True}, "count: input should be a valid integer, not True"),
        ({"real": "0.5"}, "real: input should be a valid number, not '0.5'"),
        ({"yes": 1}, "yes: input should be a valid boolean, not 1"),
        ({"word": "l1"}, "word: input should be 'rms' or 'l2', not 'l1'"),
        ({"pair": 5}, "pair: input should be a list, not 5"),
        ({"many": [1, "2"]}, "many: input should be a valid number, not '2'"),
        ({"either": "both"}, "either: input should be 'layer' or 'channel', or a valid integer, not 'both'"),
        ({"foreign": 1}, "foreign: no recipe can give a value of its type (leave it out)"),
        ({"width": 4}, "width: unknown option"),
        ({"real": torch.ones(())}, "options are text, numbers, true, false, lists and mappings"),
    ):
        assert refusal(typed, Taker, options).startswith(message)
    several = refusal(typed, Taker, {"count": "3", "either": "both", "nope": 1})
    assert [line.partition(":")[0] for line in several.splitlines()] == ["count", "either", "nope"]


def test_lists_stand_for_tuples_and_whole_numbers_for_floats():
    checked = typed(Taker, {"real": 2, "pair": [3, 2], "many": (1, 2.5, 0.1), "nested": [[1], [2.5]]})
    assert checked == {"real": 2.0, "pair": (3, 2), "many": [1.0, 2.5, 0.1], "nested": ((1.0,), (2.5,))}
    assert isinstance(checked["real"], float)


def test_making_an_activation_draws_no_random_number():
    before = torch.get_rng_state(), random.getstate()
    assert option_problems("poly_norm", json.loads('{"order": 2}')) == [] and create("raf") is not None
    assert torch.equal(torch.get_rng_state(), before[0]) and random.getstate() == before[1]


CUBE = '''
import torch
from actbench.activations import Activation, register

@register("{name}")
class Cube(Activation):
    """A cube."""

    def __init__(self, scale: float = 1.0):
        super().__init__()
        self.scale = torch.nn.Parameter(torch.tensor(scale))

    def compute(self, x):
        return self.scale * x**3
'''


def test_one_file_with_one_decorated_class_is_a_plug_in_and_is_read_anew(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "dont_write_bytecode", False)  # Python tells what it compiled by a file's size and second
    path, x = tmp_path / "cube.py", torch.linspace(-2, 2, 9)
    path.write_text(CUBE.format(name="own_cube"), encoding="utf-8")
    for name in (f"{path}:Cube", f"{path}:own_cube"):
        assert torch.equal(create(name, scale=2.0)(x), 2 * x**3) and source_file(name) == path
    assert create(f"{path}:Cube")(x.bfloat16()).dtype == torch.bfloat16
    assert option_problems(f"{path}:Cube", {"scales": 1}) == [("scales", "unknown option", "did you mean 'scale'?")]
    first = create(f"{path}:Cube")
    path.write_text(path.read_text().replace("x**3", "x**5"), encoding="utf-8")
    two = torch.tensor(2.0)
    assert (first(two).item(), create(f"{path}:Cube")(two).item()) == (8.0, 32.0)


def test_a_bad_file_is_told_with_its_name(tmp_path):
    for i, (content, attribute, message) in enumerate(
        (
            (None, "Cube", "no such file"),
            ("def broken(:\n", "Cube", "SyntaxError"),
            ("\nraise RuntimeError('boom')\n", "Cube", "mine0.py:2: RuntimeError: boom"),
            ("import nowhere\n", "Cube", "No module named 'nowhere' (the file must stand alone)"),
            ("class Cube: pass\n", "Cube", "has no activation 'Cube'"),
            (CUBE.format(name="a_cube"), "Cub", "has no activation 'Cub' (did you mean 'Cube'?)"),
            (CUBE.format(name="gelu"), "Cube", "an activation named 'gelu' is already registered"),
            ("from actbench.activations import Activation\n", "Activation", "has no activation 'Activation'"),
        )
    ):
        path = tmp_path / f"mine{i}.py"
        if content is not None:
            path.write_text(content, encoding="utf-8")
        text = refusal(get, f"{path}:{attribute}")
        assert message.replace("mine0", f"mine{i}") in text and str(path) in text
        assert option_problems(f"{path}:{attribute}", {})[0][0] == "name"


def test_an_activation_that_would_not_train_at_the_width_of_its_slot_is_told_before(tmp_path):
    start = "from __future__ import annotations; import torch; from actbench.activations import Activation"
    for i, (body, message) in enumerate(
        (
            ("def forward(self, x): return x", "Mine has no compute(self, x)"),
            ("def compute(self, x): return x.double()", "into torch.float64"),
            ("def compute(self, x): return x[:1]", "into (1, 101); it must keep it"),
            ("def compute(self, x): return x[..., :100]", "into (2, 100); it must keep it"),
            ("def compute(self, x): return x.nonsense()", "mine4.py:4: AttributeError: "),
            ("def __init__(self, a: Missing = 1): super().__init__()", "options: name 'Missing' is not defined"),
        )
    ):
        file = tmp_path / f"mine{i}.py"
        file.write_text(f"{start}\n\nclass Mine(Activation):\n    {body}\n")
        [(key, text, _)] = option_problems(f"{file}:Mine", {}, 101)
        assert key == "name" and message in text


def test_importing_the_package_imports_no_torch_and_a_published_start_no_scipy():
    code = "import actbench.activations as a, sys; assert not {'torch', 'numpy'} & set(sys.modules); "
    code += "a.create('raf'); assert 'scipy' not in sys.modules"
    subprocess.run([sys.executable, "-c", code], check=True)


PLUG_IN = """
from actbench.activations import Activation
class Cube(Activation):
    def compute(self, x):
        return x * x * x
"""


def install(folder, name, points, module=PLUG_IN, version="1.2"):
    """What pip leaves of a distribution: a module and its metadata."""
    (folder / f"{name}.py").write_text(module)
    info = folder / f"{name}-{version}.dist-info"
    info.mkdir(exist_ok=True)
    (info / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n")
    lines = "\n".join(f"{key} = {value}" for key, value in points.items())
    (info / "entry_points.txt").write_text(f"[actbench.activations]\n{lines}\n")


@pytest.fixture
def site(tmp_path, monkeypatch):
    """A folder of installed distributions, on this process's path too."""
    folder = tmp_path / "site"
    folder.mkdir()
    monkeypatch.syspath_prepend(folder)
    registry.plugins.cache_clear()
    yield folder
    registry.plugins.cache_clear()
    for module in ("cubes", "dice", "torn"):
        sys.modules.pop(module, None)


def test_a_plug_in_is_known_by_the_name_of_its_entry_point(site, monkeypatch):
    install(site, "cubes", {"cube": "cubes:Cube", "gelu": "cubes:Cube"})
    install(site, "torn", {"torn": "torn:Cube"})
    (site / "torn-1.2.dist-info" / "entry_points.txt").write_text("[actbench.activations]\nno equals sign\n")
    again = site.parent / "again"  # found on the path twice
    again.mkdir()
    install(again, "cubes", {"cube": "cubes:Cube"})
    monkeypatch.syspath_prepend(again)
    assert "cube" in available() and "torn" not in available() and distribution("cube") == "cubes 1.2"
    assert create("cube").compute(2) == 8 and code_hash("cube") is not None
    assert get("gelu").__name__ == "GELU" and distribution("gelu") is None and clashes() == {"gelu": "cubes 1.2"}


@pytest.mark.parametrize(
    ("value", "module", "message"),
    [
        ("torn:Cube", "import nothing_of_this_name", "ModuleNotFoundError: No module named 'nothing_of_this_name'"),
        ("torn:Cube", "raise SystemExit('no licence')", "SystemExit: no licence"),
        ("torn:Cub", PLUG_IN, "AttributeError: module 'torn' has no attribute 'Cub'"),
        ("torn:VALUE", "VALUE = 3", "torn:VALUE is not a subclass of actbench.activations.Activation"),
    ],
)
def test_a_broken_plug_in_is_told_with_its_distribution(site, value, module, message):
    install(site, "torn", {"torn": value}, module)
    text = refusal(get, "torn")
    assert "activation 'torn' of torn 1.2 does not load" in text and message in text


def test_a_name_offered_twice_is_refused(site):
    install(site, "cubes", {"cube": "cubes:Cube"})
    install(site, "dice", {"cube": "dice:Cube"}, version="3")
    with pytest.raises(BadInput, match=r"'cube' is offered by (cubes 1\.2 and dice 3|dice 3 and cubes 1\.2)"):
        get("cube")


def test_commands_list_plug_ins_and_go_on_past_broken_ones(installed, site):
    """Also the example of the docs, installed as they say."""
    page = (ROOT / "docs" / "your-own-activation.md").read_text()
    project = tomllib.loads(re.findall(r"```toml\n(.*?)```", page, flags=re.DOTALL)[0])["project"]
    code = next(text for text in re.findall(r"```python\n(.*?)```", page, re.DOTALL) if text.startswith("# mine.py"))
    install(site, "mine", project["entry-points"]["actbench.activations"], code, project["version"])
    install(site, "cubes", {"cube": "cubes:Cube", "gelu": "cubes:Cube"})
    install(site, "torn", {"torn": "torn:Cube"}, "import nothing_of_this_name")
    done = installed("activations", "list", "--json", check=0, PYTHONPATH=f"{site}:{ROOT}")
    rows = {row["name"]: row for row in json.loads(done.stdout)["activations"]}
    assert set(CATALOGUE) <= set(rows) and rows["swiglu"]["gated"]
    assert rows["cube"]["from"] == "cubes 1.2" and rows["gelu"]["from"] is None and "torn" not in rows
    assert rows["cube"]["flops_per_element"] == 2 and rows["poly_norm"]["coefficients"] == 4
    assert rows["softcube"]["from"] == "mine 1.0" and rows["softcube"]["coefficients"] == 1
    assert "left out: activation 'torn' of torn 1.2 does not load: ModuleNotFoundError" in done.stderr
    assert "left out: the 'gelu' of cubes 1.2: actbench has an activation of that name" in done.stderr
