"""`compare` turns observations into findings. Every command's verdicts come from here.

An observation is one run's value of one metric. A finding is the tested difference between two variants (activations
with their settings), with its verdict.
"""

from collections import defaultdict
from collections.abc import Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from statistics import fmean
from typing import Any, NamedTuple

from actbench.analysis.estimates import Estimate, holm_corrected, welch
from actbench.analysis.observations import Metric, Observation, Obstacle, survivors, unfairness
from actbench.analysis.statistics import Difference, t_test, with_second_opinions
from actbench.analysis.task_means import Results, differences_by_seed, n_unpaired, seed_means
from actbench.analysis.verdicts import ENOUGH_PAIRS, SIGNIFICANT, Policy, Verdict, decide


class Question(NamedTuple):
    """A comparison to test: does `variant` differ from `against` in this setup?

    Questions with the same `family` are corrected together by Holm's method. `obstacle` lets the caller withhold the
    verdict for a reason that the observations do not show.
    """

    variant: str
    against: str
    setup: Hashable = None
    family: Hashable = None
    obstacle: Obstacle | None = None


@dataclass(frozen=True, kw_only=True)
class Finding:
    """The answer to a question: the difference, with its corrected confidence interval and p-value, and the verdict.

    `reason` says why there is no verdict, or no interval. `by_seed` has each pair's difference, and is empty if Welch's
    test was used.
    """

    question: Question
    metric: Metric
    difference: Difference
    verdict: Verdict
    reason: str
    by_seed: Mapping[Any, float]
    n_seeds: tuple[int, int]  # the numbers of seeds that the test used: (variant, baseline)

    @property
    def has_verdict(self) -> bool:
        """Whether the runs could be tested, whatever the outcome."""
        return self.verdict in (*SIGNIFICANT, "level", "not shown")

    @property
    def is_below_margin(self) -> bool:
        """Whether the difference is statistically significant, but smaller than the margin."""
        return self.verdict in SIGNIFICANT and self.difference.is_within_margin


class _Test(NamedTuple):
    """A question's test result before Holm's correction."""

    question: Question
    metric: Metric
    difference: Difference
    estimate: Estimate
    by_seed: Mapping[Any, float]
    n_seeds: tuple[int, int]
    obstacle: Obstacle | None


def compare(observations: Iterable[Observation], questions: Sequence[Question], policy: Policy) -> list[Finding]:
    """Returns a finding for each question. Both variants need at least one observation, which may be a failed run."""
    sides: dict[tuple[Hashable, str], list[Observation]] = defaultdict(list)
    for observation in observations:
        sides[observation.setup, observation.variant].append(observation)

    families: dict[Hashable, dict[int, _Test]] = defaultdict(dict)
    for index, question in enumerate(questions):
        treatment, baseline = sides[question.setup, question.variant], sides[question.setup, question.against]
        families[question.family][index] = _test(question, treatment, baseline, policy)

    findings = {}
    for tests in families.values():
        corrections = holm_corrected([test.estimate for test in tests.values()])
        n_tests = sum(p is not None for p, _ in corrections)
        for (index, test), (p, interval) in zip(tests.items(), corrections, strict=True):
            difference = replace(test.difference, holm_p=p, interval=interval, tests=n_tests)
            findings[index] = _finding(test, difference, policy)
    return [findings[index] for index in range(len(questions))]


def _test(question: Question, treatment: list[Observation], baseline: list[Observation], policy: Policy) -> _Test:
    """Runs a paired t-test on the shared seeds, or Welch's test if too few are shared and the policy allows it."""
    metric = baseline[0].metric
    obstacle = survivors(treatment, baseline) or question.obstacle
    treatment, baseline = ([each for each in side if each.status == "finished"] for side in (treatment, baseline))
    tasks = list(dict.fromkeys(each.task for each in (*baseline, *treatment))) or [""]
    results, baseline_results = _results(treatment), _results(baseline)
    differences = differences_by_seed(results, baseline_results, tasks)
    values, baseline_values = seed_means(results, tasks), seed_means(baseline_results, tasks)

    is_unpaired = not _is_worth_pairing(len(differences), len(values), len(baseline_values))
    if policy.allows_unpaired and is_unpaired and values and baseline_values:
        differences, n_seeds = {}, (len(values), len(baseline_values))
        estimate = welch(values, baseline_values)
        difference = Difference(mean=estimate.mean, p_value=estimate.p_value, pairs=0, dropped=0, caution="")
    else:
        n_seeds = (len(differences), len(differences))
        difference = replace(t_test(differences.values()), dropped=n_unpaired(results, baseline_results, tasks))
        difference = with_second_opinions(difference, [*differences.values()])
        estimate = difference.estimate
        treatment, baseline = ([each for each in side if each.seed in differences] for side in (treatment, baseline))
    obstacle = obstacle or unfairness(treatment, baseline)
    return _Test(question, metric, difference, estimate, differences, n_seeds, obstacle)


def _results(observations: Sequence[Observation]) -> Results:
    """Groups the values by task and seeds. Repeated runs with identical seeds are averaged."""
    values: dict[str, dict[tuple[Any, int], list[float]]] = defaultdict(lambda: defaultdict(list))
    for each in observations:
        values[each.task][each.seed, each.repeat].append(each.value)
    results = {}
    for task, by_seeds in values.items():
        results[task] = {seeds: fmean(repeated) for seeds, repeated in by_seeds.items()}
    return results


def _is_worth_pairing(pairs: int, n: int, m: int) -> bool:
    """Whether to use a paired test, which discards the runs that have no pair.

    The choice depends only on the numbers of runs, since choosing by their values would bias the p-value.
    """
    if pairs >= ENOUGH_PAIRS:
        return 2 * pairs > min(n, m)
    return pairs >= 2 and 2 * pairs > (n + m) / 2


def _finding(test: _Test, difference: Difference, policy: Policy) -> Finding:
    margin = policy.margin if test.metric.unit == "nats" else None
    difference = replace(difference, margin=margin)
    n_seeds = min(test.n_seeds)
    verdict = decide(difference.bounds, n_seeds, replace(policy, margin=margin, better=test.metric.better))
    reason = ""
    if test.obstacle:
        verdict, reason = test.obstacle
        difference = replace(difference, withheld=verdict, caution=reason)
    elif verdict == "too few seeds":
        unit = "on each side" if policy.allows_unpaired else "paired"
        reason = f"too few seeds ({n_seeds} {unit}, {policy.fewest_seeds} needed)"
    elif difference.interval is None:
        reason = "the results do not vary between seeds, so there is no confidence interval"
    return Finding(
        question=test.question,
        metric=test.metric,
        difference=difference,
        verdict=verdict,
        reason=reason,
        by_seed=test.by_seed,
        n_seeds=test.n_seeds,
    )
