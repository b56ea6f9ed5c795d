"""A run's logged losses, as curves against tokens, time or FLOPs."""

from collections.abc import Iterable
from typing import Literal, NamedTuple

import numpy as np
from numpy.typing import NDArray

from actbench.errors import BadInput, Problem
from actbench.store import Run
from actbench.store.rows import Row

Array = NDArray[np.float64]
Resource = Literal["tokens", "seconds", "flops"]
LossKind = Literal["validation", "train"]
Axis = Literal["step", "tokens", "seconds"]  # what a loss is logged against

SMOOTHING_WINDOW = 1 / 20  # a fraction of the logged training losses; validation is not smoothed


class Curve(NamedTuple):
    """A run's loss against its cumulative cost; both (N,)."""

    spent: Array
    loss: Array


def curves_of(run: Run, kind: LossKind = "validation") -> dict[Resource, Curve]:
    """Returns the run's loss curve against each resource. Training losses are smoothed.

    Raises BadInput if the run logged no loss of this kind.
    """
    rows = run.metrics()
    tokens, loss = logged_losses(rows, kind, "tokens")
    seconds, _ = logged_losses(rows, kind, "seconds")
    if not len(loss):
        raise BadInput(Problem(f"run {run.id} logged no {kind} loss"))
    loss = smoothed(loss) if kind == "train" else loss
    flops = tokens * float(run.info["model"]["flops_per_token"])
    return {"tokens": Curve(tokens, loss), "seconds": Curve(seconds, loss), "flops": Curve(flops, loss)}


def logged_losses(rows: Iterable[Row], kind: LossKind, spent: Axis) -> Curve:
    """Returns the losses of one kind among a run's metrics, against the key `spent`."""
    points = [(row[spent], row["loss"]) for row in rows if row["kind"] == kind]
    return Curve(*np.array(points, dtype=float).reshape(-1, 2).T)


def smoothed(loss: Array) -> Array:
    """Returns a centred moving average, over fewer values at the ends."""
    window = np.ones(2 * round(SMOOTHING_WINDOW * len(loss) / 2) + 1)
    return np.convolve(loss, window, mode="same") / np.convolve(np.ones_like(loss), window, mode="same")
