"""Grid search over fine-tuning settings: selects the best point per pre-trained run, task and tuning mode.

A point is one combination of settings. Only the points with the most fine-tuning seeds compete. They are ranked by
their mean score on the selection set (the held-out examples used for tuning), and ties go to the smaller setting
values. Test scores are never used.
"""

import math
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from statistics import fmean
from typing import cast

from actbench.config.finetuning import COEFFICIENT_SETTINGS, FULL, trained_kinds
from actbench.store import Run

GRID_SEED = 10**6  # seed of tuning runs, distinct from the seeds used in comparisons


@dataclass(frozen=True)
class Point:
    """One combination of settings, its mean score on the selection set, and its runs, oldest first."""

    values: dict[str, float | None]
    selection: float  # minus infinity where a run has no score
    runs: tuple[Run, ...]

    @property
    def seeds(self) -> list[int]:
        return sorted({run.info["finetune_seed"] for run in self.runs})

    @property
    def description(self) -> str:
        """The values, as in "lr=0.0001 activation_lr=0.005"."""
        return " ".join(f"{key}={value:g}" for key, value in self.values.items() if value is not None)

    def facts(self) -> dict[str, object]:
        return {
            **self.values,
            "selection": self.selection if math.isfinite(self.selection) else None,
            "seeds": len(self.seeds),
            "runs": [run.id for run in self.runs],
        }


@dataclass(frozen=True)
class Choice:
    """The grid point chosen for one pre-trained run, task and tuning mode, and the other points from best to worst."""

    chosen: Point
    others: tuple[Point, ...]

    @property
    def points(self) -> int:
        return 1 + len(self.others)

    @property
    def not_chosen(self) -> tuple[Run, ...]:
        return tuple(run for point in self.others for run in point.runs)

    def facts(self) -> list[dict[str, object]]:
        """Returns the points as JSON data, the chosen one first."""
        return [point.facts() for point in (self.chosen, *self.others)]


def choose(runs: Sequence[Run], axes: Sequence[str]) -> Choice:
    """Selects the best grid point among finished fine-tuning runs that differ only in the settings `axes`.

    The runs must share a pre-trained run, a task and a tuning mode. The coefficients' settings are ignored if no
    coefficients are trained.
    """
    if not coefficients_learn(runs[0]):
        axes = [axis for axis in axes if axis not in COEFFICIENT_SETTINGS]
    groups: dict[tuple[float | None, ...], list[Run]] = {}
    for run in sorted(runs, key=lambda run: (run.info["created"], run.id)):
        values = tuple(cast(float | None, run.info["finetune"].get(axis)) for axis in axes)  # a grid has only numbers
        groups.setdefault(values, []).append(run)
    points = []
    for values, group in groups.items():
        by_axis = dict(zip(axes, values, strict=True))
        points.append(Point(by_axis, _selection(group), tuple(group)))
    chosen, *others = sorted(points, key=_rank)
    return Choice(chosen, tuple(others))


def tuning_mode(run: Run) -> str:
    """Which parameters the run fine-tuned, as in "bitfit". It is "full" for a run that was not fine-tuned."""
    return str(run.info.get("finetune", {}).get("tune", FULL))


def coefficients_learn(run: Run) -> bool:
    """Whether the run has activation coefficients and, if it is a fine-tuning run, trained them."""
    return run.info["model"]["activation_parameters"] != 0 and "activation" in trained_kinds(tuning_mode(run))


def _selection(runs: Sequence[Run]) -> float:
    """Returns the mean score over seeds, using the newest run per seed."""
    newest = {run.info["finetune_seed"]: run.summary.get("selection") for run in runs}
    return fmean(-math.inf if score is None else score for score in newest.values())


def _rank(point: Point) -> tuple[int, list[int], float, list[float]]:
    """Sort key: the most seeds first, then the best score on the selection set, then the smallest values."""
    values = [-math.inf if value is None else value for value in point.values.values()]
    return -len(point.seeds), point.seeds, -point.selection, values


def shared_draws(seeds: Iterable[tuple[int, int]]) -> set[int]:
    """Returns the fine-tuning seeds that are used with several pre-training seeds.

    Such a seed selects the same random subset of the training examples for all of those models.
    """
    uses = Counter(draw for _, draw in set(seeds))
    return {draw for draw, n_pairs in uses.items() if n_pairs > 1}
