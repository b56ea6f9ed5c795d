"""A package imports only from those below it, and a command only what it needs: reading the store needs no torch."""

import ast
import json
import re
import subprocess
import sys
import tomllib
from functools import cache
from graphlib import TopologicalSorter
from importlib.util import resolve_name

import pytest

from support import fake_runs
from support.paths import ROOT

LAYERS = [  # from the lowest
    "errors", "messages", "files", "activations", "experiments", "config", "store", "nn", "data",
    "evaluation", "training", "analysis", "report", "bench", "study", "trial", "verdict", "cli",
]  # fmt: skip
FORBIDDEN = {
    "nn": {"store"},
    "analysis": {"training", "nn", "data", "evaluation"},
    "report": {"training", "nn", "data", "evaluation"},
}
ANYWHERE = "legacy"  # it imports from any layer, and any layer from it
HEAVY = {"lightning": {"training"}, "matplotlib": {"report", "trial"}, "typer": {"cli"}, "datasets": {"data", "bench"}}


@cache
def imports():
    """(layer, file, imported dotted name as a list) of every import, also those inside functions."""
    rows = []
    for file in (ROOT / "actbench").rglob("*.py"):
        path = file.relative_to(ROOT).with_suffix("")
        if path.parts[1] in ("__init__", "__main__"):
            continue
        for node in ast.walk(ast.parse(file.read_text(encoding="utf-8"))):
            if isinstance(node, ast.Import):
                names = [alias.name for alias in node.names]
            elif isinstance(node, ast.ImportFrom):
                module = resolve_name("." * node.level + (node.module or ""), ".".join(path.parts[:-1]))
                names = [f"{module}.{alias.name}" for alias in node.names]
            else:
                continue
            rows += [(path.parts[1], f"{path}.py:{node.lineno}", name.split(".")) for name in names]
    return rows


def test_a_package_imports_only_from_those_below_it():
    assert {layer for layer, _, _ in imports()} == {*LAYERS, ANYWHERE}
    for layer, place, (top, *below) in imports():
        if layer == ANYWHERE:
            continue
        allowed = {*LAYERS[: LAYERS.index(layer) + 1], ANYWHERE, "__version__"} - FORBIDDEN.get(layer, set())
        assert top != "actbench" or not below or below[0] in allowed, place


DECIDING = {"verdict_on", "on_claim", "lies_within", "why_no_verdict", "holm_corrected", "paired", "welch"}


def test_only_the_analysis_tests_corrects_and_decides():
    for file in (*(ROOT / "actbench").rglob("*.py"), *(ROOT / "scripts").glob("*.py")):
        if "analysis" in file.relative_to(ROOT).parts:
            continue
        for name in imported_names(file):
            assert not name.startswith("actbench.analysis.") or name.rpartition(".")[2] not in DECIDING, (file, name)
        source = file.read_text(encoding="utf-8")
        assert not re.search(r"\bttest_", source), file


def run_time_nodes(node):
    """Yields all nodes, also inside functions, but for those under `if TYPE_CHECKING:`."""
    if isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING":
        return
    yield node
    for child in ast.iter_child_nodes(node):
        yield from run_time_nodes(child)


def imported_names(file):
    """Yields the dotted names that a file imports at run time. The last part may be a module, or a name in one."""
    for node in run_time_nodes(ast.parse(file.read_text(encoding="utf-8"))):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            assert not node.level, f"{file}:{node.lineno}: a relative import"
            yield from (f"{node.module}.{alias.name}" for alias in node.names)


@pytest.mark.slow
def test_no_files_import_each_other_in_a_circle():
    files = {}
    for file in (ROOT / "actbench").rglob("*.py"):
        parts = file.relative_to(ROOT).with_suffix("").parts
        files[".".join(parts).removesuffix(".__init__")] = file
    graph = TopologicalSorter()
    for module, file in files.items():
        for name in imported_names(file):
            if name != "actbench.__version__":  # a constant of the package, which is imported before any of its files
                graph.add(module, name if name in files else name.rpartition(".")[0])
    graph.prepare()  # raises CycleError, which names the circle


@pytest.mark.slow
@pytest.mark.parametrize("library", HEAVY)
def test_a_heavy_library_stays_in_its_packages(library):
    users = {layer for layer, _, name in imports() if name[0] in (library, f"pytorch_{library}")}
    assert users <= HEAVY[library]


TORCH = {"torch", "lightning", "torchmetrics", "transformers"}
LIGHTNING = TORCH - {"torch"}
STORE = (
    "runs list",
    "runs show A --verify",
    "runs compare A B",
    "runs export A -o a.tar",
    "runs import a.tar --runs b",
)
FIGURES = ("plot curves A -o c.svg", "plot activations A -o a.svg")
RECIPES = ("recipe check bert.yaml", "recipe show bert.yaml", "pretrain --recipe bert.yaml --dry-run")
COMMANDS = {
    "a list": ({"torch", "numpy", "yaml", "rich", "actbench.config"}, ("runs list --where seed=0",)),
    "without torch": (TORCH | {"matplotlib", "scipy", "datasets"}, (*STORE, "runs rm B --yes")),
    "without Lightning": (
        LIGHTNING | {"datasets", "torch._dynamo"},
        (*RECIPES, "activations list", "activations show raf", *FIGURES),
    ),
}
CODE = """
import json, sys
from actbench.cli.main import main
heavy, commands = json.loads(sys.argv[1])
for words in commands:
    sys.argv = ["actbench", *words.split()]
    try:
        main()
    except SystemExit as end:
        assert not end.code, (words, end.code)
    found = sorted(set(heavy) & set(sys.modules))
    assert not found, (words, found)
"""


@pytest.mark.slow
@pytest.mark.parametrize("which", COMMANDS)
def test_a_command_imports_nothing_that_it_does_not_need(tmp_path, tiny_recipe, which):
    """The commands share one process, so an import by one also fails those after it."""
    tiny_recipe("bert")
    heavy, commands = COMMANDS[which]
    a, b = (fake_runs.pretrain(tmp_path / "runs", name) for name in ("gelu", "raf"))
    fake_runs.finetune(tmp_path / "runs", a)
    fake_runs.pretrain(tmp_path / "runs", f"{fake_runs.OWN}:Cube", finished=False)
    named = [command.replace(" A", f" {a.id}").replace(" B", f" {b.id}") for command in commands]
    code = [sys.executable, "-c", CODE, json.dumps([sorted(heavy), named])]
    done = subprocess.run(code, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
def test_a_wrong_kind_of_run_is_refused_before_torch_is_imported(tmp_path):
    bert = fake_runs.pretrain(tmp_path / "runs")
    tuned = fake_runs.finetune(tmp_path / "runs", bert)
    measured = fake_runs.perplexity(tmp_path / "runs", bert)
    refusals = {
        f"plot activations {measured.id}": "has trained no model",
        f"activations shapes {measured.id}": "has trained no model",
        f"activations hinges {measured.id}": "has trained no model",
        f"activations formula {measured.id} -o found.py": "has trained no model",
        f"runs export {measured.id} --to-hf model": "has trained no model",
        f"pretrain --recipe nano/bert --from {tuned.id}": "is not a pre-training run",
        f"eval zero-shot {bert.id} --tasks piqa": "needs a GPT",
        f"generate {bert.id} word": "needs a GPT",
        f"eval perplexity {tuned.id}": "is not a pre-training run",
        f"analyze rank {tuned.id}": "is not a pre-training run",
        f"eval transfer {bert.id} --task snli --data none": "is not a fine-tuned run",
        f"eval predictions {bert.id} --data none": "is not a fine-tuned run",
    }
    code = [sys.executable, "-c", CODE.replace("not end.code", "end.code == 2"), json.dumps([["torch"], [*refusals]])]
    done = subprocess.run(code, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert all(words in line for words, line in zip(refusals.values(), done.stderr.splitlines(), strict=True))


@pytest.mark.slow
def test_activations_and_tables_can_be_imported_without_torch():
    for module, heavy in (("activations", {"torch", "numpy"}), ("report.tables.comparisons", {"torch", "matplotlib"})):
        code = f"import sys, actbench.{module}; assert not {heavy} & set(sys.modules)"
        subprocess.run([sys.executable, "-c", code], check=True)


@pytest.mark.slow
def test_a_study_can_be_planned_without_the_libraries_of_its_report():
    code = "import sys, actbench.study.estimate; assert not {'matplotlib', 'pandas', 'scipy.stats'} & set(sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True)


def test_what_names_a_run_knows_no_plan_not_even_as_a_type():
    of_names = [
        name for _, place, name in imports() if re.match(r"actbench/(training/identity|legacy/compat)\.py", place)
    ]
    assert of_names and not any("plan" in name for name in of_names)


def test_every_imported_library_is_declared():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    extras = [names for extra, names in project["optional-dependencies"].items() if extra != "dev"]
    requirements = [*project["dependencies"], *(name for names in extras for name in names)]
    declared = {re.match(r"[\w-]+", requirement)[0].replace("-", "_") for requirement in requirements}
    packages = {"PIL": "pillow", "yaml": "pyyaml", "mlflow": "mlflow_skinny"}
    for _, place, (module, *_) in imports():
        assert packages.get(module, module) in {*declared, *sys.stdlib_module_names, "actbench"}, place
