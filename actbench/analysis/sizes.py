"""How a difference in loss changes with model size.

A straight line is fitted to the differences as a function of log2 of the parameter count. Sizes that share a seed are
not independent, so a slope is fitted for each seed, and the t-interval is over those slopes.
tests/analysis/test_sizes.py simulates its coverage. The line summarises the sizes that were trained, and is not a
prediction for other sizes.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from statistics import fmean
from typing import Any, NamedTuple

from actbench.analysis.cohorts import SharedSettings, grouped, run_setup, size_with_gelu
from actbench.analysis.estimates import Estimate, paired, weighted_sum
from actbench.analysis.results import Results
from actbench.analysis.rows import Comparison
from actbench.analysis.verdicts import FEWEST_SEEDS, Verdict, verdict_on
from actbench.config.schema import GptSection
from actbench.config.sizes import SIZE_KEYS
from actbench.store import Run
from actbench.store.index import changes, flat

# A change in one of these keys can move a difference more than any change of size, so no slope is fitted across it.
BREAKS_A_SLOPE = ("optimizer.kind", "corpus.source", "corpus.dataset", "corpus.files", "corpus.parts")


class Slope(NamedTuple):
    """The change in a difference per doubling of the parameters. If significant, `verdict` is "lower" or "higher"."""

    estimate: Estimate
    seeds: int
    verdict: Verdict


class SizePoint(NamedTuple):
    """A comparison at one model size, and one of its runs. Multiplying by `factor` converts to the trend's unit."""

    comparison: Comparison
    run: Run
    settings: SharedSettings  # without the keys that were tuned
    parameters: int
    factor: float = 1.0


@dataclass(frozen=True)
class SizeTrend:
    """One activation against its baseline at several model sizes, the smallest first.

    `also_differ` lists the recipe keys besides the size in which the models differ. If there is no `slope`, `reason`
    says why.
    """

    points: tuple[SizePoint, ...]
    unit: str
    also_differ: tuple[str, ...]
    slope: Slope | None = None
    reason: str = ""
    counted: str = "parameters"  # what the points' `parameters` are

    @property
    def activation(self) -> str:
        return self.points[0].comparison.activation

    @property
    def against(self) -> str:
        return self.points[0].comparison.against


def size_trends(results: Results) -> list[SizeTrend]:
    """Returns a trend for each pair of activations that was pre-trained at several sizes of one architecture."""

    def series_of(point: SizePoint) -> tuple[object, ...]:
        model = point.run.recipe.model
        architecture = (model.layout, bool(model.moe)) if isinstance(model, GptSection) else model.family
        return point.comparison.activation, point.comparison.against, architecture

    points = []
    for comparison in results.pretraining:
        if not comparison.is_early:
            run = results.first_run(comparison.setup)
            points.append(SizePoint(comparison, run, run_setup(run, results.chosen), size_with_gelu(run)))
    lines = [line for series in grouped(points, series_of).values() for line in _one_model_per_size(series)]
    return [_trend(sorted(line, key=lambda point: point.parameters)) for line in lines if len(line) > 1]


def _one_model_per_size(series: list[SizePoint]) -> list[list[SizePoint]]:
    """Splits a series in which a size was trained in several ways, as by a second axis of the study.

    It is split by the keys that differ between models of one size. Models that differ only from size to size stay in
    one line, whatever they differ in.
    """
    by_size = grouped(series, lambda point: point.parameters)
    keys: set[str] = set()
    for first, *others in by_size.values():
        for other in others:
            keys.update(changes(first.settings, other.settings))
    lines = grouped(series, lambda point: str([item for item in flat(point.settings) if item[0] in keys]))
    return [line for line in lines.values() if len({point.parameters for point in line}) == len(line)]


def _trend(points: Sequence[SizePoint]) -> SizeTrend:
    """Builds a trend. If the tokenizers differ, it uses bits per byte, as nats per token are not comparable."""
    points, counted = _without_dominant_embeddings(points)
    runs = [point.run for point in points]
    in_bits = len({run.info["data"]["hash"] for run in runs}) > 1 and all(map(bits_per_nat, runs))
    if in_bits:
        points = [point._replace(factor=bits_per_nat(point.run) or 1.0) for point in points]
    recipes = [point.settings["recipe"] for point in points]
    differing = dict.fromkeys(key for recipe in recipes for key in changes(recipes[0], recipe) if key not in SIZE_KEYS)
    trend = SizeTrend(tuple(points), "bits per byte" if in_bits else "nats", tuple(differing), counted=counted)

    if breaking := [key for key in differing if key.startswith(BREAKS_A_SLOPE)]:
        return replace(trend, reason=f"the models also differ in {' and '.join(breaking)}")
    differences = {}
    for comparison, _, _, parameters, factor in points:
        if not comparison.is_fair or comparison.pairs < comparison.planned_seeds:
            return replace(trend, reason=f"the comparison in {comparison.setup.model} has no verdict")
        differences[parameters] = {seed: factor * difference for seed, difference in comparison.by_seed.items()}
    slope = slope_over_sizes(differences)
    return replace(trend, slope=slope, reason="" if slope else "some sizes share seeds, but no seed has all sizes")


def _without_dominant_embeddings(points: Sequence[SizePoint]) -> tuple[Sequence[SizePoint], str]:
    """Counts only non-embedding parameters if embeddings are over half of any model. Also returns what is counted.

    The total would then understate how much the layers grow, which is where the activation is.
    """
    layers = []
    for point in points:
        model = point.run.info["model"]
        embeddings = model["parameters"] - model.get("non_embedding_parameters", model["parameters"])
        layers.append(point._replace(parameters=point.parameters - embeddings))
    dominate = any(2 * part.parameters < whole.parameters for part, whole in zip(layers, points, strict=True))
    if dominate and len({point.parameters for point in layers}) == len(points):  # unless only the embeddings grow
        return sorted(layers, key=lambda point: point.parameters), "non-embedding parameters"
    return points, "parameters"


def slope_over_sizes(differences: Mapping[int, Mapping[Any, float]]) -> Slope | None:
    """Returns the least-squares slope per doubling. `differences[parameters][seed]` is a paired difference.

    Some seed must occur at every size, or no seed at more than one. Otherwise there is no slope.
    """
    centre = fmean(map(math.log2, differences))
    offsets = {size: math.log2(size) - centre for size in differences}
    weights = {size: offset / sum(each**2 for each in offsets.values()) for size, offset in offsets.items()}
    seeds_by_size = [set(by_seed) for by_seed in differences.values()]
    shared = set.intersection(*seeds_by_size)
    if shared:
        slopes = [sum(weights[size] * differences[size][seed] for size in differences) for seed in sorted(shared)]
        estimate, n_seeds = paired(slopes), len(shared)
    elif len(set.union(*seeds_by_size)) == sum(map(len, seeds_by_size)):
        means = [(weights[size], paired(list(by_seed.values()))) for size, by_seed in differences.items()]
        estimate, n_seeds = weighted_sum(means), min(map(len, seeds_by_size))
    else:
        return None
    verdict = "too few seeds" if n_seeds < FEWEST_SEEDS else verdict_on(estimate.interval(), better=None)
    return Slope(estimate, n_seeds, verdict)


def bits_per_nat(run: Run) -> float | None:
    """Returns the factor from nats per token to bits per byte on the validation data; None for token ID files."""
    data: Mapping[str, Any] = run.info["data"]
    held_out = data.get("splits", {}).get("validation", {})
    return held_out["tokens"] / held_out["bytes"] / math.log(2) if held_out.get("bytes") else None
