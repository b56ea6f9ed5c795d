"""A study as it was read, in a form that can be exported and read again in another folder."""

import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from actbench.config import Recipe
from actbench.config.placement import activation_spec, as_recorded, placement
from actbench.config.reading.resolve import Source, read_chain
from actbench.store.archive import STUDY_RECORD
from actbench.store.index import flat
from actbench.store.run import data_sha256
from actbench.training.hf.import_model import PREFIX

EXPORTED = "study.yaml"  # the study's file in an archive
KEPT_CODE = re.compile(r"^activation-[0-9a-f]{8}(\.py|/.*\.py):\w+")  # the name of a run's copy of an activation
TYPED_CODE = re.compile(r"^.*?\.py:\w+")


@dataclass(frozen=True)
class Snapshot:
    """The YAML data of a study and of each experiment's recipe, with `extends`, --set and --data resolved.

    A published model has an empty recipe. Each run stores a copy of the code of a user's activation. `code` maps the
    activation's name as the user typed it, such as "mine.py:x_gelu", to the name that refers to that copy.
    """

    study: dict[str, Any]
    recipes: list[dict[str, Any]]
    added: tuple[str, ...] = ()
    code: dict[str, str] = field(default_factory=dict)
    file_hash: str = ""  # the hash of the study file when it was read


def snapshot_of(
    study: Source, bases: Sequence[Source], changes: Source, added: Sequence[str], recipes: Iterable[Recipe]
) -> Snapshot:
    """Returns the snapshot of a study.

    `bases` are the experiments' base recipes, with the `changes` from --set applied. `recipes` are the resolved recipes
    of all runs.
    """
    data = as_json_data(study.data)
    written: list[dict[str, Any]] = []
    for number, (experiment, base) in enumerate(zip(data["experiments"], bases, strict=True), start=1):
        if experiment["recipe"].startswith(PREFIX):
            experiment["axes"] = {key: [value] for key, value in flat(changes.data)} | experiment["axes"]
            written.append({})
        else:
            experiment["recipe"] = f"recipe-{number}.yaml"
            written.append(as_json_data(base.data))
    code = {}
    for recipe in {recipe.model.model_dump_json(): recipe for recipe in recipes}.values():
        for typed, kept in zip(
            placement(recipe.model).values(), placement(as_recorded(recipe).model).values(), strict=True
        ):
            if TYPED_CODE.match(typed.name):
                code[typed.name] = kept.name
    for name in added:  # recipes name an added activation by its full path
        if typed_code := TYPED_CODE.match(name):
            code[typed_code[0]] = code.get(activation_spec(typed_code[0]).name, typed_code[0])
    return Snapshot(data, written, tuple(added), code)


def with_code_renamed(data: Any, names: Mapping[str, str]) -> Any:
    """Renames each "file.py:name" activation in the JSON data according to `names`, and keeps its options."""
    return _with_strings(data, lambda text: TYPED_CODE.sub(lambda match: names.get(match[0], match[0]), text))


def with_code_beside(data: Any, file: Path) -> Any:
    """Resolves the activation paths of an imported study relative to `file`. Other studies' data is unchanged."""
    if not (file.parent / STUDY_RECORD).is_file():
        return data
    return _with_strings(data, lambda text: KEPT_CODE.sub(lambda match: f"{file.parent}/{match[0]}", text))


def file_hash(file: Path) -> str:
    """Returns the hash of a study file's data, merged with the files that it extends."""
    return data_sha256(as_json_data(read_chain(file).data))


def _with_strings(data: Any, change: Callable[[str], str]) -> Any:
    if isinstance(data, dict):
        return {key: _with_strings(value, change) for key, value in data.items()}
    if isinstance(data, list | tuple):
        return [_with_strings(value, change) for value in data]
    return change(data) if isinstance(data, str) else data


def as_json_data(data: Any) -> Any:
    """Returns a copy of YAML data, with aliases expanded and dates converted to strings."""
    return json.loads(json.dumps(data, default=str))
