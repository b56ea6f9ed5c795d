"""Links the comparisons of a model's long runs to the matching comparisons of its short runs.

The short runs (a study's `first_looks`) have the same model and seeds, but fewer steps.
"""

from collections.abc import Mapping

from actbench.analysis.cohorts import grouped, setup
from actbench.analysis.comparisons import Comparison, ComparisonSet
from actbench.analysis.courses import gain_retention

# The keys in which short and long runs may differ. The same number of warm-up steps is a different fraction of each.
FOLLOW_THE_LENGTH = ("budget.steps", "budget.tokens", "budget.minutes", "optimizer.lr", "schedule.warmup_fraction")


def add_first_looks(results: ComparisonSet, first_looks: Mapping[str, str]) -> None:
    """Marks the comparisons of the short runs, and sets `course` on the matching comparisons of the long runs.

    `first_looks` maps the recipe name of the long runs to that of the short runs. Only the pre-training validation loss
    is considered.
    """
    on_loss = [each for each in results.all if each.cohort.measure == "pretrain"]
    by_model = grouped(on_loss, lambda each: each.variant.first.recipe.name)
    for model, first_look in first_looks.items():
        short_comparisons = by_model.get(first_look, [])
        for early in short_comparisons:
            early.is_first_look = True
        for late in by_model.get(model, []):
            for early in short_comparisons:
                is_shorter = _without_length(early) == _without_length(late) and _steps(early) < _steps(late)
                if is_shorter and _is_fair(early) and _is_fair(late):
                    late.course = gain_retention(_by_seed(early), _by_seed(late), _steps(early), _steps(late))


def _is_fair(comparison: Comparison) -> bool:
    return comparison.difference is not None and not comparison.difference.withheld


def _without_length(comparison: Comparison) -> object:
    """Returns the labels and settings that the short runs must share with the long runs."""
    sides = comparison.variant.label, comparison.partner.label if comparison.partner else None
    return sides, setup(comparison.variant.first, FOLLOW_THE_LENGTH)


def _by_seed(comparison: Comparison) -> Mapping[int, float]:
    assert comparison.finding is not None
    return comparison.finding.by_seed


def _steps(comparison: Comparison) -> int:
    return comparison.variant.first.summary["steps"]
