"""Shortens a recipe, so that the baseline can also be trained on a smaller budget.

From the baseline's losses at the two budgets, analysis/exchange.py converts a difference in loss into the equivalent
number of training tokens.
"""

from actbench.config import Recipe
from actbench.config.schema import BudgetSection

# The smaller budget as a fraction of the full one. It is small enough to give a clear difference in loss, and large
# enough that the measured slope of loss against tokens still holds at the full budget.
SHORTER = 2 / 3
SUFFIX = "-shorter"
MAX_NAME = 61  # characters of a recipe's name


def why_not_shortened(recipe: Recipe) -> str:
    """Returns the reason why the recipe's budget and schedule cannot be shortened, or "" if they can."""
    if recipe.total_steps is None or recipe.total_steps < 2:
        return "needs a budget in steps or tokens, of two steps or more"
    coefficients = (recipe.optimizer.activation, *recipe.optimizer.activation_overrides)
    if any(section.unfreeze_after for section in coefficients):
        return "cannot shorten a schedule that has unfreeze_after"
    return ""


def shortened(recipe: Recipe) -> Recipe:
    """Returns the recipe with the smaller budget. Warm-up and decay are fractions of the budget, so they shrink too."""
    assert recipe.total_steps is not None
    name = recipe.name[: MAX_NAME - len(SUFFIX)] + SUFFIX
    return recipe.model_copy(update={"name": name, "budget": BudgetSection(steps=round(SHORTER * recipe.total_steps))})
