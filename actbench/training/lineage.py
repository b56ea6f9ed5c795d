"""Finds what a model inherits from the runs that it was initialised from.

Reports use this file too, so it must not import torch.
"""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from actbench.config import Recipe
from actbench.errors import BadInput
from actbench.store import Run
from actbench.store.lineage import lineage, parent_of


def origin_of(run: Run) -> dict[str, Any]:
    """Returns the source and licence of the pretrained checkpoint that the run derives from; empty if unknown."""
    if run.kind == "finetune":
        with suppress(BadInput, OSError):
            return origin_of(Run(run.folder.parent / run.info["parent"]))
        return {}
    *_, oldest = lineage(run)
    return dict(oldest.info.get("origin", {}))


def sequences_read(recipe: Recipe, data: Mapping[str, Any], runs: Path) -> int:
    """Returns the position in the recipe's data order up to which its ancestor runs have trained.

    The data order is the shuffled order of the training sequences, and depends only on the seed and their number. The
    result is 0 if no ancestor used the same order. `data` describes the recipe's tokenised corpus.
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
    return (recipe.start.skipped_sequences or 0) if recipe.start else 0


def _training_sizes(data: Mapping[str, Any]) -> set[tuple[int | None, int]]:
    """Returns (index, number of training tokens) for each part of a mixture. A single corpus has the index None.

    The index is included because it seeds the part's data order.
    """
    if "parts" in data:
        return {(index, part["splits"]["train"]["tokens"]) for index, part in enumerate(data["parts"])}
    if "splits" in data:
        return {(None, data["splits"]["train"]["tokens"])}
    return set()  # a Trainer's checkpoint that was imported without its corpus
