"""Each package imports only from the packages below it, and heavy libraries stay in few of them."""

import ast
from functools import cache
from importlib.util import resolve_name

import pytest
from conftest import ROOT

LAYERS = [  # from the lowest
    "errors", "files", "activations", "config", "store", "nn", "data", "evaluation", "training", "analysis", "report",
    "bench", "study", "cli",
]  # fmt: skip
FORBIDDEN = {
    "nn": {"store"},
    "analysis": {"training", "nn", "data", "evaluation"},
    "report": {"training", "nn", "data", "evaluation"},
}
HEAVY = {"lightning": {"training"}, "matplotlib": {"report"}, "typer": {"cli"}, "datasets": {"data", "bench"}}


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
    assert {layer for layer, _, _ in imports()} == set(LAYERS)
    for layer, place, (top, *below) in imports():
        allowed = {*LAYERS[: LAYERS.index(layer) + 1], "__version__"} - FORBIDDEN.get(layer, set())
        assert top != "actbench" or not below or below[0] in allowed, place


@pytest.mark.parametrize("library", HEAVY)
def test_a_heavy_library_stays_in_its_packages(library):
    users = {layer for layer, _, name in imports() if name[0] in (library, f"pytorch_{library}")}
    assert users <= HEAVY[library]
