"""Links the comparisons of a model's long runs to the matching comparisons of its short runs.

The short runs (a study's `first_looks`) have the same model and seeds, but fewer steps.
"""

from collections.abc import Mapping

from actbench.analysis.cohorts import grouped, run_setup
from actbench.analysis.comparisons import Comparison, ComparisonSet
from actbench.analysis.gain_retention import gain_retention

# The keys in which short and long runs may differ. With equal warm-up steps, their `warmup_fraction` differs.
LENGTH_DEPENDENT_KEYS = ("budget.steps", "budget.tokens", "budget.minutes", "optimizer.lr", "schedule.warmup_fraction")


def link_short_runs(results: ComparisonSet, short_recipes: Mapping[str, str]) -> None:
    """Marks the comparisons of the short runs, and sets `gain_retention` on the matching comparisons of the long runs.

    `short_recipes` maps the recipe name of the long runs to that of the short runs. Only the pre-training validation
    loss is considered.
    """
    loss_comparisons = [each for each in results.all if each.cohort.measure == "pretrain"]
    by_recipe = grouped(loss_comparisons, lambda each: each.variant.first.recipe.name)
    for long_recipe, short_recipe in short_recipes.items():
        short_comparisons = by_recipe.get(short_recipe, [])
        for short in short_comparisons:
            short.is_short_run = True
        for long in by_recipe.get(long_recipe, []):
            for short in short_comparisons:
                has_same_setup = _setup_without_length(short) == _setup_without_length(long)
                if has_same_setup and _steps(short) < _steps(long) and _has_verdict(short) and _has_verdict(long):
                    long.gain_retention = gain_retention(
                        _differences_by_seed(short), _differences_by_seed(long), _steps(short), _steps(long)
                    )


def _has_verdict(comparison: Comparison) -> bool:
    return comparison.difference is not None and not comparison.difference.withheld


def _setup_without_length(comparison: Comparison) -> object:
    """Returns the activation, baseline and settings that the short runs must share with the long runs."""
    baseline = comparison.partner.label if comparison.partner else None
    return comparison.variant.label, baseline, run_setup(comparison.variant.first, LENGTH_DEPENDENT_KEYS)


def _differences_by_seed(comparison: Comparison) -> Mapping[int, float]:
    assert comparison.finding is not None
    return comparison.finding.by_seed


def _steps(comparison: Comparison) -> int:
    return comparison.variant.first.summary["steps"]
