"""The best learning rate between the points of a grid, and for a model that is too large to tune.

With rates a factor of two apart, the grid's best can be a factor of 1.4 from the true best. That costs one activation
more than another, and equally in every seed, so no interval over seeds shows it. Near its minimum the loss is close to
a parabola in the logarithm of the rate, and three runs locate the vertex well enough to remove most of that cost.
"""

import math
from collections.abc import Mapping

import numpy as np


def vertex_rate(losses: Mapping[float, float | None]) -> float:
    """Returns the vertex of the parabola through the best rate and its two neighbours, to three digits.

    `losses` are by rate, with None where a run diverged. Without a loss on each side, the best rate is returned.
    """
    rates = sorted(losses)
    finite = {rate: loss for rate in rates if (loss := losses[rate]) is not None}
    best = min(finite, key=finite.__getitem__)
    index = rates.index(best)
    around = [rate for rate in rates[max(0, index - 1) : index + 2] if rate in finite]
    if len(around) < 3:
        return best
    # Of equal losses the lowest rate is the best, so its left neighbour is higher and the parabola opens upwards.
    curvature, slope, _ = np.polyfit(np.log(around), [finite[rate] - finite[best] for rate in around], deg=2)
    return float(f"{math.exp(-slope / (2 * curvature)):.3g}")


def extrapolated_rate(rates: Mapping[int, float], parameters: int) -> float:
    """Returns the learning rate for a model of this size, to three digits. `rates` are the tuned ones, by parameters.

    The best learning rate is taken to be a power of the parameters, as in Kaplan et al. (2020, appendix D.6). It does
    not rise with the size, so a positive exponent is noise and counts as zero.
    """
    exponent, _ = np.polyfit(np.log(list(rates)), np.log(list(rates.values())), deg=1)
    largest = max(rates)
    return float(f"{rates[largest] * (parameters / largest) ** min(exponent, 0.0):.3g}")
