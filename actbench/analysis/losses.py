"""A run's logged losses, as curves against tokens, time or FLOPs."""

from typing import Literal, NamedTuple

import numpy as np
from numpy.typing import NDArray

from actbench.store import Run

Array = NDArray[np.float64]
Resource = Literal["tokens", "seconds", "flops"]
LossKind = Literal["validation", "train"]

SMOOTHING_WINDOW = 1 / 20  # a fraction of the logged training losses; validation is not smoothed


class Curve(NamedTuple):
    """A run's loss against its cumulative cost; both (N,)."""

    spent: Array
    loss: Array


def loss_curve(run: Run, kind: LossKind, spent: Resource = "tokens") -> Curve:
    """Returns the run's logged losses of one kind, which may be none. Training losses are smoothed."""
    key: Literal["seconds", "tokens"] = "seconds" if spent == "seconds" else "tokens"
    points = [(row[key], row["loss"]) for row in run.metrics() if row["kind"] == kind]
    cost, loss = np.array(points, dtype=float).reshape(-1, 2).T
    if spent == "flops":
        cost = cost * run.info["model"]["flops_per_token"]
    return Curve(cost, smoothed(loss) if kind == "train" and points else loss)


def smoothed(loss: Array) -> Array:
    """Returns a centred moving average, over fewer values at the ends."""
    window = np.ones(2 * round(SMOOTHING_WINDOW * len(loss) / 2) + 1)
    return np.convolve(loss, window, mode="same") / np.convolve(np.ones_like(loss), window, mode="same")
