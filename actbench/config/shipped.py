"""Finds the recipes and studies that ship with actbench by name, such as "nano/gpt" for recipes/nano/gpt.yaml.

A study's name omits its folder, as in "findings".
"""

from pathlib import Path

from actbench.config.optimizers import OPTIMIZERS
from actbench.files import user_path

FOLDER = Path(__file__).parents[1] / "recipes"  # a symlink to recipes/ in a clone, and a copy in a wheel
RECORD = "record"  # the subfolder of studies/ for studies that exist only to reproduce the published results
TRY_SHORT, TRY_LONG = "femto/gpt-quiet", "femto/gpt-lasting"  # the short and the long runs of `actbench try`


def shipped() -> dict[str, Path]:
    names = {path: path.relative_to(FOLDER).with_suffix("").as_posix() for path in sorted(FOLDER.rglob("*.yaml"))}
    return {_without_folder_of_studies(name): path for path, name in names.items()}


def derived_recipes() -> dict[Path, str]:
    """The YAML of the recipes that `actbench try` trains with optimisers that have a `try_lr`. They have no files."""
    recipes = {}
    for kind, optimizer in OPTIMIZERS.items():
        if optimizer.try_lr is None:
            continue
        for base in (TRY_SHORT, TRY_LONG):
            path = FOLDER / f"{base}-{kind}.yaml"
            section = f"{{kind: {kind}, lr: {optimizer.try_lr}}}"
            recipes[path] = f"{{extends: {base}, name: {path.stem}, optimizer: {section}}}"
    return recipes


def is_shipped(path: Path) -> bool:
    return path.resolve().is_relative_to(FOLDER.resolve())


def find_file(name: str | Path, folder: Path = Path()) -> Path:
    """Resolves `name` relative to `folder`, falling back to the shipped file of that name if there is one."""
    path = folder / user_path(name)
    if path.exists() and not path.is_dir():
        return path
    known = _without_folder_of_studies(str(name).removeprefix("recipes/").removesuffix(".yaml"))
    if FOLDER / f"{known}.yaml" in derived_recipes():
        return FOLDER / f"{known}.yaml"
    return shipped().get(known, path)


def _without_folder_of_studies(name: str) -> str:
    return name.removeprefix(f"studies/{RECORD}/").removeprefix("studies/")
