"""Prevents `restore` from loading trained coefficients into a function that has been edited since.

A saved model names the user's file, but does not contain it. So a hash of the activation's definition is saved in a
file beside the weights. The hash is not stored in the tensor that describes the swap (see record.py), because that
tensor must have the same shape as in older checkpoints.
"""

import json
from collections.abc import Iterable
from pathlib import Path

from torch import nn

from actbench.activations.custom.loading import loaded
from actbench.activations.custom.source_hash import definition_hash, file_hash
from actbench.activations.registry import source_file
from actbench.errors import BadInput, Problem

FILE = "swapped_code.json"
ATTRIBUTE = "swap_code_hashes"


def remember_code(activation: nn.Module, name: str) -> None:
    """Hashes a user's activation and its helper modules now, because the files may be edited during training."""
    if file := source_file(name):
        defined_as = name.rpartition(":")[2]
        hashes = {f"{file.name}:{defined_as}": definition_hash(file.read_bytes(), defined_as)}
        execution = loaded(file)
        for module in sorted(execution.module_files() - {execution.path}):
            hashes[module.name] = file_hash(module.read_bytes())
        vars(activation)[ATTRIBUTE] = hashes


def save_code_hashes(model: nn.Module, folder: Path) -> None:
    if hashes := _hashes(model.modules()):
        (folder / FILE).write_text(json.dumps(hashes, indent=2) + "\n", encoding="utf-8")


def check_code_hashes(activations: Iterable[nn.Module], folder: Path) -> None:
    """Raises BadInput if the definition of an activation differs from the one that the saved model was trained with."""
    file = folder / FILE
    if not file.is_file():
        return
    try:
        saved = dict(json.loads(file.read_bytes()))
    except (ValueError, TypeError) as error:
        raise BadInput(Problem(f"damaged: {error}", str(file), hint="delete it to load without this check")) from None
    for name, digest in _hashes(activations).items():
        if saved.get(name, digest) != digest:
            hint = f"go back to the code that was trained; or delete {FILE}, if it computes the same function"
            raise BadInput(Problem(f"{name} has been edited since the model was trained", str(folder), hint=hint))


def _hashes(modules: Iterable[nn.Module]) -> dict[str, str]:
    hashes: dict[str, str] = {}
    for module in modules:
        hashes |= vars(module).get(ATTRIBUTE, {})
    return hashes
