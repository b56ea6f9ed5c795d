"""The settings (model and training recipe) in which `actbench try` compares its activations.

A *trial* is one invocation of `actbench try`, and a *rung* is one model size of `--ladder`.
"""

from dataclasses import dataclass
from functools import cached_property
from operator import attrgetter
from pathlib import Path

from actbench.config import Recipe, load_recipe
from actbench.config.optimizers import OPTIMIZERS
from actbench.config.shipped import TRY_LONG, TRY_SHORT
from actbench.errors import BadInput, Problem

_SUFFIXES = {"muon": ""} | {kind: f"-{kind}" for kind in OPTIMIZERS if kind != "muon"}
SHORT_RECIPES = {kind: Path(TRY_SHORT + suffix) for kind, suffix in _SUFFIXES.items()}  # short runs, by optimiser
LONG_RECIPES = {kind: Path(TRY_LONG + suffix) for kind, suffix in _SUFFIXES.items()}
# Rung 1 is in LONG_RECIPES. The three largest are the models of the study `fineweb`.
HIGHER_RUNGS = tuple(map(Path, ("ladder/430k", "fineweb/13m", "fineweb/37m", "fineweb/124m")))
FALLBACK_RECIPE = Path("femto/gpt")  # the fallback for overrides that are incompatible with SHORT_RECIPES
LONGER = 4  # --thorough has a setting with this many times the training tokens


@dataclass(frozen=True)
class Setting:
    """A recipe file with overrides. The settings of a trial have different recipe names."""

    file: Path
    changes: tuple[str, ...]

    @cached_property
    def recipe(self) -> Recipe:
        """The recipe, before an activation is put into it."""
        return load_recipe(self.file, self.changes)

    def changed(self, *changes: str) -> Setting:
        return Setting(self.file, (*self.changes, *changes))


def budget_of(steps: int) -> list[str]:
    """Returns the overrides that replace any budget with this number of steps. An empty value unsets its key."""
    return ["budget.tokens=", "budget.minutes=", f"budget.steps={steps}"]


def optimizer_of(file: Path) -> str | None:
    """Returns the value of --optimizer that selects this file, or None if it is not a default recipe of `try`."""
    return next((kind for kind in SHORT_RECIPES if file in (SHORT_RECIPES[kind], LONG_RECIPES[kind])), None)


def shipped_name(file: Path) -> Path:
    """Returns the name of the default recipe that the file is a copy of, or else the file itself."""
    try:
        recipe = load_recipe(file)
    except BadInput:  # the recipe may lack required keys that --set supplies
        return file
    return next((own for own in (*SHORT_RECIPES.values(), *LONG_RECIPES.values()) if load_recipe(own) == recipe), file)


def two_lengths(first: Setting) -> list[Setting]:
    """The default trial: short runs of one of the SHORT_RECIPES, and long runs of the same model."""
    long = Setting(LONG_RECIPES[str(optimizer_of(first.file))], first.changes)
    if long.recipe.name == first.recipe.name:  # --set gave both the same name, but runs are looked up by name
        long = long.changed(f"name={first.recipe.name}-long")
    return [first, long]


def doubling_widths(first: Setting, sizes: int) -> list[Setting]:
    """`--sizes`: each model is twice as wide as the one before."""
    settings = [first]
    for _ in range(1, sizes):
        model = settings[-1].recipe.model
        keys = ("d_model", "n_heads", "moe.d_expert" if getattr(model, "moe", None) else "d_ff")
        wider = [f"model.{key}={2 * attrgetter(key)(model)}" for key in keys]
        settings.append(settings[-1].changed(*wider, f"name={first.recipe.name}-{2 * model.d_model}"))
    return settings


def with_robustness_checks(first: Setting) -> list[Setting]:
    """`--thorough`: the base setting, and the same with longer training, twice the width, or the other optimiser."""
    recipe = first.recipe
    if recipe.total_steps is None:
        raise BadInput(Problem("needs a budget in steps or tokens", "--thorough", hint="--steps 1000"))
    longer = [*budget_of(LONGER * recipe.total_steps), f"name={recipe.name}-longer"]
    longer.append(f"validation.every_steps={LONGER * recipe.validation.every_steps}")
    other = "muon" if recipe.optimizer.kind == "adamw" else "adamw"
    unset = [f"optimizer.{key}=" for key in OPTIMIZERS[recipe.optimizer.kind].exclusive_keys]
    with_other = first.changed(f"optimizer.kind={other}", *unset, f"name={recipe.name}-{other}")
    return [first, first.changed(*longer), doubling_widths(first, 2)[1], with_other]


def ladder_from(first: Setting, n_rungs: int) -> list[Setting]:
    """`--ladder`: one of the LONG_RECIPES, and then the larger models with the same overrides.

    Rungs whose recipe uses Muon take the first rung's optimiser. Rungs with AdamW follow a published recipe, and keep
    AdamW.
    """
    optimizer = first.recipe.optimizer
    suffix = first.recipe.name.removeprefix(load_recipe(LONG_RECIPES["muon"]).name)
    rungs = [first]
    for file in HIGHER_RUNGS[: n_rungs - 1]:
        shipped = load_recipe(file)
        follows_first = shipped.optimizer.kind == "muon"
        kind = optimizer.kind if follows_first else shipped.optimizer.kind
        # The first rung's learning rate is too high for larger models. So each rung uses its own. If the user changed
        # the first rung's learning rate, each rung's changes by the same factor.
        default_lr = load_recipe(LONG_RECIPES["muon"] if follows_first else first.file).optimizer.lr
        lr = optimizer.lr / default_lr * shipped.optimizer.lr
        # AdamW rungs get no suffix, so that ladders that start with either optimiser share their runs.
        name = shipped.name + (suffix if follows_first else "")
        own = (f"optimizer.kind={kind}", f"optimizer.lr={lr:.3g}", f"name={name}")
        at_least = max(first.recipe.batch.accumulate, shipped.batch.accumulate)
        rungs.append(_accumulating(Setting(file, (*first.changes, *own)), at_least))
    return rungs


def _accumulating(rung: Setting, at_least: int) -> Setting:
    """Returns the rung with `at_least` micro-batches, or with the next larger number that divides its batch size."""
    # The inherited number of micro-batches may not divide the batch size, and the recipe would then fail to load.
    sequences = rung.changed("batch.accumulate=1").recipe.batch.sequences
    parts = next((parts for parts in range(at_least, sequences) if sequences % parts == 0), sequences)
    return rung.changed(f"batch.accumulate={parts}")
