"""What a user's script can name: commands, Python's public names, keys of YAML files, activations and shipped recipes.

At a release, `python tests/support/surface.py` adds what is new to tests/compat/released.yaml.
"""

import importlib
import inspect
from pathlib import Path

import yaml
from typer.main import get_command

from actbench import activations
from actbench.cli.main import app
from actbench.config import FinetuneSettings, Recipe, SquadSettings
from actbench.config.shipped import shipped
from actbench.study import Study

RELEASED = Path(__file__).parents[1] / "compat" / "released.yaml"
HEADER = "# What releases offer. tests/support/surface.py adds to it, and nothing is ever taken out.\n"
PUBLIC_MODULES = ("actbench", "actbench.activations", "actbench.config", "actbench.store", "actbench.study")
IN_THE_MANUAL = (
    "actbench.training.loop:TrainingModule",
    "actbench.training.plan:plan",
    "actbench.training.pretrain:pretrain",
)


def released():
    return yaml.safe_load(RELEASED.read_text(encoding="utf-8"))


def options(command=None, name="actbench"):
    """Each command's options, by its full name."""
    command = command or get_command(app)
    spellings = [word for option in command.params for word in (*option.opts, *option.secondary_opts)]
    found = {name: [word for word in spellings if word.startswith("-")]}
    for word, subcommand in getattr(command, "commands", {}).items():
        found |= options(subcommand, f"{name} {word}")
    return found


def keys():
    """The keys of each kind of section, by the key that leads to it."""
    found = {}
    for root in (Recipe, Study, FinetuneSettings, SquadSettings):
        schema = root.model_json_schema()
        for path, key in _keys_below(schema, root.__name__, schema.get("$defs", {})):
            found.setdefault(path, {})[key] = None
    return {path: list(names) for path, names in found.items()}


def _keys_below(node, path, definitions):
    if "$ref" in node:
        name = node["$ref"].rpartition("/")[2]
        others = {other: value for other, value in definitions.items() if other != name}  # a section may hold itself
        yield from _keys_below(definitions.get(name, {}), path, others)
    for key, value in node.get("properties", {}).items():
        yield path, key
        yield from _keys_below(value, f"{path}.{key}", definitions)
    for inner in (node.get("items"), *node.get("anyOf", ()), *node.get("oneOf", ())):
        if inner:
            yield from _keys_below(inner, path, definitions)


def built_in():
    """Each activation's options, and the names of the shipped recipes and studies."""
    found = {name: parameters(activations.get(name)) for name in activations.available()}
    return found | {"shipped files": list(shipped())}


def imported(name):
    """What a name such as "actbench.store:Run" stands for."""
    module, attribute = name.split(":")
    return getattr(importlib.import_module(module), attribute)


def parameters(function, *, by_position=False):
    """The names of its parameters, or of those that can be given by position. A constant has none."""
    try:
        signature = inspect.signature(function)
    except (TypeError, ValueError):
        return []
    kinds = [inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD]
    if not by_position:
        kinds.append(inspect.Parameter.KEYWORD_ONLY)
    return [name for name, parameter in signature.parameters.items() if parameter.kind in kinds]


def _today():
    names = [f"{module}:{name}" for module in PUBLIC_MODULES for name in importlib.import_module(module).__all__]
    values = {name: imported(name) for name in (*names, *IN_THE_MANUAL)}
    return {
        "options": options(),
        "keys": keys(),
        "built in": built_in(),
        "parameters": {name: parameters(value) for name, value in values.items()},
        "positions": {name: order for name, value in values.items() if (order := parameters(value, by_position=True))},
    }


if __name__ == "__main__":
    surface = released() if RELEASED.exists() else {}
    for part, subjects in _today().items():
        for subject, words in subjects.items():
            known = surface.setdefault(part, {}).setdefault(subject, [])
            known += [word for word in words if word not in known]
    RELEASED.write_text(HEADER + yaml.safe_dump(surface, default_flow_style=None, width=120), encoding="utf-8")
