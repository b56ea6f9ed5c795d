"""Which runs can share their compiled code, and whether compiling pays for them together."""

import sys
from collections.abc import Sequence

import torch

from actbench.config import Recipe
from actbench.config.placement import coefficient_settings, placement
from actbench.nn.size import with_gelu
from actbench.training.plan import Plan, is_long_enough_to_compile
from actbench.training.runtime.hardware import has_compiler, is_tiny

SECTIONS = {"model", "corpus", "tokenizer", "batch", "hardware"}  # of a recipe: these decide what a step computes


def code_key(recipe: Recipe) -> str:
    """Is equal for recipes that compile to the same code, such as those that differ only in seed, rate or length."""
    settings = coefficient_settings(recipe.optimizer, list(placement(recipe.model)))
    frozen = [slot for slot, setting in settings.items() if setting.frozen or setting.unfreeze_after]
    return f"{recipe.model_dump_json(include=SECTIONS)} {frozen}"


def keys_worth_sharing(plans: Sequence[Plan]) -> frozenset[str]:
    """The `code_key`s of those runs of a study that are compiled once for several.

    If that pays for one activation, it holds for all in the same model, so that the runs of a pair agree.
    """
    recipes = [plan.recipe for plan in plans if _can_share(plan)]
    by_key: dict[str, list[Recipe]] = {}
    for recipe in recipes:
        by_key.setdefault(code_key(recipe), []).append(recipe)
    models = {_model_key(group[0]) for group in by_key.values() if len(group) > 1 and _pays(group)}
    return frozenset(key for key, group in by_key.items() if _model_key(group[0]) in models)


def compiles_tiny_models(recipes: Sequence[Recipe]) -> bool:
    """Whether tiny models among these runs will share compiled code, as far as that is known before planning."""
    tiny = [recipe for recipe in recipes if is_tiny(recipe) and recipe.hardware.compile != "never"]
    return len(tiny) > 1 and can_fork() and has_compiler("cpu") and is_long_enough_to_compile(tiny, "cpu")


def can_fork() -> bool:
    """Whether a process still works as a fork after it has trained.

    The numerical libraries of macOS do not allow that. Nor does torch beside a GPU: the first backward pass starts a
    thread for it, even if the model is on the CPU.
    """
    return sys.platform == "linux" and torch.accelerator.device_count() == 0


def _can_share(plan: Plan) -> bool:
    is_one_cpu_process = plan.hardware.device == "cpu" and plan.hardware.strategy == "single"
    return is_one_cpu_process and plan.recipe.hardware.compile != "never" and can_fork()


def _pays(group: Sequence[Recipe]) -> bool:
    return group[0].hardware.compile == "always" or is_long_enough_to_compile(group, "cpu")


def _model_key(recipe: Recipe) -> str:
    """Like `code_key`, but the same for every activation."""
    without_activation = recipe.model_copy(update={"model": with_gelu(recipe.model)})
    return without_activation.model_dump_json(include=SECTIONS, exclude={"model": {"activation_scale"}})
