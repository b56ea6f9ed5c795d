"""Finds the ancestors of a run that continued pre-training from another run."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from actbench.config import Recipe
from actbench.errors import BadInput
from actbench.store.archive import WEIGHTS
from actbench.store.run import Run


def lineage(run: Run) -> Iterator[Run]:
    """Yields a pre-trained run, the run that it started from, and so on, as far as they still exist."""
    seen = set()
    current: Run | None = run
    while current is not None and current.id not in seen:
        seen.add(current.id)
        yield current
        current = parent_of(current.recipe, current.folder.parent)


def parent_of(recipe: Recipe, runs: Path) -> Run | None:
    """Returns the run that the recipe starts from, if it still exists in `runs` or at its recorded path."""
    start = recipe.start
    if start is None:
        return None
    for folder in (runs / Path(start.run).name, Path(start.run)):  # the runs may have been moved
        with suppress(BadInput, OSError):  # a damaged or unreadable parent counts as missing
            parent = Run(folder)
            if parent.file_hashes.get(WEIGHTS) == start.weights and parent.recipe:
                return parent
    return None
