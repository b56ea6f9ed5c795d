"""Simulates how often a 95% confidence interval contains the true value. docs/statistics.md quotes the results.

    python benchmarks/coverage.py                 # prints three tables; about a quarter of an hour
    python benchmarks/coverage.py --draws 200     # faster and less precise

Each draw simulates an experiment with n seeds and a known true effect. A method's coverage is the fraction of
experiments whose confidence interval contains that effect. With 4,000 draws, a coverage near 95% is accurate to about
0.7 percentage points (two standard errors).
"""

import argparse
import warnings
from collections.abc import Callable, Iterable
from functools import partial

import numpy as np
from numpy.typing import NDArray
from scipy import stats

from actbench.analysis.aggregates import expanded_confidence, interquartile_mean, probability_of_improvement
from actbench.analysis.statistics import CONFIDENCE, TAIL

Array = NDArray[np.float64]
Interval = tuple[Array, Array]

SEEDS = (2, 3, 4, 5, 6, 8, 10, 15, 20)
TASK_SEEDS = (3, 4, 5, 6, 8, 10, 20)
TASKS = 8
SHARED = (0.0, 0.5, 0.9)  # the fraction of the variance that two paired runs share
RESAMPLES = 1_999
CHUNK = 100  # experiments processed at a time
# Distributions of the paired differences. All have mean 0.
DISTRIBUTIONS: dict[str, Callable[[np.random.Generator, tuple[int, int]], Array]] = {
    "normal": lambda random, shape: random.normal(size=shape),
    "heavy tails (Laplace)": lambda random, shape: random.laplace(size=shape),
    "skewed (exponential)": lambda random, shape: random.exponential(size=shape) - 1,
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--draws", type=int, default=4_000, help="simulated experiments per cell of the first table")
    draws = parser.parse_args().draws
    print_row(["distribution of the differences", "n", *METHODS])
    print_row(["---", "---:", *["---:"] * len(METHODS)])
    for distribution, draw in DISTRIBUTIONS.items():
        for n in SEEDS:
            differences = draw(np.random.default_rng(n), (draws, n))
            coverages = [coverage(method, differences) for method in METHODS.values()]
            print_row([distribution, str(n), *map(percent, coverages)])
    print()
    print_row(["seeds", "joint resampling, expanded CI", "joint resampling", "resampling per task"])
    print_row(["---:"] * 4)
    for n in TASK_SEEDS:
        print_row([str(n), *map(percent, task_coverage(n, draws // 4))])
    print()
    print_row(["seeds", "IQM", *(f"P(better), {shared:.0%} of the variance shared" for shared in SHARED)])
    print_row(["---:"] * (2 + len(SHARED)))
    for n in (6, 10, 20):
        shares = [reported_coverage(n, draws // 8, shared) for shared in SHARED]
        print_row([str(n), percent(shares[0][0]), *(percent(better) for _, better in shares)])


def coverage(method: Callable[[Array], Interval], differences: Array) -> float:
    """Returns the fraction of rows of (draws, n) whose interval contains the true mean, 0. A NaN interval is a miss."""
    covered = []
    with warnings.catch_warnings(), np.errstate(all="ignore"):
        warnings.simplefilter("ignore")  # a resample that repeats a single value has zero variance
        for part in np.array_split(differences, -(-len(differences) // CHUNK)):
            low, high = method(part)
            covered.append((low <= 0) & (high >= 0))
    return float(np.concatenate(covered).mean())


def t_interval(x: Array) -> Interval:
    interval = stats.ttest_1samp(x, 0.0, axis=1).confidence_interval(CONFIDENCE)
    return interval.low, interval.high


def bootstrap(x: Array, method: str) -> Interval:
    sampling = {"n_resamples": RESAMPLES, "method": method, "rng": 0}
    interval = stats.bootstrap((x,), np.mean, axis=1, vectorized=True, **sampling).confidence_interval
    return interval.low, interval.high


def studentised(x: Array) -> Interval:
    """Computes actbench.analysis.statistics.studentised_interval for many rows at once."""
    n = x.shape[1]
    resampled = x[:, np.random.default_rng(0).integers(0, n, (RESAMPLES, n))]  # (draws, RESAMPLES, n)
    mean = x.mean(1)
    t = (resampled.mean(2) - mean[:, None]) / (resampled.std(2, ddof=1) / np.sqrt(n))
    t[resampled.std(2) == 0] = np.nan
    low, high = np.nanquantile(t, [TAIL, 1 - TAIL], axis=1)
    error = x.std(1, ddof=1) / np.sqrt(n)
    return mean - high * error, mean - low * error


METHODS: dict[str, Callable[[Array], Interval]] = {
    "t": t_interval,
    "percentile": partial(bootstrap, method="percentile"),
    "BCa": partial(bootstrap, method="BCa"),
    "studentised": studentised,
}


def task_coverage(n: int, draws: int) -> Array:
    """Returns the coverage of three bootstrap intervals for a difference of interquartile means that is truly 1 point.

    The methods resample the seeds jointly for all tasks, with and without an expanded confidence level, or separately
    for each task. Tasks differ in difficulty and noise, and a pre-trained model's scores are correlated across tasks.
    """
    random = np.random.default_rng(n)
    levels, noise = np.linspace(55, 90, TASKS), np.linspace(3, 1, TASKS)
    covered = np.zeros(3)
    for _ in range(draws):
        baseline, other = (random.normal(size=(n, 1)) + noise * random.normal(size=(n, TASKS)) for _ in range(2))
        baseline, treatment = levels + baseline, levels + baseline + 1 + other
        joint = random.integers(0, n, (RESAMPLES, n, 1)).repeat(TASKS, axis=2)
        per_task = random.integers(0, n, (RESAMPLES, n, TASKS))
        for place, (seeds, level) in enumerate(
            [(joint, expanded_confidence(n)), (joint, CONFIDENCE), (per_task, CONFIDENCE)]
        ):
            first, second = (np.take_along_axis(side[None], seeds, axis=1) for side in (treatment, baseline))
            low, high = np.quantile(iqm(first) - iqm(second), [(1 - level) / 2, (1 + level) / 2])
            covered[place] += low <= 1 <= high
    return covered / draws


def reported_coverage(n: int, draws: int, shared: float) -> tuple[float, float]:
    """Returns the coverage of the intervals that reports give for the interquartile mean and for P(better).

    A fraction `shared` of the variance of a run's scores comes from its seed, and is common to both runs of a pair.
    Half of the shared variance, and half of the remaining variance, is common to all tasks.
    """
    random = np.random.default_rng(n)
    gain, covered = 0.3, np.zeros(2)
    truth = float(stats.norm.cdf(gain / np.sqrt(2)))  # P(better) for two independent runs, each with variance 1

    def noise() -> Array:
        return (random.normal(size=(n, 1)) + random.normal(size=(n, TASKS))) / np.sqrt(2)

    for _ in range(draws):
        seeds = np.sqrt(shared) * noise()
        treatment, baseline = (seeds + np.sqrt(1 - shared) * noise() + plus for plus in (gain, 0.0))
        estimates = interquartile_mean(baseline), probability_of_improvement(treatment, baseline)
        for place, (estimate, true) in enumerate(zip(estimates, (0.0, truth), strict=True)):
            assert estimate.interval_95 is not None
            covered[place] += estimate.interval_95[0] <= true <= estimate.interval_95[1]
    return float(covered[0] / draws), float(covered[1] / draws)


def iqm(scores: Array) -> Array:
    return np.asarray(stats.trim_mean(scores.reshape(len(scores), -1), 0.25, axis=1))


def percent(share: float) -> str:
    return f"{100 * share:.1f}"


def print_row(cells: Iterable[str]) -> None:
    print("| " + " | ".join(cells) + " |", flush=True)


if __name__ == "__main__":
    main()
