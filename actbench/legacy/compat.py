"""Finds a planned run among the stored runs, even if an earlier release gave it a different name.

training/identity.py defines the name of a new run. An equivalent stored run may be named differently because:

- Its name hashes the whole file of a custom activation, or too little of that file.
- It used another checkpoint interval. The name hashes `checkpoint.every_steps`, which does not affect results.
- It is a fine-tuning run whose name hashes settings that have no effect, or which did not clip its gradients.

Conversely, a stored run may have the same name but not be equivalent: it stores different code, or it was trained with
the mixture weights of another recipe. Such a run is skipped, and the planned run gets a fallback name.

The analysis and the reports import this module to find runs affected by since-fixed bugs, so it must not import torch.
"""

from __future__ import annotations

import glob
import math
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

from actbench.activations import source_file
from actbench.activations.custom.source_hash import definition_hash
from actbench.activations.custom.sources import TAG
from actbench.activations.registry import is_built_in
from actbench.config import FinetuneSettings, Recipe
from actbench.config.placement import path_in_run, placement, short_name, user_files
from actbench.config.schema import CheckpointSection
from actbench.errors import BadInput
from actbench.store import Run, RunWriter
from actbench.store.installed_code import check_same_function
from actbench.store.run import subfolders
from actbench.training.identity import CodeHashes, Identity, code_hashes, name_prefix, pretraining_identity, run_name
from actbench.training.lineage import first_sequence, sequences_read

if TYPE_CHECKING:
    from actbench.data.facts import SetFacts
    from actbench.data.tokens.packing import TokenData


def folder_of(recipe: Recipe, runs: Path, tokens: TokenData, set_facts: Mapping[str, SetFacts]) -> Path:
    """Returns the folder of the recipe's run on these tokens.

    Raises BadInput if the stored run has a matching name but was trained with a different activation function.
    """
    names = candidate_names(recipe, runs, tokens, set_facts)
    wrong = with_wrong_mixture_weights(runs, names, tokens)
    folder = run_folder(runs, [name for name in names if name not in wrong])
    has_custom_code = not all(is_built_in(spec.name) for spec in placement(recipe.model).values())
    if has_custom_code and (folder / "run.json").exists():
        check_same_function(Run(folder), recipe)
    return folder


def run_folder(runs: Path, names: Sequence[str]) -> Path:
    for name in names:
        if (runs / name).exists():
            return runs / name
    return runs / names[0]


def names_by_identity(recipe: Recipe, identity: Identity, code: CodeHashes | None = None) -> list[str]:
    """Returns the name for a new run, followed by the older name that hashes a custom activation's whole file.

    If `code` is given, returns only the name with these hashes.
    """
    if code:
        return [run_name(recipe, identity, code)]
    return [
        run_name(recipe, identity, code_hashes(recipe)),
        run_name(recipe, identity, code_hashes(recipe, whole_file=True)),
    ]


def run_names(
    recipe: Recipe, tokens: TokenData, set_facts: Mapping[str, SetFacts], code: CodeHashes | None = None
) -> list[str]:
    """Returns the possible names of the recipe's run on these tokens, starting with the name for a new run.

    A data mixture also gets fallback names, in case a run with the wrong mixture weights has taken its name.
    """
    identity = pretraining_identity(recipe, tokens.hash, set_facts)
    names = names_by_identity(recipe, identity, code)
    if "parts" in tokens.facts:
        names += names_by_identity(recipe, identity | {"weights": "its own"}, code)
    return names


def candidate_names(recipe: Recipe, runs: Path, tokens: TokenData, set_facts: Mapping[str, SetFacts]) -> list[str]:
    """Returns the names under which the recipe's run may be stored, starting with the name for a new run.

    If none of them exists, appends the name of a stored run that differs only in its checkpoint interval, if any.
    """
    names = _names_by_stored_code(recipe, runs, tokens, set_facts)
    if any((runs / name).exists() for name in names):
        return names
    intervals = _checkpoint_intervals(runs, name_prefix(recipe))
    for every_steps in sorted(intervals - {recipe.checkpoint.every_steps}):
        as_stored = recipe.model_copy(update={"checkpoint": CheckpointSection(every_steps=every_steps)})
        for name in _names_by_stored_code(as_stored, runs, tokens, set_facts):
            # Accept only a run that is finished or has a checkpoint. Any other would restart from scratch, and record
            # a different interval from the one hashed into its name.
            if Run(runs / name).is_finished or RunWriter(runs / name).checkpoint.exists():
                return [*names, name]
    return names


def _names_by_stored_code(
    recipe: Recipe, runs: Path, tokens: TokenData, set_facts: Mapping[str, SetFacts]
) -> list[str]:
    """Returns the recipe's `run_names`, adjusted by comparing the source code stored in existing runs.

    A stored run's name may come from an older hash that missed a statement. A run that stores the same code is added
    under its own name. A run that stores different code is skipped, and a fallback name is used instead.
    """
    names = run_names(recipe, tokens, set_facts)
    if not user_files(recipe):
        return names
    code = code_hashes(recipe)
    new_name, *earlier_names = names
    fallback_names = run_names(recipe, tokens, set_facts, code | {"name": "spare"})
    names = [new_name, *fallback_names, *earlier_names]

    for name in (new_name, *sibling_runs(runs / new_name)):
        with suppress(BadInput, KeyError):  # not started, or corrupted
            run = Run(runs / name)
            its_code = run.info["code"]
            if name not in names:
                differs_in_code_alone = its_code != code and name in run_names(recipe, tokens, set_facts, its_code)
                if not differs_in_code_alone:
                    continue
            if recorded_code(run.recipe, its_code, run.folder) == code:
                names.append(name)
            else:
                names = [other for other in names if other != name]
    return names


def recorded_code(recipe: Recipe, code: Mapping[str, str], folder: Path) -> dict[str, str]:
    """Returns a run's code hashes, recomputed from the copy of the code in its folder if that is a single file.

    Earlier versions hashed more of the file, or less. The code is not executed.
    """
    hashes = dict(code)
    for slot, spec in placement(recipe.model).items():
        file = source_file(spec.name)
        if file is None:
            continue
        is_single_file = path_in_run(file) == file.name
        if is_single_file and (folder / file.name).is_file():
            hashes[slot] = _rehashed(code.get(slot, ""), folder / file.name, spec.name)
    return hashes


def _rehashed(code: str, file: Path, name: str) -> str:
    """Returns the code hash of the activation in this single file, with the tags of `code`."""
    _, *tags = code.split(TAG)
    return TAG.join([definition_hash(file.read_bytes(), short_name(name)), *tags])


def with_wrong_mixture_weights(runs: Path, names: Sequence[str], tokens: TokenData) -> set[str]:
    """Returns the names whose stored run was trained with the mixture weights of another recipe."""
    if "parts" not in tokens.facts:
        return set()
    started = [name for name in names if (runs / name / "run.json").is_file()]
    return {name for name in started if has_wrong_mixture_weights(Run(runs / name))}


def sibling_runs(folder: Path) -> list[str]:
    names = runs_with_prefix(folder.parent, _prefix(folder.name))
    return [name for name in names if name != folder.name]


def runs_with_prefix(runs: Path, prefix: str) -> list[str]:
    return _listing(runs).get(prefix, [])


def _names_by_prefix(runs: Path) -> dict[str, list[str]]:
    names: dict[str, list[str]] = {}
    for name in subfolders(runs):
        names.setdefault(_prefix(name), []).append(name)
    return names


_listing: Callable[[Path], dict[str, list[str]]] = _names_by_prefix


@contextmanager
def listing_once() -> Iterator[None]:
    """Lists each runs folder only once within the block. Planning a study would otherwise list it for every run."""
    global _listing
    outer, _listing = _listing, cache(_listing)
    try:
        yield
    finally:
        _listing = outer


def _prefix(name: str) -> str:
    return name.rpartition("-")[0]


def _checkpoint_intervals(runs: Path, prefix: str) -> set[int]:
    intervals = set()
    for name in runs_with_prefix(runs, prefix):
        with suppress(BadInput, KeyError, ValueError):  # not started, corrupted, or from another version
            intervals.add(_checkpoint_interval(runs, name))
    return intervals


@cache  # called for every run of a study; a run's name determines the value
def _checkpoint_interval(runs: Path, name: str) -> int:
    section = Run(runs / name).info["recipe"].get("checkpoint", {})
    return CheckpointSection.model_validate(section).every_steps


def finetuning_folder(runs: Path, name_without: Callable[[Collection[str]], str], unused: Collection[str]) -> Path:
    """Returns the folder of a fine-tuning run, whether or not the run keeps its weights.

    `name_without` returns the run's name with the given settings excluded from the hash. A stored run's name may hash
    the `unused` settings, whereas a new run's name excludes them.
    """
    with_unused_settings = runs / name_without(["keep_weights"])
    if not unused or with_unused_settings.exists():
        return with_unused_settings
    return runs / name_without(["keep_weights", *unused])


def turns_clipping_off(runs: Path, recipe: Recipe, settings: FinetuneSettings) -> bool:
    """Whether `clip_norm` is left at its default, and the recipe's model keeps the old default of no clipping."""
    return "clip_norm" not in settings.model_fields_set and predates_clipping(runs.resolve(), recipe.name)


@cache  # a study calls this once per run
def predates_clipping(runs: Path, model: str) -> bool:
    """Whether this model has fine-tuning runs from a version that did not clip gradients by default.

    Such a model keeps the old default, so that its runs are still found and new ones can be paired with them.
    """
    for record in runs.glob(f"{glob.escape(model)}-*-s*-s*/run.json"):
        with suppress(BadInput, KeyError):  # corrupted, or not a fine-tuning run
            if "accumulate" not in Run(record.parent).info["finetune"]:  # a setting that came with the new default
                return True
    return False


def corrected_faults(run: Run) -> list[str]:
    """Describes the since-fixed bugs that affected this run's pre-training."""
    recipe = run.info["recipe"]
    faults = []
    if "start" not in recipe:  # every version that records "start" has the next two bugs fixed
        experts = recipe["model"].get("moe")
        if experts and experts.get("top_k", 1) > 1 and experts.get("router_z"):
            faults.append("a z-loss not divided by top_k")
        if recipe["model"].get("ffn_in_std") == "as_released":
            faults.append("only some weights drawn as released")
    if has_wrong_mixture_weights(run.pretraining):
        faults.append("the mixture weights of another recipe")
    if recipe.get("start") and _repeats_its_parent(run.pretraining):
        faults.append("the batches of its parent")
    return faults


def _repeats_its_parent(run: Run) -> bool:
    """Whether continued pre-training repeated the batches of an earlier run, in the same order."""
    if run.kind != "pretrain" or first_sequence(run.recipe):
        return False
    return sequences_read(run.recipe, run.info["data"], run.folder.parent) > 0


def has_wrong_mixture_weights(run: Run) -> bool:
    """Whether the run used the mixture weights of the recipe that filled the token cache, instead of its own."""
    if not run.info["data"].get("parts"):
        return False
    used_shares = [part["weight"] for part in run.info["data"]["parts"]]
    weights = [part.weight for part in getattr(run.recipe.corpus, "parts", ())]
    stated_shares = [weight / sum(weights) for weight in weights]
    return not all(map(math.isclose, stated_shares, used_shares, strict=False))
