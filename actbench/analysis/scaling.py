"""How a difference in loss changes with model size.

A straight line is fitted to the differences as a function of log2 of the parameter count. Sizes that share a seed are
not independent, so a slope is fitted for each seed, and the t-interval is over those slopes.
tests/analysis/test_scaling.py simulates its coverage. The line summarises the sizes that were trained, and is not a
prediction for other sizes.
"""

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from statistics import fmean
from typing import Any, NamedTuple

from actbench.analysis.cohorts import grouped, run_setup
from actbench.analysis.comparisons import Comparison
from actbench.analysis.estimates import Estimate, paired, weighted_sum
from actbench.analysis.findings import Finding
from actbench.analysis.verdicts import Policy, Verdict, decide
from actbench.config.sizes import size_independent_key
from actbench.store import Run
from actbench.store.index import flat


class Slope(NamedTuple):
    """The change in a difference per doubling of the parameters. If significant, `verdict` is "lower" or "higher"."""

    estimate: Estimate
    seeds: int
    verdict: Verdict


class SizePoint(NamedTuple):
    """A finding at one model size. Multiplying its values by `factor` converts them to the trend's unit."""

    comparison: Comparison
    finding: Finding
    parameters: int
    factor: float

    @property
    def is_fair(self) -> bool:
        """Whether the point has a difference that is not biased by failed runs or by an unfair comparison."""
        return self.finding.difference.mean is not None and not self.finding.difference.withheld


@dataclass(frozen=True)
class SizeTrend:
    """One variant against its baseline at several model sizes, the smallest first.

    A `slope` needs at least two sizes with a fair comparison. In addition, either some seed must occur at all of these
    sizes, or no seed may occur at more than one. Otherwise `slope` is None.
    """

    points: tuple[SizePoint, ...]
    unit: str
    slope: Slope | None

    @property
    def variant(self) -> str:
        return self.points[0].finding.question.variant

    @property
    def against(self) -> str:
        return self.points[0].finding.question.against

    @property
    def fair_points(self) -> list[SizePoint]:
        return [point for point in self.points if point.is_fair]


def size_trends(comparisons: Iterable[Comparison], *, is_one_setup: bool = False) -> list[SizeTrend]:
    """Returns a trend for each pair of variants, in each set-up that was pre-trained at several sizes.

    With `is_one_setup`, the models form one series whatever else they differ in, and a single size also gives a trend.
    """

    def series_of(comparison: Comparison) -> tuple[object, ...]:
        assert comparison.partner is not None
        shared = run_setup(comparison.variant.first)
        rest = None if is_one_setup else (size_independent_key(flat(shared["recipe"])), shared["data"])
        return comparison.variant.label, comparison.partner.label, rest

    on_loss = [each for each in comparisons if each.finding and each.cohort.measure == "pretrain"]
    trends = []
    for series in grouped([each for each in on_loss if not each.is_short_run], series_of).values():
        for of_line in _one_model_per_size(series):
            if is_one_setup or len(of_line) > 1:
                trends.append(_trend(of_line))
    return trends


def _one_model_per_size(series: Sequence[Comparison]) -> list[list[Comparison]]:
    """Splits a series into lines that have one model per size.

    If a size was trained in several ways, a line joins only models with the same budget, batch and learning rate.
    """

    def training(comparison: Comparison) -> str:
        recipe = comparison.variant.first.recipe
        return f"{recipe.budget} {recipe.batch} {recipe.optimizer.lr}"

    def has_distinct_sizes(models: Sequence[Comparison]) -> bool:
        return len({each.cohort.parameters for each in models}) == len(models)

    if has_distinct_sizes(series):
        return [list(series)]
    return list(filter(has_distinct_sizes, grouped(series, training).values()))


def _trend(series: Sequence[Comparison]) -> SizeTrend:
    """Builds a series' trend. If the tokenizers differ, it uses bits per byte, as nats per token are not comparable."""
    runs = [comparison.variant.first for comparison in series]
    has_one_tokenizer = len({run.info["data"]["hash"] for run in runs}) == 1
    in_bits = not has_one_tokenizer and all(map(bits_per_nat, runs))
    points = []
    for comparison, run in zip(series, runs, strict=True):
        assert comparison.finding is not None
        factor = bits_per_nat(run) if in_bits else None
        points.append(SizePoint(comparison, comparison.finding, comparison.cohort.parameters, factor or 1.0))
    points.sort(key=lambda point: point.parameters)
    differences = {}
    for point in points:
        if point.is_fair:
            differences[point.parameters] = {seed: point.factor * each for seed, each in point.finding.by_seed.items()}
    return SizeTrend(tuple(points), "bits per byte" if in_bits else "nats", slope_over_sizes(differences))


def slope_over_sizes(differences: Mapping[int, Mapping[Any, float]]) -> Slope | None:
    """Returns the least-squares slope per doubling. `differences[parameters][seed]` is a paired difference."""
    if len(differences) < 2:
        return None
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
    return Slope(estimate, n_seeds, decide(estimate.interval(), n_seeds, Policy(margin=None, better=None)))


def bits_per_nat(run: Run) -> float | None:
    """Returns the factor from nats per token to bits per byte on the validation data; None for token ID files."""
    data: Mapping[str, Any] = run.info["data"]
    held_out = data.get("splits", {}).get("validation", {})
    return held_out["tokens"] / held_out["bytes"] / math.log(2) if held_out.get("bytes") else None
