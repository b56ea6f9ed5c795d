"""Aggregates analysis results over seeds, per variant and layer."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from statistics import fmean
from typing import Any

from actbench.analysis.cohorts import ANALYSIS, cohorts, grouped
from actbench.analysis.statistics import Spread, spread
from actbench.store import FINDINGS, Run

NAMES = ("rank", "similarity", "activity")

Place = tuple[str, ...]  # ("layers.0",), ("layers.0", "in")
Numbers = dict[str, float]


@dataclass(frozen=True)
class Findings:
    """One variant's analyses of one kind, one per seed.

    `name` is unique among all variants shown, `label` among the variants of the same `model`.
    """

    name: str
    model: str
    label: str
    activation: str
    analysis: str
    text: str | None
    results: tuple[dict[str, Any], ...]
    runs: tuple[str, ...]

    def each_seed(self) -> list[dict[Place, Numbers]]:
        """Returns each seed's quantities per layer (for the rank, per layer and matrix)."""
        by_place = {"rank": ranks, "similarity": _similarities, "activity": _activities}[self.analysis]
        return [by_place(result) for result in self.results]

    def by_place(self) -> dict[Place, dict[str, Spread]]:
        """Returns the quantities of `each_seed`, aggregated over seeds."""
        return _over_seeds(self.each_seed())

    def over_layers(self) -> dict[Place, dict[str, Spread]]:
        """Returns means over layers, aggregated over seeds: keyed by matrix for the rank, otherwise by ()."""
        return _over_seeds([_mean_over_layers(numbers) for numbers in self.each_seed()])


def analyses(runs: Iterable[Run]) -> list[tuple[str, str | None, list[Run]]]:
    """Returns the finished analyses as (analysis, text, runs), in the order of NAMES, then of texts."""
    finished = [run for run in runs if run.kind == ANALYSIS and run.status == "finished"]
    groups = grouped(finished, lambda run: (str(run.info["analysis"]["name"]), run.info["data"].get("text")))
    ordered = sorted(groups, key=lambda key: (NAMES.index(key[0]), key[1] or ""))
    return [(*key, groups[key]) for key in ordered]


def findings(runs: Sequence[Run], chosen: Sequence[str] = ()) -> list[Findings]:
    """Returns the analysis runs by variant, in the order of labels. Raises BadInput for a damaged file."""
    groups = cohorts(runs, chosen)
    return [
        Findings(
            f"{cohort.name}: {variant.label}" if len(groups) > 1 else variant.label,
            cohort.name,
            variant.label,
            variant.first.activation,
            str(variant.first.info["analysis"]["name"]),
            variant.first.info["data"].get("text"),
            tuple(run.read(FINDINGS, dict) for run in variant.runs.values()),
            variant.ids,
        )
        for cohort in groups
        for variant in cohort.variants
    ]


def ranks(result: Mapping[str, Any]) -> dict[Place, Numbers]:
    """Returns the ranks by layer and matrix, of an analysis or of a row that training logs with `logging.ranks`."""
    return {
        (slot, matrix): dict(rank) for slot, matrices in result["slots"].items() for matrix, rank in matrices.items()
    }


def _similarities(result: Mapping[str, Any]) -> dict[Place, Numbers]:
    """Returns for each layer the cosine between its input and its output."""
    cosines = result["cosines"]
    return {(f"layers.{i}",): {"cosine": cosines[i][i + 1]} for i in range(len(cosines) - 1)}


def _activities(result: Mapping[str, Any]) -> dict[Place, Numbers]:
    by_place: dict[Place, Numbers] = {}
    for slot, facts in result["slots"].items():
        numbers = {key: facts[key] for key in ("dead_share", "weak_share", "zero_share")}
        numbers |= {f"{side}_{key}": facts[side][key] for side in ("inputs", "outputs") for key in ("mean", "sd")}
        if norms := result["gradient_norms"].get(slot):
            numbers |= {"gradient_norm": norms["block"], "feed_forward_gradient_norm": norms["feed_forward"]}
        by_place[(slot,)] = numbers
    return by_place


def _mean_over_layers(numbers: Mapping[Place, Numbers]) -> dict[Place, Numbers]:
    return {
        matrix: {key: fmean(numbers[place][key] for place in places) for key in numbers[places[0]]}
        for matrix, places in grouped(numbers, lambda place: place[1:]).items()
    }


def _over_seeds(seeds: Sequence[Mapping[Place, Numbers]]) -> dict[Place, dict[str, Spread]]:
    return {
        place: {key: spread(numbers[place][key] for numbers in seeds) for key in first}
        for place, first in seeds[0].items()
    }
