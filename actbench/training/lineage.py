"""The runs that a model was trained further from. Reports read them too, so this file must not import torch."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from actbench.errors import BadInput
from actbench.store import Run
from actbench.store.archive import WEIGHTS


def lineage(run: Run) -> Iterator[Run]:
    """Yields a pre-trained run, the run that it started from, and so on, as far as they still exist."""
    seen = set()
    current: Run | None = run
    while current is not None and current.id not in seen:
        seen.add(current.id)
        yield current
        current = _parent(current)


def _parent(run: Run) -> Run | None:
    start = run.recipe.start
    if start is None:
        return None
    for folder in (run.folder.parent / Path(start.run).name, Path(start.run)):  # the runs may have been moved
        with suppress(BadInput, OSError):  # a damaged or unreadable parent counts as missing
            parent = Run(folder)
            if parent.file_hashes.get(WEIGHTS) == start.weights and parent.recipe:
                return parent
    return None


def origin_of(run: Run) -> dict[str, Any]:
    """The source and licence of the pretrained checkpoint that the run is or was trained from; empty if unknown."""
    if run.kind == "finetune":
        with suppress(BadInput, OSError):
            return origin_of(Run(run.folder.parent / run.info["parent"]))
        return {}
    *_, oldest = lineage(run)
    return dict(oldest.info.get("origin", {}))
