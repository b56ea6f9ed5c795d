"""`compare` tests planned comparisons on observations. Every verdict on a difference comes from here."""

from collections import defaultdict
from collections.abc import Hashable, Iterable, Mapping, Sequence
from dataclasses import replace

from actbench.analysis.estimates import Estimate, holm_corrected, paired, welch
from actbench.analysis.reasons import why_no_verdict
from actbench.analysis.rows import Comparison, Observation, Setup, seed_means, values_by_pair
from actbench.analysis.verdicts import DEFAULT_SEEDS, FEWEST_SEEDS, MARGIN, verdict_on

NO_EFFECT = Estimate(0.0, 1.0, 1.0)  # has a p-value of 1


def compare(
    observations: Iterable[Observation],
    planned: Sequence[Comparison],
    margin: float = MARGIN,
    *,
    allows_unpaired: bool = False,
    to_come: Mapping[Hashable, int] | None = None,
) -> list[Comparison]:
    """Returns the planned comparisons, in their order, each with its difference and its verdict.

    `margin` applies to losses in nats. With `allows_unpaired`, activations that share too few seeds are compared by
    Welch's test. `to_come` is the number of comparisons that each family will still gain. They are corrected for as if
    they showed no effect, so that later runs cannot take a significant result back.
    """
    sides: dict[tuple[Setup, str], list[Observation]] = defaultdict(list)
    for observation in observations:
        sides[observation.setup, observation.activation].append(observation)

    families: dict[Hashable, dict[int, Comparison]] = defaultdict(dict)
    for index, each in enumerate(planned):
        side, baseline = sides[each.setup, each.activation], sides[each.setup, each.against]
        with_runs = replace(each, observations=side, baseline_observations=baseline)
        families[each.family][index] = _tested(with_runs, allows_unpaired)

    comparisons = {}
    for family, members in families.items():
        corrected = _corrected(list(members.values()), (to_come or {}).get(family, 0))
        for index, comparison in zip(members, corrected, strict=True):
            comparisons[index] = _judged(comparison, margin)
    return [comparisons[index] for index in range(len(planned))]


def _tested(comparison: Comparison, allows_unpaired: bool) -> Comparison:
    """Estimates the difference from the pairs of runs, or by Welch's test if there are too few and that is allowed."""
    tasks = comparison.setup.tasks
    values, baseline_values = values_by_pair(comparison.observations), values_by_pair(comparison.baseline_observations)
    differences = {key: values[key] - baseline_values[key] for key in values.keys() & baseline_values.keys()}
    by_seed = seed_means(differences, tasks)

    means, baseline_means = list(seed_means(values, tasks).values()), list(seed_means(baseline_values, tasks).values())
    n_seeds = len(means), len(baseline_means)
    if allows_unpaired and all(n_seeds) and not _is_worth_pairing(len(by_seed), *n_seeds):
        return replace(comparison, test="welch", estimate=welch(means, baseline_means), n_seeds=n_seeds)

    has_only_repeats = len(by_seed) == 1 and len({repeat for _, repeat, _ in differences}) > 1
    if has_only_repeats or any(each.from_checkpoint for each in comparison.observations):
        by_repeat = {((seed, repeat), 0, task): value for (seed, repeat, task), value in differences.items()}
        comparison, by_seed = replace(comparison, test="one model"), seed_means(by_repeat, tasks)
    return replace(
        comparison,
        by_seed=by_seed,
        n_seeds=(len(by_seed), len(by_seed)),
        dropped=len(values.keys() ^ baseline_values.keys()),
        estimate=paired(list(by_seed.values())) if by_seed else None,
    )


def _is_worth_pairing(pairs: int, n: int, m: int) -> bool:
    """Whether to use a paired test, which discards the runs that have no pair.

    The choice depends only on the numbers of runs, since choosing by their values would bias the p-value.
    """
    if pairs >= DEFAULT_SEEDS:
        return 2 * pairs > min(n, m)
    return pairs >= FEWEST_SEEDS and 2 * pairs > (n + m) / 2


def _corrected(family: Sequence[Comparison], n_to_come: int) -> list[Comparison]:
    """Applies Holm's correction. A comparison without a p-value is not a test, and keeps its ordinary interval."""
    estimates = {each: each.estimate for each in family if each.estimate and each.p_value is not None}
    corrections = holm_corrected([*estimates.values(), *[NO_EFFECT] * n_to_come])
    tested = {}
    for each, (p, interval) in zip(estimates, corrections, strict=False):
        tested[each] = replace(each, holm_p=p, interval=interval, tests=len(corrections))
    return [tested.get(each) or replace(each, interval=each.interval_95) for each in family]


def _judged(comparison: Comparison, margin: float) -> Comparison:
    metric = comparison.setup.metric
    comparison = replace(comparison, margin=margin if metric.unit == "nats" else None)
    if withheld := why_no_verdict(comparison):
        word, reason = withheld
        return replace(comparison, verdict=word, reason=reason)
    # Identical results have no variance and so no t-interval, but they are equivalent.
    interval = (0.0, 0.0) if comparison.interval is None and comparison.mean == 0 else comparison.interval
    return replace(comparison, verdict=verdict_on(interval, metric.better, comparison.margin))
