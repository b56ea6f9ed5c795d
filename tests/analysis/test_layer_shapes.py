"""The test of whether learned shapes differ by layer."""

import json

import numpy as np
import pytest

from actbench.analysis.layer_shapes import layer_effect
from support import fake_runs
from support.rows import judged

X = np.linspace(-3, 3, 61)


def of_six_seeds(*layers):
    """The layers' curves, each with its own noise of a twentieth of its size."""
    curves = np.array([layers] * 6)
    return curves + np.random.default_rng(0).normal(size=curves.shape) * curves.std(-1, keepdims=True) / 20


def test_different_shapes_have_the_least_p_that_the_seeds_allow():
    effect = layer_effect(of_six_seeds(X, X**2))
    assert effect.share > 0.99 and effect.p_value == pytest.approx(2 / 2**6)


def test_scale_and_offset_are_no_shape():
    effect = layer_effect(of_six_seeds(np.tanh(X), 5 * np.tanh(X) + 2))
    assert effect.share < 0.2 and effect.p_value > 0.05


@pytest.mark.slow
def test_the_orders_of_a_deep_model_are_sampled():
    assert layer_effect(of_six_seeds(*[X, X**2] * 6)).p_value < 0.001
    assert layer_effect(of_six_seeds(*[X] * 12)).p_value > 0.05


@pytest.mark.parametrize("curve", [np.tanh(X), 0 * X])
def test_frozen_or_flat_functions_do_not_differ(curve):
    assert layer_effect(np.array([[curve] * 2] * 6))[:2] == (0, 1)


def test_a_claim_about_shapes_needs_a_function_that_learns(tmp_path):
    def verdict(activation, some):
        return judged(some, activation=activation, about="shapes").verdict

    runs = fake_runs.pairs(tmp_path, layers=2, steps=5)
    assert verdict("raf", runs) == "not supported"
    for run in runs[6:]:
        file = run.folder / "activations.json"
        recorded = json.loads(file.read_text())
        recorded["slots"][1]["final"]["numerator"] = [0, 0, 1, 0, 0, 0]
        file.write_text(json.dumps(recorded))
        fake_runs.reseal(run)
    assert verdict("raf", runs) == "supported"
    assert verdict("raf", runs[:7]) == verdict("gelu", runs) == "cannot be judged"
