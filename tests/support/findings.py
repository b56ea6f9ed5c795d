"""Findings on plain numbers."""

from actbench.analysis.findings import Question, compare
from actbench.analysis.observations import observed
from actbench.analysis.verdicts import Policy


def finding_on(results, baseline_results):
    """The finding on two variants' losses, by task and then by seeds."""
    observations = observed("mine", results) + observed("base", baseline_results)
    (finding,) = compare(observations, [Question("mine", "base")], Policy())
    return finding


def finding_of(*differences):
    """The finding on pairs that differ by so much."""
    by_seeds = {(seed, 0): difference for seed, difference in enumerate(differences)}
    return finding_on({"": by_seeds}, {"": dict.fromkeys(by_seeds, 0.0)})
