"""Corpora as releases up to 0.8 read them, so that their runs can be evaluated and resumed.

- The built-in corpus was extracted from the documentation of the installed packages. It cannot be generated again. A
  run on it records the packages' `versions`, and so does its entry in the cache.
- Another rule decided what is a copy of held-out data, and its result was not recorded.
- Files at any depth of a folder named splits.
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
CACHE_FORMAT = 8  # of the tokens that 0.8 packed

_selected: ContextVar[Mapping[str, Any] | None] = ContextVar("selected", default=None)


def _data_before_0_9(run: Run) -> Mapping[str, Any] | None:
    """Returns the run's record of its data. None if the run is from a later release, or has not started."""
    with suppress(BadInput):
        return None if "copies" in run.info["data"] else run.info["data"]
    return None


def versions_of(run: Run) -> dict[str, str | None] | None:
    """Returns the package versions of the run's extracted corpus. None if it has no such corpus."""
    return _versions(run.info["data"])


def _versions(data: Mapping[str, Any]) -> dict[str, str | None] | None:
    corpus = data.get("corpus", {})
    return next((part["versions"] for part in corpus.get("parts", [corpus]) if "versions" in part), None)


def unfinished_before_0_9(runs: Path, prefix: str) -> list[Run]:
    """Returns the unfinished runs with this name prefix that were started by a release up to 0.8."""
    named = [Run(runs / name) for name in runs_with_prefix(runs, prefix)]
    return [run for run in named if run.status != "finished" and _data_before_0_9(run)]


@contextmanager
def corpus_as_in(run: Run) -> Iterator[None]:
    """Within the block, corpora are read as by the release that started the run."""
    token = _selected.set(_data_before_0_9(run))
    try:
        yield
    finally:
        _selected.reset(token)


def reads_as_before_0_9() -> bool:
    """Whether `corpus_as_in` has selected a run of a release up to 0.8."""
    return _selected.get() is not None


def extracted_source() -> Source | None:
    """Returns the extracted corpus that `corpus_as_in` selects, if any. Raises BadInput if it is not cached."""
    versions = _versions(_selected.get() or {})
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
