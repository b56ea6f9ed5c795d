"""How long runs were trained, and the limit that this sets to their verdict.

No length is known to be enough: in a narrow BERT, a sure lead at 30 tokens a parameter is inconclusive at 120.
"""

from collections.abc import Iterable
from typing import NamedTuple

from actbench.analysis.comparisons import Comparison
from actbench.analysis.verdicts import LIMIT
from actbench.report.numbers import join, value_range
from actbench.store import Run

SHORT = 10  # tokens a parameter


class Training(NamedTuple):
    """The size of a model, and the length of its pre-training."""

    parameters: int
    steps: int


def training_of(run: Run) -> Training | None:
    """How the run's model was pre-trained; None for a published model, trained elsewhere."""
    if tokens_per_parameter(run) is None:
        return None
    return Training(run.pretraining.info["model"]["parameters"], run.pretraining.summary["steps"])


def tokens_per_parameter(run: Run) -> float | None:
    """How long the run's model was pre-trained for its size; None for a published model, trained elsewhere."""
    pretraining = run.pretraining
    if pretraining.kind != "pretrain" or not pretraining.summary.get("tokens"):
        return None
    return pretraining.summary["tokens"] / pretraining.info["model"]["parameters"]


def is_short(run: Run) -> bool:
    """Whether a new model saw fewer than SHORT tokens a parameter. Scripts read it; no verdict depends on it."""
    length = tokens_per_parameter(run)
    if length is None or run.pretraining.info["recipe"].get("start"):
        return False
    return round(length, 1) < SHORT


def length_notes(comparisons: Iterable[Comparison]) -> list[str]:
    """One note that names the steps behind the differences; none if no model was pre-trained here."""
    steps: dict[str, list[int]] = {}  # by model
    for comparison in comparisons:
        training = training_of(comparison.variant.first)
        if comparison.difference and training:
            steps.setdefault(comparison.cohort.model, []).append(training.steps)
    if not steps:
        return []
    models = [f"{value_range(of_model)} steps of {model}" for model, of_model in steps.items()]
    return [f"Measured after {join(models)}. {LIMIT}"]
