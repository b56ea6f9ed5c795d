"""Checks that the installed code behind an activation has not changed since training. Runs keep no copy of packages.

A fingerprint is a few numbers that summarise what an activation computes. It reveals a change in a package that the
activation calls.
"""

import json
from typing import TypedDict

from actbench.activations.custom.fingerprint import agree, fingerprint
from actbench.activations.custom.sources import installed_hash, is_updated
from actbench.activations.registry import is_built_in
from actbench.config import Recipe
from actbench.config.placement import placement, short_name, with_copied_files
from actbench.errors import BadInput, Problem
from actbench.store.atomic import write_text
from actbench.store.run import Run

# In a run's folder: the hashes of updated code that the user has accepted, and that code's fingerprints.
ACCEPTED, ACCEPTED_FINGERPRINTS = ".updated-code-accepted", ".updated-fingerprints-accepted"


class Accepted(TypedDict):
    fingerprints: dict[str, list[float]]


def fingerprints(recipe: Recipe) -> dict[str, list[float]]:
    custom = {slot: spec for slot, spec in placement(recipe.model).items() if not is_built_in(spec.name)}
    by_site = {slot: fingerprint(spec.name, spec.options) for slot, spec in custom.items()}
    return {slot: values for slot, values in by_site.items() if values}


def check_installed_code(run: Run) -> None:
    """Raises BadInput if a package's activation has changed since the run, unless the user has accepted that."""
    file = run.folder / ACCEPTED
    accepted = file.read_text(encoding="utf-8").split() if file.exists() else []
    for name in _updated_activations(run):
        if installed_hash(name) not in accepted:
            message = f"the installed code of {short_name(name)} has changed since {run.id} was trained"
            accept = f"actbench runs trust --updated-code {run.folder}"
            raise BadInput(Problem(message, hint=f"install that version again; if it computes the same: {accept}"))
    if run.info.get("fingerprints"):
        check_same_function(run, with_copied_files(run.recipe, run.file))


def check_same_function(run: Run, recipe: Recipe) -> None:
    """Raises BadInput if an activation of the recipe computes something else than it did in the stored run."""
    recorded = run.info.get("fingerprints")
    if not recorded:
        return
    if (run.folder / ACCEPTED_FINGERPRINTS).exists():
        recorded = run.read(ACCEPTED_FINGERPRINTS, Accepted)["fingerprints"]
    for slot, values in fingerprints(recipe).items():
        if not agree(values, recorded.get(slot, [])):
            name = short_name(placement(recipe.model)[slot].name)
            message = f"{name} computes other values than when {run.id} was trained, so a package that it uses changed"
            accept = f"actbench runs trust --updated-code {run.folder}"
            hint = f"install that version again, or rename the activation to train new runs; to use the run: {accept}"
            raise BadInput(Problem(message, hint=hint))


def accept_installed_code(run: Run) -> None:
    """Lets the run load with the code that is installed now. A later update is refused again."""
    hashes = map(installed_hash, _updated_activations(run))
    write_text(run.folder / ACCEPTED, "\n".join(hashes))
    if run.info.get("fingerprints"):
        accepted = Accepted(fingerprints=fingerprints(with_copied_files(run.recipe, run.file)))
        write_text(run.folder / ACCEPTED_FINGERPRINTS, json.dumps(accepted))


def _updated_activations(run: Run) -> list[str]:
    code = run.info.get("code")
    if not code:  # all are built in
        return []
    placed = placement(with_copied_files(run.recipe, run.file).model)
    return sorted({spec.name for slot, spec in placed.items() if is_updated(spec.name, code.get(slot, ""))})
