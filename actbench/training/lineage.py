"""What a model has from the runs that it was trained further from. Reports ask too, so this must not import torch."""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from actbench.config import Recipe
from actbench.errors import BadInput
from actbench.store import Run
from actbench.store.lineage import lineage, parent_of


def origin_of(run: Run) -> dict[str, Any]:
    """The source and licence of the pretrained checkpoint that the run is or was trained from; empty if unknown."""
    if run.kind == "finetune":
        with suppress(BadInput, OSError):
            return origin_of(Run(run.folder.parent / run.info["parent"]))
        return {}
    *_, oldest = lineage(run)
    return dict(oldest.info.get("origin", {}))


def sequences_read(recipe: Recipe, data: Mapping[str, Any], runs: Path) -> int:
    """How far the runs that the recipe starts from have got in its own order of sequences; 0 if none has that order.

    `data` are the facts of the recipe's tokens. An order follows from the seed and the number of sequences alone.
    """
    parent = parent_of(recipe, runs)
    if parent is None:
        return 0
    furthest = 0
    for run in lineage(parent):
        earlier = run.recipe
        if run.imported or (earlier.seed, earlier.batch.length) != (recipe.seed, recipe.batch.length):
            continue
        if _training_sizes(run.info["data"]) & _training_sizes(data):
            furthest = max(furthest, first_sequence(earlier) + run.summary["steps"] * earlier.batch.sequences)
    return furthest


def first_sequence(recipe: Recipe) -> int:
    """The position in the order of sequences at which the recipe's training begins."""
    return (recipe.start.skipped_sequences or 0) if recipe.start else 0


def _training_sizes(data: Mapping[str, Any]) -> set[tuple[int | None, int]]:
    """The number of training tokens of a corpus, or of each part of a mixture. A part's index seeds its order."""
    if "parts" in data:
        return {(index, part["splits"]["train"]["tokens"]) for index, part in enumerate(data["parts"])}
    if "splits" in data:
        return {(None, data["splits"]["train"]["tokens"])}
    return set()  # a Trainer's checkpoint that was imported without its text
