"""Recipes: the schema, and the resolution of YAML files and `--set` into one frozen, validated `Recipe`."""

from actbench.config.finetuning import FinetuneSettings, SquadSettings
from actbench.config.reading.resolve import dump, load, load_recipe
from actbench.config.schema import ActivationSpec, Recipe

__all__ = ["ActivationSpec", "FinetuneSettings", "Recipe", "SquadSettings", "dump", "load", "load_recipe"]
