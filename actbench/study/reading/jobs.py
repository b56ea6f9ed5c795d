"""A study's pre-training runs, before and after their recipes are resolved."""

from dataclasses import dataclass, replace

from actbench.activations import has_coefficients
from actbench.config import Recipe
from actbench.config.optimizer import LR_KEYS
from actbench.config.placement import placement
from actbench.config.reading.resolve import Source, merge, override_source, recipe_from, validate
from actbench.study.follow_ups import FollowUp
from actbench.study.schema import Experiment
from actbench.training.hf.import_model import PREFIX, checkpoint_recipe


@dataclass(frozen=True)
class Job:
    """One pre-training run of a study, with its downstream jobs.

    `places` holds each downstream job's (location, key) in the study file. `recipe` is the recipe at the first point
    of the experiment's grid search, and `points` are the recipes at the other points. The remaining fields are the
    grid's options.
    """

    recipe: Recipe
    follow_ups: tuple[FollowUp, ...]
    places: tuple[tuple[str, str], ...]
    points: tuple[Recipe, ...] = ()
    extend_grid: bool = False
    interpolate_grid: bool = False
    extrapolate_grid: bool = False


@dataclass(frozen=True)
class Draft:
    """One combination of values from an experiment's axes, before validation.

    `points` holds the unvalidated recipe for each point of the grid.
    """

    experiment: Experiment
    places: tuple[tuple[str, str], ...]
    points: list[Source]

    def with_key(self, key: str, value: object, place: str) -> Draft:
        """Returns the draft with `value` merged into `key` in each recipe. `place` locates the value in errors."""
        change = override_source(key, value, place)
        return replace(self, points=[merge(point, change) for point in self.points])

    def resolve(self) -> Job:
        """Validates the recipes and returns their Job. Raises BadInput for the first invalid recipe's problems."""
        experiment = self.experiment
        resolve = checkpoint_recipe if experiment.recipe.startswith(PREFIX) else recipe_from
        first = resolve(self.points[0])
        if experiment.grid.keys() <= set(LR_KEYS):  # the model stays the same, and checking a user's activation is slow
            optimizers = [validate(point, Recipe).optimizer for point in self.points[1:]]
            others = [first.model_copy(update={"optimizer": optimizer}) for optimizer in optimizers]
        else:
            others = list(map(resolve, self.points[1:]))
        same_settings = [other for other in others if _coefficient_settings(other) == _coefficient_settings(first)]
        if len(same_settings) < len(others) and not _has_any_coefficients(first):
            others = same_settings  # without coefficients, a grid over their settings would repeat the same run
        grid_options = (experiment.extend_grid, experiment.interpolate_grid, experiment.extrapolate_grid)
        return Job(first, experiment.follow_ups, self.places, tuple(others), *grid_options)


def _coefficient_settings(recipe: Recipe) -> object:
    return recipe.optimizer.activation, recipe.optimizer.activation_overrides


def _has_any_coefficients(recipe: Recipe) -> bool:
    return any(has_coefficients(spec.name, spec.options) for spec in placement(recipe.model).values())
