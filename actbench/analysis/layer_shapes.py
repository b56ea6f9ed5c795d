"""Tests whether the functions that a model's layers have learned differ in shape.

S seeds, L layers, P points at which each function is evaluated.
"""

from collections.abc import Iterable
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray
from scipy import stats

from actbench.analysis.curves import Array, slot_curves
from actbench.analysis.estimates import CONFIDENCE
from actbench.analysis.model_curves import FLAT, IN_RANGE
from actbench.config.placement import LAYER, short_name
from actbench.errors import BadInput
from actbench.store import Run

POINTS = np.flatnonzero(IN_RANGE)[::10]  # indices into X, for x = -3.0, -2.9, ..., 3.0
RESAMPLES = 9_999  # if there are more permutations than this, the test samples this many
RANDOM_SEED = 0  # fixed, so that the same runs give the same numbers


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

    def share(*layers: NDArray[np.int64]) -> float:
        """Each argument has one layer's curve for every seed, as indices into the S × L curves."""
        layer_means = deviations.reshape(S * L, -1)[np.array(layers)].mean(1)  # (L, P)
        return float(np.mean(layer_means**2) / variance)

    layers = np.arange(S * L).reshape(S, L).T
    test = stats.permutation_test(
        layers, share, permutation_type="samples", n_resamples=RESAMPLES, alternative="greater", rng=RANDOM_SEED
    )
    return LayerEffect(float(test.statistic), float(test.pvalue), S)
