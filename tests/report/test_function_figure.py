"""`plot activations` draws functions and their derivatives without a run."""

from pathlib import Path

import numpy as np
import pytest

from actbench.activations.describe import sample_with_derivative
from support import fake_runs
from support.commands import command

CODE = """
def f(x):
    return x.sin()

def in_place(x):
    return x.mul_(3)
"""


@pytest.mark.parametrize("name", ["raf", "poly_norm", "swiglu", "poly_norm_glu", "rbf"])
def test_the_derivative_is_the_slope_of_the_curve(name):
    graph = sample_with_derivative(name, {})
    np.testing.assert_allclose(graph.derivative[1:-1], np.gradient(graph.y, graph.x)[1:-1], atol=5e-3)
    assert np.ptp(graph.derivative) > 0.5


def test_a_users_function_has_its_exact_derivative(write):
    file = write(CODE, "mine.py")
    graph = sample_with_derivative(f"{file}:f", {})
    np.testing.assert_allclose(graph.derivative, np.cos(graph.x), atol=1e-6)
    assert set(sample_with_derivative(f"{file}:in_place", {}).derivative) == {3}


def test_the_figure_names_its_axes_and_functions(write):
    write(CODE, "mine.py")
    write(CODE, "other.py")
    command("plot", "activations", "gelu", "PolyReLU(order=2)", "swiglu", "mine.py:f", "other.py:f", "-o", "f.svg")
    drawn = Path("f.svg").read_text(encoding="utf-8")
    for text in ("input x", "f(x)", "f′(x)", "GELU", "PolyReLU (order=2)", "SwiGLU, value = 1", "other.py:f"):
        assert text in drawn


@pytest.mark.slow
def test_runs_and_functions_are_told_apart(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    run = fake_runs.pretrain(tmp_path / "runs", "raf", name="gelu-like")
    for words, is_of_run in (("gelu", True), ("gelu relu", False)):
        command("plot", "activations", *words.split(), "-o", "f.svg")
        assert ("Layer 1" in Path("f.svg").read_text(encoding="utf-8")) == is_of_run
    for words, message in {
        f"{run.id} relu": "is a run, and 'relu' an activation",
        "relu swigloo": "did you mean 'swiglu'?",
        "gelu-lik-s0": f"did you mean '{run.id}'?",
        "missing.py:f": "no such file: missing.py",
        "relu --form drift": "--form: does not apply",
        "hf:some/model": "actbench runs import-hf some/model",
    }.items():
        assert message in command("plot", "activations", *words.split(), check=2).stderr
