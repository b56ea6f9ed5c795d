"""Tests whether the functions that a model's layers have learned differ in shape.

S seeds, L layers, P points at which each function is evaluated.
"""

import math
from collections.abc import Iterable, Iterator
from itertools import permutations, product
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from actbench.analysis.curves import Array, slot_curves
from actbench.analysis.estimates import CONFIDENCE
from actbench.analysis.model_curves import FLAT, IN_RANGE
from actbench.config.placement import LAYER, short_name
from actbench.errors import BadInput
from actbench.store import Run

POINTS = np.flatnonzero(IN_RANGE)[::10]  # indices into X, for x = -3.0, -2.9, ..., 3.0
RESAMPLES = 9_999  # if there are more permutations than this, the test samples this many
RANDOM_SEED = 0  # fixed, so that the same runs give the same numbers
ROUNDING = 1e-12  # variance fractions that differ by less count as ties


class LayerEffect(NamedTuple):
    """The fraction of the variance in shape that is explained by the layer (`share`), and its p-value."""

    share: float
    p_value: float
    seeds: int

    @property
    def is_significant(self) -> bool:
        return self.p_value <= 1 - CONFIDENCE


def layer_curves(runs: Iterable[Run]) -> Array:
    """Returns each layer's learned function, (S, L, P). Raises BadInput with fewer than two trainable layers."""
    by_seed = []
    for run in runs:
        layers = []
        for curve in slot_curves(run):
            # A layer that was given another activation would differ without having learned anything.
            has_activation = short_name(curve.activation) == short_name(run.activation)
            if has_activation and curve.learnable and curve.slot.removeprefix(LAYER).isdigit():
                layers.append(curve.final[POINTS])
        if len(layers) < 2:
            raise BadInput("it needs at least two layers that each learn one function")
        by_seed.append(layers)
    return np.array(by_seed)


def layer_effect(curves: Array) -> LayerEffect:
    """Runs a permutation test on the curves (S, L, P), by permuting the layers within each seed."""
    S, L, _ = curves.shape
    # Normalise offset and scale, because the linear layers around a function can absorb them.
    shapes = (curves - curves.mean(-1, keepdims=True)) / np.maximum(curves.std(-1, keepdims=True), FLAT)
    deviations = shapes - shapes.mean((0, 1))
    variance = np.mean(deviations**2)
    if variance < FLAT**2:  # all curves have the same shape, as with frozen coefficients
        return LayerEffect(0.0, 1.0, S)
    shares = []
    for order in _orders(S, L):
        layer_means = deviations[np.arange(S)[:, None], order].mean(0)  # (L, P)
        shares.append(float(np.mean(layer_means**2) / variance))
    return LayerEffect(shares[0], float(np.mean(np.array(shares) >= shares[0] - ROUNDING)), S)


def _orders(n_seeds: int, n_layers: int) -> Iterator[NDArray[np.int64]]:
    """Yields the true order of the layers, (S, L), then all permutations, or a random sample if there are too many."""
    in_order = tuple(range(n_layers))
    # Applying one permutation to all seeds changes nothing, so the first seed can keep its order.
    if n_seeds > 1 and math.factorial(n_layers) ** (n_seeds - 1) <= RESAMPLES:
        for others in product(permutations(in_order), repeat=n_seeds - 1):
            yield np.array([in_order, *others])
        return
    true_order = np.array([in_order] * n_seeds)
    yield true_order
    generator = np.random.default_rng(RANDOM_SEED)
    for _ in range(RESAMPLES):
        yield generator.permuted(true_order, axis=1)
