"""Interpolates the best learning rate between grid points, and extrapolates it to models too large to tune.

If the grid's learning rates are a factor of two apart, its best point can be a factor of 1.4 from the optimum. That
error hurts one activation more than another, and is the same for every seed, so a confidence interval over seeds does
not reflect it. Near its minimum the loss is close to a parabola in the log of the learning rate, and three runs locate
the vertex well enough to remove most of the error.
"""

import math
from collections.abc import Mapping

import numpy as np


def vertex_lr(losses: Mapping[float, float | None]) -> float:
    """Returns the vertex of the parabola through the best learning rate and its two neighbours, to three digits.

    `losses` maps each learning rate to its loss, or to None if the run diverged. If the best learning rate lacks a
    finite loss on either side, it is returned unchanged.
    """
    lrs = sorted(losses)
    finite = {lr: loss for lr in lrs if (loss := losses[lr]) is not None}
    best = min(finite, key=finite.__getitem__)
    index = lrs.index(best)
    around = [lr for lr in lrs[max(0, index - 1) : index + 2] if lr in finite]
    if len(around) < 3:
        return best
    # Ties go to the lowest learning rate, so the left neighbour's loss is higher and the parabola opens upwards.
    curvature, slope, _ = np.polyfit(np.log(around), [finite[lr] - finite[best] for lr in around], deg=2)
    return float(f"{math.exp(-slope / (2 * curvature)):.3g}")


def extrapolated_lr(lrs: Mapping[int, float], parameters: int) -> float:
    """Returns the learning rate for a model with this many parameters, to three digits.

    `lrs` maps parameter counts to tuned learning rates. The best learning rate is assumed to follow a power law in
    the parameter count, as in Kaplan et al. (2020, appendix D.6). It does not rise with model size, so a positive
    exponent is treated as noise and set to zero.
    """
    exponent, _ = np.polyfit(np.log(list(lrs)), np.log(list(lrs.values())), deg=1)
    largest = max(lrs)
    return float(f"{lrs[largest] * (parameters / largest) ** min(exponent, 0.0):.3g}")
