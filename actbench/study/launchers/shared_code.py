"""Decides which tasks can share a process or compiled code, and whether compiling is worth the time.

Compiling a small model takes about as long as training it, but all seeds of one recipe compile to the same code. So a
local study compiles once, in a worker that then trains those runs in turn.
"""

from collections.abc import Sequence

from actbench.activations.registry import is_built_in, source_file
from actbench.analysis.cohorts import grouped
from actbench.config import Recipe
from actbench.config.placement import coefficient_settings, placement
from actbench.nn.size import with_gelu
from actbench.study.follow_ups import FinetuneFollowUp
from actbench.study.tasks import Task
from actbench.training.plan import Plan, is_long_enough_to_compile
from actbench.training.runtime import footprint
from actbench.training.runtime.hardware import choose, has_compiler, is_tiny
from actbench.training.runtime.loggers import enabled_loggers

# the recipe sections that determine what a step computes
SECTIONS = {"model", "corpus", "tokenizer", "batch", "hardware"}
SMALL_BYTES = 64 << 20


def code_key(recipe: Recipe) -> str:
    """Returns a key that is equal for recipes that compile to the same code.

    Examples are recipes that differ only in seed, learning rate or number of steps.
    """
    settings = coefficient_settings(recipe.optimizer, list(placement(recipe.model)))
    frozen = [slot for slot, setting in settings.items() if setting.frozen or setting.unfreeze_after]
    return f"{recipe.model_dump_json(include=SECTIONS)} {frozen}"


def keys_worth_sharing(plans: Sequence[Plan]) -> frozenset[str]:
    """Returns the `code_key`s for which a study compiles once and reuses the code across runs.

    If compiling is worth it for one activation, all activations of that model are compiled, so that both runs of a pair
    execute the same way.
    """
    by_key = grouped(filter(_can_share, plans), lambda plan: code_key(plan.recipe))
    models = {_model_key(group[0].recipe) for group in by_key.values() if len(group) > 1 and _is_worth_compiling(group)}
    return frozenset(key for key, group in by_key.items() if _model_key(group[0].recipe) in models)


def compiles_tiny_models(recipes: Sequence[Recipe]) -> bool:
    """Whether tiny models among these recipes will share compiled CPU code, as far as is known before planning."""
    tiny = [recipe for recipe in recipes if is_tiny(recipe) and recipe.hardware.compile != "never"]
    if len(tiny) < 2 or not has_compiler("cpu") or not is_long_enough_to_compile(tiny, "cpu"):
        return False
    return choose(tiny[0].hardware, tiny[0].model.d_model).device == "cpu"


def leaves_no_state(task: Task, recipe: Recipe) -> bool:
    """Whether a task on this recipe's model leaves no state in its process that could affect a later task.

    A user's file is executed again for each run, but an installed package cannot be. Loggers leave state too: trackio
    goes on writing to the first folder that it was given.
    """
    if not all(source_file(spec.name) or is_built_in(spec.name) for spec in placement(recipe.model).values()):
        return False
    if isinstance(task.follow_up, FinetuneFollowUp):
        return not task.follow_up.settings.logger
    return task.follow_up is not None or not enabled_loggers(recipe.logging)


def users_activations(recipe: Recipe) -> frozenset[str]:
    return frozenset(spec.name for spec in placement(recipe.model).values() if source_file(spec.name))


def memory_group(recipe: Recipe) -> str:
    """Returns a key that is equal for pre-training runs that may share a worker.

    A run records the peak memory of its process, which cannot be reset. So runs share a process only if they have the
    same size, or if their tensors are small compared with the libraries.
    """
    tensor_bytes = footprint.memory_bytes(recipe, "fp32", device="cpu") - footprint.PROCESS_BYTES
    return "small" if tensor_bytes < SMALL_BYTES else code_key(recipe)


def _can_share(plan: Plan) -> bool:
    device = plan.hardware.device
    # A CPU without a compiler counts too, so that the scheduler can warn about the missing compiler.
    is_compilable = device == "cpu" or has_compiler(device)
    return is_compilable and plan.hardware.strategy == "single" and plan.recipe.hardware.compile != "never"


def _is_worth_compiling(group: Sequence[Plan]) -> bool:
    recipes = [plan.recipe for plan in group]
    return recipes[0].hardware.compile == "always" or is_long_enough_to_compile(recipes, group[0].hardware.device)


def _model_key(recipe: Recipe) -> str:
    """Like `code_key`, but the same for every activation."""
    without_activation = recipe.model_copy(update={"model": with_gelu(recipe.model)})
    return without_activation.model_dump_json(include=SECTIONS, exclude={"model": {"activation_scale"}})
