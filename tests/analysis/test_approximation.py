"""Fits of smooth functions: slopes of synthetic power laws, known approximations, matched sizes, and stored results."""

import json
import math
from functools import partial

import numpy as np
import pytest
import torch

from actbench.activations import available
from actbench.analysis.approximation import TARGETS, Fit, Network, fit, fit_once, stored_fits, width_of
from actbench.config.approximation import ApproximationSection
from actbench.messages import sent_to
from actbench.report.approximation import approximation_table, plot_approximation
from support.faults import refusal


def test_a_power_law_gives_its_slope_over_seeds_without_exact_fits(tmp_path):
    slopes = {"0": -1.9, "1": -2.0, "2": -2.1}
    errors = {size: {seed: size**slope for seed, slope in slopes.items()} for size in (16, 32, 64)}
    errors[128] = dict.fromkeys(slopes, 9e-7)
    fits = [Fit("square", "relu", size, size // 3, size, by_seed, by_seed) for size, by_seed in errors.items()]
    rate = approximation_table(fits).rows[0].values
    half = 4.302653 * 0.1 / math.sqrt(3)  # t of 2 degrees of freedom at 97.5 %, and the sd of the three
    assert rate["slopes"] == pytest.approx(slopes) and rate["exact_from"] == 128
    assert [each["largest"] for each in rate["fits"]] == [each.largest for each in fits]
    assert rate["slope_interval_95"] == pytest.approx((-2 - half, -2 + half), rel=1e-5)
    assert approximation_table(fits[2:]).rows[0].values["slope"] is None
    plot_approximation(fits, tmp_path / "a.svg")
    assert "ReLU" in (tmp_path / "a.svg").read_text(encoding="utf-8")


@pytest.mark.parametrize(("activation", "parameters"), [("relu", 13), ("poly_relu", 17), ("raf", 23), ("swiglu", 22)])
def test_networks_have_as_many_parameters_as_whole_units_allow(activation, parameters):
    """Three units on two inputs have 6 + 3 parameters in (twice if gated), 3 + 1 out, and the coefficients."""
    assert Network(activation, 3, 2).size == parameters
    width = width_of(activation, 50, 2)
    assert Network(activation, width, 2).size <= 50 < Network(activation, width + 1, 2).size


def test_the_network_is_the_formula_and_starts_the_same_whatever_the_activation():
    parameters = torch.tensor([[1.0, -1.0, 0.5, 0.25, 3.0, 5.0, 0.125]], dtype=torch.float64)
    x = torch.tensor([[-0.25]], dtype=torch.float64)
    assert Network("relu", 2, 1).predict(parameters, x).item() == 3 * 0.25 + 5 * 0.5 + 0.125
    relu, poly = Network("relu", 4, 2), Network("poly_relu", 4, 2)
    assert torch.equal(relu.initial_parameters(3), poly.initial_parameters(3)[: relu.size])
    assert not torch.equal(relu.initial_parameters(3), relu.initial_parameters(4))


def test_every_activation_can_be_fitted():
    x = torch.linspace(-1, 1, 20, dtype=torch.float64)[:, None]
    for activation in set(available()) - {"topk_geglu"}:  # of four units, none lies above its cut-off
        network, y = Network(activation, 4, 1), TARGETS["sine"].function(x)
        initial = network.initial_parameters(0)[None]
        before, after = ((network.predict(p, x) - y).square().mean() for p in (initial, fit(network, initial, x, y, 1)))
        assert after < before, activation


def test_poly_relu_fits_the_square_relu_stays_above_its_bound_and_fits_are_stored(tmp_path, monkeypatch):
    """np.interp through points that are 1 / (2 N^2) below x^2 is the best function of N linear pieces."""
    knots, x = np.linspace(-1, 1, 6), np.linspace(-1, 1, 10_001)
    assert np.abs(np.interp(x, knots, knots**2 - 0.02) - x**2).max() == pytest.approx(1 / (2 * 5**2), rel=1e-3)
    monkeypatch.setattr("actbench.analysis.approximation.fit", partial(fit, steps=30))
    poly, relu = (fit_once("square", name, 14, [0, 1], tmp_path) for name in ("poly_relu", "relu"))
    assert 10 * min(poly.largest.values()) < 1 / (2 * (relu.width + 1) ** 2) <= min(relu.largest.values())
    with sent_to(pytest.fail):
        assert fit_once("square", "relu", 14, [0, 1], tmp_path) == relu
    request = ApproximationSection(targets=["square"], activations=["relu"], sizes=[14, 16], seeds=[0, 1])
    assert stored_fits(request, tmp_path) == ((relu,), 2)
    (path,) = (path for path in (tmp_path / "approximation").iterdir() if '"relu"' in path.read_text())
    stored = json.loads(path.read_text())
    for damaged in ({}, {**stored, "rms": [0.5, 0.5]}, {**stored, "rms": [None, None], "sha256": None}):
        path.write_text(json.dumps(damaged))
        assert "damaged" in refusal(fit_once, "square", "relu", 14, [0, 1], tmp_path)
