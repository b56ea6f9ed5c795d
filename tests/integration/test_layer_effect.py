"""The manual's test of whether learned shapes differ by layer."""

import numpy as np
import pytest
from raft_tables import layer_effect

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
