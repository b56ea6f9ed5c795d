"""The table of runs: one row per run, with the COLUMNS and every key of the run's recipe and results.

`.index` in the runs folder caches the rows, so that thousands are listed quickly. Every run's file times and sizes are
checked on each read, and an index that is missing, damaged or from another version is rebuilt.
"""

import contextlib
import json
import os
import zlib
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

from actbench.errors import BadInput
from actbench.store.atomic import replacing
from actbench.store.run import Run, subfolders
from actbench.store.schema import Summary

INDEX = ".index"
VERSION = "actbench index 3"
# Columns shadow a recipe's section or key of the same name.
COLUMNS = (
    "run", "kind", "status", "activation", "model", "seed", "task", "loss", "metric", "score", "created", "parent",
)  # fmt: skip
ALIASES = {"val_loss": "loss", "validation_loss": "loss", "name": "model"}
MISSING = object()
NO_MANIFEST = "-"  # ends the stamp of an unfinished run
READ_ERRORS = (BadInput, KeyError, TypeError, ValueError, AttributeError)  # raised by reading a damaged record


Values = dict[str, object]  # keyed by the names that a user may type, as in --where


@dataclass(frozen=True)
class IndexRow:
    """One run's columns, results and recipe. The results include any fine-tuning settings; `columns` lacks the status.

    `stamp` changes when the run's files do.
    """

    root: Path
    id: str
    stamp: str
    columns: Values
    results: Values
    recipe: Values  # without seed and name, so that many runs share it

    @property
    def folder(self) -> Path:
        """The run's folder. Built on demand: a listing of thousands of runs needs none."""
        return self.root / self.id

    @cached_property
    def status(self) -> str:
        """The run's current status, which for an unfinished run can change without any file changing."""
        return Run(self.folder).status if self.stamp.endswith(NO_MANIFEST) else "finished"

    def value(self, key: str, default: Any = None) -> Any:
        """Returns the value of a column, or of a dotted key in the recipe or results; `default` if the run lacks it."""
        key = ALIASES.get(key, key)
        if key in self.columns:
            return self.columns[key]
        if key == "status":
            return self.status
        for part in (self.recipe, self.results):
            value = _dotted(part, key)
            if value is None:
                default = None  # the key exists here, but the other part may have a value for it
            elif value is not MISSING:
                return value
        return default


def records(root: Path) -> tuple[list[IndexRow], dict[str, str]]:
    """Returns the runs under `root`, sorted by name, and an error message per unreadable run."""
    known = _load(root)
    table: list[IndexRow] = []
    damaged: dict[str, str] = {}
    for name, stamp in _stamps(root):
        row = known.get(name)
        if row is None or row.stamp != stamp:
            try:
                row = IndexRow(root, name, stamp, *read_row(Run(root / name)))
            except READ_ERRORS as error:
                if _stamp(f"{root}/{name}/run.json") is not None:  # otherwise the run has just been removed
                    damaged[name] = str(error) if isinstance(error, BadInput) else f"damaged: {error!r}"
                continue
        table.append(row)
    if {record.id: record.stamp for record in table} != {name: row.stamp for name, row in known.items()}:
        _save(root / INDEX, table)
    return table, damaged


def read_row(run: Run) -> tuple[Values, Values, Values]:
    """A run's columns, results and recipe. Raises one of READ_ERRORS where the run is damaged."""
    info = run.info
    summary: Summary = run.manifest["summary"] if run.manifest else {}
    headline = summary.get("headline")
    columns: Values = {
        "run": run.id,
        "kind": run.kind,
        "activation": run.activation,
        "model": info["recipe"]["name"],
        "seed": run.seed,
        "task": run.task,
        "loss": summary.get("validation_loss"),
        "metric": headline["metric"] if headline else None,
        "score": headline["value"] if headline else None,
        "created": info["created"],
        "parent": run.parent_id,
    }
    results: Values = dict(summary)
    if "finetune" in info:
        results["finetune"] = info["finetune"]
    if "finetune_seed" in info:
        results["finetune_seed"] = info["finetune_seed"]
    recipe = {key: value for key, value in info["recipe"].items() if key not in ("seed", "name")}
    return columns, results, recipe


def flat(section: Mapping[str, object], above: str = "") -> Iterator[tuple[str, Any]]:
    """Yields the dotted keys of nested sections with their values. An empty section counts as a value."""
    for key, value in section.items():
        if isinstance(value, dict) and value:
            yield from flat(value, f"{above}{key}.")
        else:
            yield f"{above}{key}", value


def changes(before: Mapping[str, object], now: Mapping[str, object]) -> dict[str, tuple[Any, Any]]:
    """Returns (old value, new value) for each dotted key in which two nested sections differ. A missing key is None."""
    a, b = dict(flat(before)), dict(flat(now))
    return {key: (a.get(key), b.get(key)) for key in a | b if a.get(key) != b.get(key)}


def _dotted(section: Any, key: str) -> Any:
    for part in key.split("."):
        if not isinstance(section, dict) or part not in section:
            return MISSING
        section = section[part]
    return section


def _stamps(root: Path) -> Iterator[tuple[str, str]]:
    """Each run's name and change stamp: the mtime, size and inode of run.json and manifest.json."""
    for name in subfolders(root):
        info_stamp = _stamp(f"{root}/{name}/run.json")
        if info_stamp is not None:
            manifest_stamp = _stamp(f"{root}/{name}/manifest.json") or NO_MANIFEST
            yield name, f"{info_stamp}/{manifest_stamp}"


def _stamp(path: str) -> str | None:
    """Returns a file's mtime, size and inode as a string, or None if the file is missing.

    If stat fails otherwise, returns "unreadable", so that reading the file reports the error.
    """
    try:
        state = os.stat(path)  # noqa: PTH116 -- twice as fast as Path.stat, over thousands of runs
    except FileNotFoundError, NotADirectoryError:
        return None
    except OSError:
        return "unreadable"
    return f"{state.st_mtime_ns}.{state.st_size}.{state.st_ino}"


def _load(root: Path) -> dict[str, IndexRow]:
    """Returns the cached rows by run id; empty if the index is missing, damaged or from another version."""
    try:
        header, _, body = (root / INDEX).read_bytes().partition(b"\n")
        if header != _header(body):
            return {}
        recipes, rows = json.loads(body)
    except OSError, ValueError:
        return {}
    cached = {}
    for stamp, columns, results, recipe_number in rows:
        cached[columns["run"]] = IndexRow(root, columns["run"], stamp, columns, results, recipes[recipe_number])
    return cached


def _save(path: Path, table: Iterable[IndexRow]) -> None:
    """Writes a header with a checksum, the distinct recipes, and the rows, which refer to a recipe by its number."""
    recipes: dict[str, int] = {}
    rows = []
    for record in table:
        number = recipes.setdefault(json.dumps(record.recipe), len(recipes))
        rows.append((record.stamp, record.columns, record.results, number))
    body = f"[[{','.join(recipes)}], {json.dumps(rows)}]".encode()
    with contextlib.suppress(OSError), replacing(path) as temporary:  # the last of several writers wins
        temporary.write_bytes(_header(body) + b"\n" + body)


def _header(body: bytes) -> bytes:
    return f"{VERSION} {zlib.crc32(body):08x}".encode()
