"""A run keeps the files that its activation needs and is named by them, or it is refused before training."""

import importlib
import json
import shutil
import sys
from pathlib import Path

import pytest
import torch

from actbench.activations import code_hash, create
from actbench.activations.custom import source_hash
from actbench.activations.custom.source_hash import definition_hash
from actbench.evaluation.load import load, recipe_of
from actbench.legacy.compat import recorded_code
from actbench.nn.build import activation_slots
from actbench.store import Run, RunWriter
from actbench.store.archive import export, import_archive
from support.commands import command
from support.faults import flip_a_bit, refusal
from support.pretraining import plan_run, train
from support.toy_finetuning import finetuned

HEAD = "import json, os, sys\nfrom pathlib import Path\nimport torch\nfrom torch import nn\n"
READS = f"""{HEAD}
class f(nn.Module):
    def __init__(self, start="two"):
        super().__init__()
        try:
            self.k = json.load(open(%s))
        except OSError:
            self.k = 7

    def forward(self, x):
        return self.k * x
"""
BESIDE = READS % 'Path(__file__).with_name(f"{start}.json")'
USES_K = "\ndef f(x): return K * x"
PROJECTS = {  # the activation is 2 x; the last file holds the 2
    "data beside the code": {"own/act.py": BESIDE, "own/two.json": "2"},
    "data in the working directory": {"act.py": READS % '"two.json"', "two.json": "2"},
    "data above the code": {"own/act.py": READS % 'Path(__file__).parents[1] / "data/k"', "data/k": "2"},
    "data read by numpy at the top": {
        "act.py": f"import numpy\nK = float(numpy.loadtxt(__file__[:-2] + 'txt')){USES_K}", "act.txt": "2",
    },
    "a neighbour": {"own/act.py": f"from helpers import K{USES_K}", "own/helpers.py": "K = 2"},
    "an optional neighbour": {
        "act.py": f"try:\n  from helpers import K\nexcept ImportError:\n  K = 7{USES_K}", "helpers.py": "K = 2",
    },
    "a relative import": {"own/act.py": f"from .helpers import K{USES_K}", "own/helpers.py": "K = 2"},
    "a package": {
        "src/pkg/nn/act.py": f"from ..util import K{USES_K}", "src/pkg/__init__.py": "", "src/pkg/nn/__init__.py": "",
        "src/pkg/util.py": "from pkg.constants import K", "src/pkg/constants.py": "K = 2",
    },
    "a package with a module of its name": {
        "pkg/pkg.py": f"from pkg.k import K{USES_K}", "pkg/__init__.py": "from pkg.pkg import f", "pkg/k.py": "K = 2",
    },
    "a neighbour with its folder's name": {
        "pkg/act.py": f"from pkg import K{USES_K}", "pkg/__init__.py": "", "pkg/pkg.py": "K = 2",
    },
    "a project without packages": {"own/act.py": f"from lib.util import K{USES_K}", "lib/util.py": "K = 2"},
    "an addition to the path": {
        "a/own/act.py": f"{HEAD}sys.path.insert(0, str(Path(__file__).parents[1] / 'lib'))\nfrom util import K{USES_K}",
        "a/lib/util.py": "K = 2",
    },
}  # fmt: skip


@pytest.fixture
def project(tmp_path, monkeypatch):
    """Writes files into a new working directory, and returns the name of the activation `f` in the first."""
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")

    def write_files(files):
        for name, text in files.items():
            Path(name).parent.mkdir(parents=True, exist_ok=True)
            Path(name).write_text(text)
        return f"{next(iter(files))}:f"

    return write_files


def slope_of(run):
    return activation_slots(load(run))["layers.0"](torch.ones(1, 64))[0, 0].item()


@pytest.mark.slow
@pytest.mark.parametrize("kind", PROJECTS)
def test_the_files_that_it_needs_name_the_run_and_come_along(kind, project, tiny_recipe, tmp_path, monkeypatch):
    files, path_before = PROJECTS[kind], list(sys.path)
    name = project(files)
    run = train(tiny_recipe("gpt"), f"model.activation.name={name}", "budget.steps=1")
    last = list(files)[-1]
    project({last: files[last].replace("2", "3.0")})
    assert create(name)(torch.ones(1)) == 3
    assert plan_run(tiny_recipe("gpt"), f"model.activation.name={name}", "budget.steps=1").folder != run.folder
    assert slope_of(run) == 2
    monkeypatch.chdir(tmp_path)
    shutil.rmtree("project")
    assert slope_of(Run(shutil.copytree(run.folder, tmp_path / "moved" / run.id))) == 2
    assert sys.path == path_before and not list(run.folder.rglob("__pycache__"))


@pytest.mark.slow
@pytest.mark.parametrize("name", ["own/act.py:f", "pkg.acts:f", "pkg.acts.f"])
def test_own_code_elsewhere_on_the_path_comes_along(name, project, tiny_recipe, monkeypatch):
    package = {"src/pkg/__init__.py": "", "src/pkg/acts.py": f"from pkg.k import K{USES_K}", "src/pkg/k.py": "K = 2"}
    project({"own/act.py": "from pkg.acts import f", **package})
    monkeypatch.syspath_prepend(Path.cwd() / "src")
    monkeypatch.setitem(sys.modules, "pkg", importlib.import_module("pkg"))  # as in a notebook
    run = train(tiny_recipe("gpt"), f"model.activation.name={name}", "budget.steps=1")
    project({"src/pkg/k.py": "K = 3.0"})
    assert create(name)(torch.ones(1)) == 3
    assert plan_run(tiny_recipe("gpt"), f"model.activation.name={name}", "budget.steps=1").folder != run.folder
    assert slope_of(run) == 2
    assert code_hash(recipe_of(run).model.activation.name) == run.info["code"]["layers.0"]
    monkeypatch.undo()
    del sys.modules["pkg"]


@pytest.mark.slow
def test_what_a_package_exports_from_a_module_of_its_name_is_trained(project, tiny_recipe, monkeypatch):
    project(PROJECTS["a package with a module of its name"])
    monkeypatch.syspath_prepend(Path.cwd())
    try:
        assert slope_of(train(tiny_recipe("gpt"), "model.activation.name=pkg:f", "budget.steps=1")) == 2
    finally:
        for module in ("pkg", "pkg.pkg", "pkg.k"):
            sys.modules.pop(module, None)


def test_own_code_elsewhere_on_the_path_that_is_imported_at_a_call_is_refused(project, tiny_recipe, monkeypatch):
    name = project({"act.py": "def f(x):\n  from late import K\n  return K * x", "src/late.py": "K = 2"})
    monkeypatch.syspath_prepend(Path.cwd() / "src")
    assert "imports late only when" in refusal(plan_run, tiny_recipe("gpt"), f"model.activation.name={name}")
    del sys.modules["late"]


@pytest.mark.slow
def test_the_files_of_an_option_come_along_and_comments_do_not_count(project):
    name = project({"act.py": BESIDE + "import helpers", "helpers.py": "K = 1", "two.json": "2", "five.json": "5"})
    by_default, with_option = code_hash(name), code_hash(name, options={"start": "five"})
    project({"five.json": "5.5", "helpers.py": "K = 1  # one"})
    assert code_hash(name) == by_default and code_hash(name, options={"start": "five"}) != with_option
    assert "a run stores a copy of act.py, helpers.py, two.json" in command("activations", "check", name).stdout


@pytest.mark.slow
def test_a_fine_tuned_run_keeps_the_files_too(project, tiny_recipe, tmp_path):
    name = project(PROJECTS["data beside the code"])
    parent = train(tiny_recipe("bert"), f"model.activation.name={name}", "budget.steps=1")
    run = finetuned(parent, tmp_path / "runs", epochs=1)
    assert sorted(path.name for path in run.folder.glob("activation-*/*")) == ["act.py", "two.json"]


@pytest.mark.slow
def test_kept_files_are_verified_archived_and_not_run_without_trust(project, tiny_recipe, tmp_path):
    name = project(PROJECTS["data beside the code"])
    run = train(tiny_recipe("gpt"), f"model.activation.name={name}", "budget.steps=1")
    export([run], tmp_path / "runs.tar")
    import_archive(tmp_path / "runs.tar", tmp_path / "theirs")
    theirs = Run(tmp_path / "theirs" / run.id)
    assert "not allowed to run" in refusal(load, theirs)
    command("runs", "trust", theirs.folder)
    assert slope_of(theirs) == 2
    command("plot", "activations", theirs.folder, "-o", "curves.svg")
    (data,) = theirs.folder.glob("activation-*/two.json")
    seal = RunWriter(theirs.folder).file_hashes()
    flip_a_bit(data)
    assert "two.json: changed since the last checkpoint" in refusal(RunWriter(theirs.folder).check_hashes, seal)
    assert "two.json: damaged" in refusal(load, theirs)
    data.unlink()
    assert "two.json: this file" in refusal(load, theirs)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("code", "cause"),
    [
        (READS % '"FOLDER/two.json"', "it reads two.json by a path that does not move with the code"),
        (f"{HEAD}K = 2 if os.path.exists('two.json') else 7{USES_K}", "differs from the original in its output"),
        (f"{HEAD}K = os.path.getsize('two.json'){USES_K}", "a copy of its files fails: act.py:5: FileNotFoundError"),
        (f"{HEAD}K = float(os.environ.get('SLOPE_OF_F', 7)){USES_K}", "make SLOPE_OF_F an option"),
        (f"{HEAD}K = float(os.environ.get('K', 7)){USES_K}", "make K an option"),
        (READS % 'Path(__file__).with_name(".two.json")', "it needs .two.json, and hidden files are not copied"),
    ],
    ids=["absolute path", "fallback", "unseen file", "environment", "one letter", "hidden file"],
)
def test_what_cannot_come_along_is_refused_before_training(code, cause, project, tiny_recipe, monkeypatch):
    monkeypatch.setenv("SLOPE_OF_F", "2")
    monkeypatch.setenv("K", "2")
    name = project({"act.py": code.replace("FOLDER", str(Path.cwd())), "two.json": "2", ".two.json": "2"})
    assert cause in refusal(plan_run, tiny_recipe("gpt"), f"model.activation.name={name}")


@pytest.mark.parametrize(
    "call",
    [
        "self.a = nn.Parameter(torch.ones(())) if self.a is None else self.a",
        "self.a = nn.Parameter(torch.ones(()))",
        "self.register_buffer('a_max', x.detach().amax() * 0)",
        "x = self.lazy(x)",
    ],
)
def test_a_tensor_that_is_made_at_a_call_is_refused(call, project):
    lazy = "nn.LazyLinear(width)" if "lazy" in call else "None"
    constructor = f"  def __init__(self, width):\n    super().__init__()\n    self.a, self.lazy = None, {lazy}\n"
    name = project(
        {"act.py": f"{HEAD}class f(nn.Module):\n{constructor}  def forward(self, x):\n    {call}\n    return x"}
    )
    assert "too late to be trained or loaded: create it in __init__" in refusal(create, name, width=4)


USES_W = "import torch\nW = torch.ones(1)\ndef f(x): return W * x\n"


@pytest.mark.parametrize(
    "code",
    [
        USES_W + "_ = torch.nn.init.constant_(W, 2)",
        USES_W + "filled = W.fill_(2)",
        USES_W + "V = W\nV[0] = 2",
        USES_W + "V = U = W\nU *= 2",
        USES_W + "def fill(k): W.fill_(k)\ndone = fill(2)",
        USES_W + "def g(a=W.fill_(2)): pass",
        USES_W + "class Setup:\n  done = W.fill_(2)",
        "K = 1\ndef put(k):\n  global K\n  K = k\ndone = put(2)" + USES_K,
        "class f: k = 1\nAlias = f\nAlias.k = 2",
        "class f: k = 1\ndone = setattr(f, 'k', 2)",
        "K = 1\nother = (K := 2)" + USES_K,
        "import torch\ngenerator = torch.manual_seed(2)\nK = torch.randn(())" + USES_K,
        "import torch\ng = torch.manual_seed(2)\nclass f: W = torch.randn(3)",
        "import torch\ng = torch.manual_seed(2)\ndef f(x, W=torch.randn(3)): return W * x",
    ],
)
def test_a_statement_that_changes_the_activation_in_passing_is_hashed(code):
    assert definition_hash(code.encode(), "f") != definition_hash(code.replace("2", "3").encode(), "f")


@pytest.mark.parametrize(
    "code",
    [
        USES_W + "def g(x): return 2 * W * x",
        USES_W + "g = lambda x: f(2 * x)",
        USES_W + "other = torch.nn.LeakyReLU(2)",
        "import torch\nother = torch.nn.LeakyReLU(2)\nf = lambda x: torch.sin(x)",
        "K = 1" + USES_K + "\ny = f(2)\nL = max(K, 2)",
        "class f: k = 1\nclass G(f): k = 2\ninstance = f(2)",
    ],
)
def test_other_activations_and_harmless_examples_are_not_hashed(code):
    assert definition_hash(code.encode(), "f") == definition_hash(code.replace("2", "3").encode(), "f")


@pytest.mark.slow
def test_a_run_whose_hash_overlooked_a_statement_is_found_by_the_code_that_it_kept(project, tiny_recipe, monkeypatch):
    def folder_for(line):
        name = project({"act.py": USES_W + line})
        return plan_run(tiny_recipe("gpt"), f"model.activation.name={name}", "budget.steps=1").folder

    with monkeypatch.context() as overlooking:
        overlooking.setattr(source_hash, "_with_side_effects", lambda *_: set())
        name = project({"act.py": USES_W + "_ = W.fill_(2)"})
        stored = train(tiny_recipe("gpt"), f"model.activation.name={name}", "budget.steps=1")
    definition_hash.cache_clear()
    assert folder_for("_ = W.fill_(2)  # as before") == stored.folder
    assert folder_for("_ = W.fill_(3)") != stored.folder
    assert folder_for("") != stored.folder  # its hash is the one that the stored run is named by


@pytest.mark.slow
def test_a_run_in_fp32_is_kept_apart_from_a_stored_one_in_the_dtype_of_its_code(project, tiny_recipe):
    code = f"{HEAD}torch.set_default_dtype(torch.float64)\nK = 2{USES_K}"
    run = train(tiny_recipe("gpt"), f"model.activation.name={project({'act.py': code})}", "budget.steps=1")
    stored = dict.fromkeys(run.info["code"], definition_hash(code.encode(), "f"))
    assert recorded_code(run.recipe, run.info["code"], run.folder) == run.info["code"] != stored
    assert recorded_code(run.recipe, stored, run.folder) == stored


def test_a_neighbour_that_is_imported_at_a_call_is_refused(project, tiny_recipe, monkeypatch):
    name = project({"act.py": "def f(x):\n  from late import K\n  return K * x", "late.py": "K = 2"})
    assert "import the modules of your project at the top" in refusal(create, name)
    monkeypatch.syspath_prepend(Path.cwd())  # as with python -m
    assert "a copy of its files fails" in refusal(plan_run, tiny_recipe("gpt"), f"model.activation.name={name}")
    del sys.modules["late"]


@pytest.mark.slow
def test_a_file_that_cannot_be_executed_twice_in_a_process_trains(project, tiny_recipe):
    once = "import torch\nLIBRARY = torch.library.Library('once_only', 'DEF')\n"
    name = project({"act.py": f"{once}from helpers import K{USES_K}", "helpers.py": "K = 2"})
    run = train(tiny_recipe("gpt"), f"model.activation.name={name}", "budget.steps=1")
    assert sorted(path.name for path in run.folder.glob("activation-*/*")) == ["act.py", "helpers.py"]


@pytest.mark.slow
def test_modules_of_a_project_can_be_compiled_and_registered(project):
    helpers = "import torch\nK = 2\ndef double(x): return K * torch.relu(x)"
    registers = "from actbench.activations import Activation, register\n@register('twice')\nclass f(Activation):\n  "
    compute = "def compute(self, x): return helpers.double(x)\nimport helpers"
    name = project({"act.py": "from inner import f", "inner.py": registers + compute, "helpers.py": helpers})
    assert torch.compile(create(name), fullgraph=True, backend="eager")(torch.ones(1)) == 2
    torch.compiler.reset()
    assert not {"inner", "helpers"} & set(sys.modules) and "unknown activation" in refusal(create, "twice")
    assert json.loads(command("activations", "show", name, "--json").stdout)["curve"]["y"][-1] == 8
