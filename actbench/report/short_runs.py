"""How long runs were trained, and the limit that this sets to their verdict.

No length is known to be enough: in a narrow BERT, a sure lead at 30 tokens a parameter is inconclusive at 120.
"""

from collections.abc import Iterable
from typing import NamedTuple

from actbench.analysis.cohorts import Cohort, grouped
from actbench.analysis.comparisons import Comparison
from actbench.analysis.statistics import Difference
from actbench.analysis.verdicts import LIMIT
from actbench.report.numbers import LOSS, join, millions, plural, significant, value_range, with_interval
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
    """Whether a new model saw fewer than SHORT tokens a parameter. No verdict depends on that."""
    length = tokens_per_parameter(run)
    if length is None or run.pretraining.info["recipe"].get("start"):
        return False
    return round(length, 1) < SHORT


def model_notes(cohorts: Iterable[Cohort]) -> list[str]:
    """A note with the size and the steps of each model that was pre-trained here; none if there is no such model."""
    described = []
    for model, of_model in grouped(cohorts, lambda cohort: cohort.model).items():
        trainings = [training_of(variant.first) for cohort in of_model for variant in cohort.variants]
        if known := list(filter(None, trainings)):
            size = value_range([training.parameters for training in known], millions)
            described.append(f"{model} has {size} parameters, and {plural(known[0].steps, 'step')} of pre-training")
    return [f"{'; '.join(described)}."] if described else []


def length_notes(comparisons: Iterable[Comparison], *, with_limit: bool = True) -> list[str]:
    """A note that names the steps behind the differences, and one on each course; none if nothing was pre-trained here.

    The first one ends with LIMIT, unless each difference was measured at two lengths.
    """
    steps: dict[str, list[int]] = {}  # by model
    courses = []
    has_one_length = False
    for comparison in comparisons:
        training = training_of(comparison.variant.first)
        if comparison.difference and training:
            steps.setdefault(comparison.cohort.model, []).append(training.steps)
            if comparison.course:
                courses.append(course_note(comparison))
            elif not comparison.is_first_look:
                has_one_length = True
    if not steps:
        return []
    models = [f"{value_range(of_model)} steps of {model}" for model, of_model in steps.items()]
    limit = f" {LIMIT}" if with_limit and (has_one_length or not courses) else ""
    return [f"Measured after {join(models)}.{limit}", *courses]


def course_note(comparison: Comparison) -> str:
    """Says what has become of the difference at the first look."""
    course, partner = comparison.course, comparison.partner
    assert course is not None and partner is not None
    subject = f"In {comparison.cohort.name}, {comparison.variant.label}"
    early, late = f"{course.early_steps:,} steps", f"{course.late_steps:,} steps"
    if course.share is None or course.interval is None:
        differences = f"{_nats(course.early)} after {early}, and {_nats(course.late)} after {late}"
        return f"{subject} minus {partner.label} is {differences}."
    lead = f"{subject} leads {partner.label} by {significant(-(course.early.mean or 0), 3)} nats after {early}."
    percent = with_interval(100 * course.share, [100 * end for end in course.interval], 0).replace(" [", " % [")
    if course.interval[1] <= 0:
        return f"{lead} After {late}, none of that lead is left: {percent}."
    if not 0 <= course.share <= 1:
        return f"{lead} After {late}, that lead is at {percent} of its size."
    return f"{lead} After {late}, {percent} of that lead is left."


def _nats(difference: Difference) -> str:
    return LOSS.with_unit(with_interval(difference.mean, difference.interval_95, 3, "+"))
