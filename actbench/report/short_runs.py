"""When runs are too short for their verdict to be trusted in longer training, and the words for that limit."""

from collections.abc import Iterable

from actbench.analysis.comparisons import Comparison
from actbench.report.numbers import join, value_range
from actbench.store import Run

SHORT = 10  # tokens a parameter: with fewer, a difference is often a head start
HEAD_START = "a lead may be a head start"
LIMIT = f"Below {SHORT} tokens a parameter, {HEAD_START} that longer training does not keep."


def tokens_per_parameter(run: Run) -> float | None:
    """How long the run's model was pre-trained for its size; None for a published model, trained elsewhere."""
    pretraining = run.pretraining
    if pretraining.kind != "pretrain" or not pretraining.summary.get("tokens"):
        return None
    return pretraining.summary["tokens"] / pretraining.info["model"]["parameters"]


def is_short(run: Run) -> bool:
    """Whether a lead of the run may be a head start. A model that was trained before has no start to measure."""
    length = tokens_per_parameter(run)
    if length is None or run.pretraining.info["recipe"].get("start"):
        return False
    return round(length, 1) < SHORT


def short_run_notes(comparisons: Iterable[Comparison]) -> list[str]:
    """One note that names the models whose differences come from short runs; none if there are no such models."""
    lengths: dict[str, list[float]] = {}  # by model
    for comparison in comparisons:
        run = comparison.variant.first
        if comparison.difference and is_short(run):
            lengths.setdefault(comparison.cohort.name, []).append(tokens_per_parameter(run) or 0.0)
    if not lengths:
        return []
    models = [f"{value_range(of_model, '{:.2g}'.format)} in {model}" for model, of_model in lengths.items()]
    return [f"{LIMIT} Tokens a parameter here: {join(models)}."]
