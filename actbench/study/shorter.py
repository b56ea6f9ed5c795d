"""The baseline's second, smaller budget, from which analysis/exchange.py tells what a difference is worth."""

from actbench.config import Recipe
from actbench.config.schema import BudgetSection

# Far enough for a clear difference of losses, and near enough for the slope to be that of the full budget.
SHORTER = 2 / 3
SUFFIX = "-shorter"
MAX_NAME = 61  # characters of a recipe's name


def why_not_shortened(recipe: Recipe) -> str:
    """Why the recipe has no smaller budget with a whole schedule; empty if it has."""
    if recipe.total_steps is None or recipe.total_steps < 2:
        return "needs a budget in steps or tokens, of two steps or more"
    coefficients = (recipe.optimizer.activation, *recipe.optimizer.activation_overrides)
    if any(section.unfreeze_after for section in coefficients):
        return "cannot shorten a schedule that has unfreeze_after"
    return ""


def shortened(recipe: Recipe) -> Recipe:
    """The recipe with the smaller budget. Its warm-up and decay are fractions of that, so they shrink with it."""
    assert recipe.total_steps is not None
    name = recipe.name[: MAX_NAME - len(SUFFIX)] + SUFFIX
    return recipe.model_copy(update={"name": name, "budget": BudgetSection(steps=round(SHORTER * recipe.total_steps))})
