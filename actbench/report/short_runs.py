"""Writes the report's footnotes on how long the runs were trained, and on how that limits their verdicts.

We know of no training length beyond which a verdict stops changing. In a narrow BERT, a gain that is significant at 30
tokens per parameter is no longer significant at 120.
"""

from collections.abc import Iterable
from typing import NamedTuple

from actbench.analysis.cohorts import Cohort, grouped
from actbench.analysis.comparisons import Comparison
from actbench.analysis.statistics import Difference
from actbench.analysis.verdicts import EARLY_GAIN_CAVEAT
from actbench.report.numbers import (
    LOSS,
    digits_for,
    fixed,
    join,
    millions,
    plural,
    significant,
    value_range,
    with_interval,
)
from actbench.store import Run

SHORT = 10  # tokens per parameter


class Training(NamedTuple):
    """The size of a model, and the length of its pre-training."""

    parameters: int
    steps: int


def training_of(run: Run) -> Training | None:
    """Returns the size and the pre-training steps of the run's model; None if it was trained elsewhere."""
    if tokens_per_parameter(run) is None:
        return None
    return Training(run.pretraining.info["model"]["parameters"], run.pretraining.summary["steps"])


def tokens_per_parameter(run: Run) -> float | None:
    """Returns the pre-training tokens per parameter of the run's model; None if it was trained elsewhere."""
    pretraining = run.pretraining
    if pretraining.kind != "pretrain" or not pretraining.summary.get("tokens"):
        return None
    return pretraining.summary["tokens"] / pretraining.info["model"]["parameters"]


def is_short(run: Run) -> bool:
    """Whether a model trained from scratch saw fewer than SHORT tokens per parameter. No verdict depends on this."""
    length = tokens_per_parameter(run)
    if length is None or run.pretraining.info["recipe"].get("start"):
        return False
    return round(length, 1) < SHORT


def model_notes(cohorts: Iterable[Cohort]) -> list[str]:
    """Returns one note with the size and the steps of every model that was pre-trained here, or no note if none was."""
    described = []
    for model, of_model in grouped(cohorts, lambda cohort: cohort.model).items():
        trainings = [training_of(variant.first) for cohort in of_model for variant in cohort.variants]
        if known := list(filter(None, trainings)):
            size = value_range([training.parameters for training in known], millions)
            described.append(f"{model} has {size} parameters and was pre-trained for {plural(known[0].steps, 'step')}")
    return [f"{'; '.join(described)}."] if described else []


def length_notes(comparisons: Iterable[Comparison], *, with_caveat: bool = True) -> list[str]:
    """Returns a note that says after how many training steps the differences were measured.

    A `retention_note` follows for each comparison that was made at two training lengths. With `with_caveat`, the first
    note ends with EARLY_GAIN_CAVEAT, unless every comparison was made at two lengths. The list is empty if no model
    was pre-trained here.
    """
    steps: dict[str, list[int]] = {}  # by model
    retention_notes = []
    has_one_length = False
    for comparison in comparisons:
        training = training_of(comparison.variant.first)
        if comparison.difference and training:
            steps.setdefault(comparison.cohort.model, []).append(training.steps)
            if comparison.gain_retention:
                retention_notes.append(retention_note(comparison))
            elif not comparison.is_short_run:
                has_one_length = True
    if not steps:
        return []
    models = [f"{value_range(of_model)} steps of {model}" for model, of_model in steps.items()]
    caveat = f" {EARLY_GAIN_CAVEAT}" if with_caveat and (has_one_length or not retention_notes) else ""
    return [f"Measured after {join(models)}.{caveat}", *retention_notes]


def retention_note(comparison: Comparison) -> str:
    """Says how much of the gain in the short runs remains in the long runs.

    If the short runs show no significant gain, the note just gives both differences.
    """
    retention, partner = comparison.gain_retention, comparison.partner
    assert retention is not None and partner is not None
    name, model = comparison.variant.label, comparison.cohort.name
    early_runs, late = f"In the {retention.early_steps:,}-step runs", f"{retention.late_steps:,} steps"
    if retention.share is None or retention.interval is None:
        opening = f"{early_runs}, {name} minus {partner.label} is {_nats(retention.early)}."
        return f"{opening} After the {late} of {model}, it is {_nats(retention.late)}."
    early_gain = significant(-(retention.early.mean or 0), 3)
    opening = (
        f"{early_runs}, {name}'s loss is {early_gain} nats lower than {partner.label}'s. After the {late} of {model},"
    )
    ends = [100 * end for end in retention.interval]
    show = fixed(digits_for(ends, 0))
    percent, interval = f"{show(100 * retention.share)}%", f"95% CI {show(ends[0])}% to {show(ends[1])}%"
    if retention.interval[1] <= 0:
        return f"{opening} none of that gain remains ({percent}; {interval})."
    if not 0 <= retention.share <= 1:
        return f"{opening} the gain is {percent} of its early size ({interval})."
    return f"{opening} {percent} of that gain remains ({interval})."


def _nats(difference: Difference) -> str:
    return LOSS.with_unit(with_interval(difference.mean, difference.interval_95, 3, "+"))
