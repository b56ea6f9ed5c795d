"""The rows of a run's metrics.jsonl. Comparing a row's `kind` tells mypy which keys it has."""

import json
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Literal, NotRequired, TypedDict, cast

from actbench.errors import BadInput, Problem
from actbench.store.schema import Coefficients, Integer, Number, Ranks, Scores, SetLoss, check


class AtStep(TypedDict):
    step: Integer


class Clock(TypedDict):
    """The tokens and seconds that pre-training has used up to a step."""

    tokens: Number
    seconds: Number


class RouterLosses(TypedDict, total=False):
    """The auxiliary losses of a mixture of experts. Dense models have none."""

    load_balance: float
    router_z: float


class TrainRow(AtStep, Clock, RouterLosses):
    """The mean training loss since the previous such row."""

    kind: Literal["train"]
    loss: Number
    grad_norm: NotRequired[float]
    lr: NotRequired[float]
    tokens_per_second: Number


class RouterStatistics(RouterLosses, total=False):
    """The router statistics of a mixture of experts; see `nn.moe.router.model_statistics`. Dense models have none."""

    router_entropy: float
    busiest_expert: float
    idle_experts: int
    dropped_tokens: int


class ValidationRow(AtStep, Clock, RouterStatistics):
    kind: Literal["validation"]
    loss: Number
    perplexity: NotRequired[float]
    accuracy: NotRequired[float]  # only for associative recall


class ValidationSetRow(AtStep, Clock, SetLoss):
    kind: Literal["validation_set"]
    set: str


class ExpertsRow(AtStep):
    kind: Literal["experts"]
    layers: Mapping[str, object]


class EpochRow(AtStep):
    """An epoch of fine-tuning: its mean loss, and the scores on the selection set."""

    kind: Literal["epoch"]
    epoch: NotRequired[int]
    loss: Number
    selection: NotRequired[Scores]


class CoefficientValues(TypedDict):
    """The activations' coefficients and their gradients, by activation site."""

    values: dict[str, Coefficients]
    gradients: NotRequired[dict[str, Coefficients]]


class CoefficientsRow(AtStep, CoefficientValues):
    kind: Literal["coefficients"]


class RanksRow(AtStep):
    kind: Literal["ranks"]
    tokens: NotRequired[Number]
    seconds: NotRequired[Number]
    slots: Ranks


class _UnknownRow(AtStep):
    """A row of a kind that another version wrote. Every reader skips it."""

    kind: str


Row = TrainRow | ValidationRow | ValidationSetRow | ExpertsRow | EpochRow | CoefficientsRow | RanksRow

ROW_OF_KIND: dict[str, type] = {
    "train": TrainRow,
    "validation": ValidationRow,
    "validation_set": ValidationSetRow,
    "experts": ExpertsRow,
    "epoch": EpochRow,
    "coefficients": CoefficientsRow,
    "ranks": RanksRow,
}


def read_rows(path: Path) -> Iterator[Row]:
    """Yields the complete rows of a JSON-lines file, if it exists. Raises BadInput for a damaged row."""
    if not path.exists():
        return
    with path.open(encoding="utf-8", errors="replace") as file:
        for number, line in enumerate(file, 1):
            if line.endswith("\n"):
                yield _parse(line, where=f"{path}:{number}")


def _parse(line: str, where: str) -> Row:
    try:
        row = json.loads(line)
    except (ValueError, RecursionError) as error:
        raise BadInput(Problem(f"damaged: {error}", where)) from None
    kind = str(row.get("kind")) if isinstance(row, dict) else ""
    return cast(Row, check(row, ROW_OF_KIND.get(kind, _UnknownRow), where))
