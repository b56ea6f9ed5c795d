"""Decides which of the user's paths belong to which variant, that is, to which of the alternatives being compared."""

import glob
import re
from collections.abc import Sequence
from pathlib import Path

from actbench.analysis.cohorts import grouped
from actbench.errors import BadInput, Problem
from actbench.verdict.names import RUN_NUMBER, seed_match

# Maps each variant's name to the folders or files that hold its logs.
Variants = dict[str, list[Path]]

_ENDING = re.compile(r"\.(txt|log|out|err|jsonl?|csv|tsv)(\.gz|\.zst)?$", re.IGNORECASE)


def variants_in(folder: Path) -> Variants:
    """Groups a folder's entries into variants by names such as base_seed0.log. Raises BadInput if that fails."""
    entries = sorted(path for path in folder.iterdir() if not path.name.startswith("."))
    variants = _by_name([path for path in entries if _variant_in_name(path)])
    if len(variants) < 2 or all(len(runs) == 1 for runs in variants.values()):
        hint = f"give a folder or a pattern such as '{folder}/base_*' for each variant, the baseline first"
        raise BadInput(Problem("there is nothing to compare it with", str(folder), hint=hint))
    return variants


def variants_of(paths: Sequence[Path]) -> Variants:
    """Treats each path or glob pattern as a variant.

    If the paths are individual runs, as after a shell has expanded a pattern, they are grouped by name instead.
    """
    if len({path.resolve() for path in paths}) < len(paths):
        raise BadInput(Problem("a folder is named twice", hint="give one for each variant"))
    # Folders such as rank_1 and rank_2 may be variants, so only the word "seed" makes one a run.
    if all((path.is_file() or "seed" in path.name.lower()) and _variant_in_name(path) is not None for path in paths):
        variants = _by_name(paths)
        if 1 < len(variants) < len(paths):
            return variants
    places = [[path] if path.exists() else _matches(path) for path in paths]
    names = [path.absolute().name if path.exists() else path.name.strip("*-_") for path in paths]
    if len(set(names)) < len(names) or not all(names):
        names = list(map(str, paths))
    return dict(zip(names, places, strict=True))


def _matches(pattern: Path) -> list[Path]:
    """Returns the paths that match the pattern, or else the pattern itself, so that it is reported as missing."""
    return sorted(map(Path, glob.glob(str(pattern)))) or [pattern]  # noqa: PTH207  # Path.glob rejects absolute paths


def _by_name(runs: Sequence[Path]) -> Variants:
    by_place = grouped(runs, lambda path: path.parent / (_variant_in_name(path) or ""))
    names = [place.absolute().name for place in by_place]
    if len(set(names)) < len(names):
        names = list(map(str, by_place))
    return dict(zip(names, by_place.values(), strict=True))


def _variant_in_name(run: Path) -> str | None:
    """A run's name without its seed, or else without the number at its end; None if it has neither."""
    name = _ENDING.sub("", run.name)
    number = seed_match(name) or RUN_NUMBER.search(name)
    if number is None:
        return None
    return (name[: number.start()].rstrip("-_. ") + name[number.end() :]).strip("-_. ")
