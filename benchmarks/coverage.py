"""Simulates how often a 95% confidence interval contains the true value. docs/statistics.md shows the table.

    python benchmarks/coverage.py

Each draw simulates an experiment with a true difference of zero. With 10,000 draws, a coverage near 95% is accurate to
about 0.4 percentage points (two standard errors).
"""

from collections.abc import Callable
from statistics import median

import numpy as np
from numpy.typing import NDArray

from actbench.analysis.estimates import paired

SEEDS = (2, 3, 6)
DRAWS = 10_000
# Distributions of the paired differences. All have a mean of 0 and a standard deviation of 1.
DISTRIBUTIONS: dict[str, Callable[[np.random.Generator, tuple[int, int]], NDArray[np.float64]]] = {
    "normal": lambda random, shape: random.normal(size=shape),
    "heavy tails (Laplace)": lambda random, shape: random.laplace(scale=0.5**0.5, size=shape),
    "skewed (exponential)": lambda random, shape: random.exponential(size=shape) - 1,
}


def intervals(distribution: str, n_seeds: int) -> list[tuple[float, float]]:
    """Returns the confidence interval of each simulated experiment."""
    experiments = DISTRIBUTIONS[distribution](np.random.default_rng(n_seeds), (DRAWS, n_seeds))
    return [interval for differences in experiments.tolist() if (interval := paired(differences).interval())]


def table() -> str:
    """Returns a Markdown table of the coverage, and of the median half-width for normal differences."""
    rows = [["seeds", *DISTRIBUTIONS, "median half-width, in sd"], ["---:"] * (2 + len(DISTRIBUTIONS))]
    for n_seeds in SEEDS:
        simulated = {distribution: intervals(distribution, n_seeds) for distribution in DISTRIBUTIONS}
        coverages = [sum(low <= 0 <= high for low, high in each) / DRAWS for each in simulated.values()]
        half_width = median((high - low) / 2 for low, high in simulated["normal"])
        rows.append([str(n_seeds), *(f"{coverage:.1%}" for coverage in coverages), f"{half_width:.1f}"])
    return "".join(f"| {' | '.join(row)} |\n" for row in rows)


if __name__ == "__main__":
    print(table(), end="")
