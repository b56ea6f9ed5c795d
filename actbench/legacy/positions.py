"""Supports stored runs of continued pre-training that truncated the model's context length to `batch.length`."""

from pathlib import Path

from actbench.config import Recipe
from actbench.messages import log
from actbench.store import Run, RunWriter


def with_stored_positions(recipe: Recipe, folder: Path) -> Recipe:
    """Returns the recipe with the context length of the weights already in its folder. Warns if that is shorter.

    Up to 0.4.0, continued pre-training truncated a model's positions to `batch.length`. Such a run has the same name as
    a run that keeps all positions, because both train the same weights on the same batches.
    """
    run = Run(folder)
    has_weights = run.is_finished or RunWriter(folder).checkpoint.exists()
    if recipe.start is None or not has_weights:
        return recipe
    stored = run.recipe.context_length
    if stored == recipe.context_length:
        return recipe
    if stored < recipe.context_length:
        loss = f"has only {stored} of its parent's {recipe.context_length} positions"
        log.warning(f"{run.id} {loss} (to keep them all, remove the run and train it again)")
    return recipe.model_copy(update={"start": recipe.start.model_copy(update={"positions": stored})})
