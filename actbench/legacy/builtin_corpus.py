"""The built-in corpus of releases up to 0.8, which was extracted from the documentation of the installed packages.

It cannot be generated again. A run on it records the packages' `versions`, and so does its entry in the cache.
"""

import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from typing import Any

from actbench.data import cache
from actbench.data.corpus.source import Source, numbered
from actbench.errors import BadInput, Problem
from actbench.legacy.compat import runs_with_prefix
from actbench.store import Run

FILE = "documents.jsonl"

Versions = dict[str, str | None]

_selected: ContextVar[Versions | None] = ContextVar("selected", default=None)


def versions_of(run: Run) -> Versions | None:
    """Returns the package versions of the run's extracted corpus. None if it has no such corpus, or has not started."""
    with suppress(BadInput):
        data: Mapping[str, Any] = run.info["data"]
        corpus = data.get("corpus", {})
        for part in corpus.get("parts", [corpus]):
            if "versions" in part:
                return part["versions"]
    return None


def unfinished_on_extracted_corpus(runs: Path, prefix: str) -> list[Run]:
    """Returns the unfinished runs with this name prefix that were started on an extracted corpus."""
    named = [Run(runs / name) for name in runs_with_prefix(runs, prefix)]
    return [run for run in named if run.status != "finished" and versions_of(run)]


@contextmanager
def builtin_corpus_of(run: Run) -> Iterator[None]:
    """Within the block, `source: builtin` stands for the corpus that the run was trained on."""
    token = _selected.set(versions_of(run))
    try:
        yield
    finally:
        _selected.reset(token)


def extracted_source() -> Source | None:
    """Returns the extracted corpus that `builtin_corpus_of` selects, if any. Raises BadInput if it is not cached."""
    versions = _selected.get()
    if versions is None:
        return None
    for name, folder in cache.folders().items():
        entry = cache.open_entry(folder, verify=True) if name.startswith("builtin/") else None
        if entry and entry.facts["versions"] == versions:
            lines = (folder / FILE).read_text(encoding="utf-8").splitlines()
            facts = {"source": "builtin", "versions": versions}
            return Source("the earlier builtin corpus", facts, facts, numbered(partial(map, json.loads, lines)))
    message = f"the run's corpus is the builtin corpus of an earlier release, and is not in {cache.root()}"
    raise BadInput(Problem(message, hint="set ACTBENCH_CACHE to the cache that the run was trained with"))
