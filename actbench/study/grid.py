"""Grid search: chooses a run's settings from tuning runs, which use a separate seed.

Learning rates are searched one at a time, so their costs add up instead of multiplying. The model's learning rate comes
first, with that of the activation's coefficients at the middle of its values. The coefficients' follows, at the model's
best. A grid's other keys are searched before that, in all combinations with each other and with `optimizer.lr`.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from operator import attrgetter

from actbench.analysis.learning_rates import vertex_lr
from actbench.config import Recipe
from actbench.config.optimizer import LR_KEY, LR_KEYS
from actbench.config.section import Section
from actbench.store import Run
from actbench.study.tasks import AnyPlan

LearningRates = Mapping[str, float]  # by recipe key


@dataclass(frozen=True)
class Search:
    """How far a grid search has come, according to the runs on disk.

    `tried` are the tuning runs that are named so far. `to_come` has a stand-in for each one whose settings depend on
    their results, without any extension of the grid. Once the search has ended, `point` is the index of the best of the
    grid's points, and `lrs` holds the chosen learning rates.
    """

    tried: tuple[AnyPlan, ...] = ()
    to_come: tuple[AnyPlan, ...] = ()
    point: int = 0
    lrs: LearningRates | None = None


@dataclass(frozen=True)
class Grid:
    """A tuning run for each of the `points` that `split_grid` returns, and the learning rates to search.

    Up to `extensions` values may be added beyond the ends of each list in `lrs`. If `interpolates` is set, a chosen
    learning rate may lie between two values.
    """

    points: tuple[AnyPlan, ...]
    lrs: Mapping[str, tuple[float, ...]]
    extensions: int = 0
    interpolates: bool = False

    @property
    def key(self) -> str:
        """Equal for the grids of runs that differ only in seed."""
        return repr(([plan.folder.name for plan in self.points], self.lrs, self.extensions, self.interpolates))

    @property
    def n_runs(self) -> int:
        """The number of tuning runs without extensions. Each learning rate's search reuses the best run so far."""
        return len(self.points) + sum(len(values) - 1 for values in self.lrs.values())

    def search(self, with_lrs: Callable[[AnyPlan, LearningRates], AnyPlan]) -> Search:
        """Follows the search as far as its runs have ended. `with_lrs` returns a plan with other learning rates."""
        tried = {}
        point, n_to_come = 0, self.n_runs - len(self.points)
        if len(self.points) > 1:
            tried = {plan.folder: plan for plan in self.points}
            best_point = _best(dict(enumerate(self.points)))
            if best_point is None:
                return Search(self.points, self.points[:1] * n_to_come)
            point = best_point
        best_plan, chosen = self.points[point], {}
        for key, values in self.lrs.items():
            plans = {lr: with_lrs(best_plan, {key: lr}) for lr in values}
            while len(plans) < len(values) + self.extensions and (lr := _next_lr(plans)):
                plans[lr] = with_lrs(best_plan, {key: lr})
            tried |= {plan.folder: plan for plan in plans.values()}
            n_to_come -= len(values) - 1
            best_lr = _best(plans)
            if best_lr is None:
                return Search(tuple(tried.values()), (best_plan,) * n_to_come)
            best_plan = plans[best_lr]
            chosen[key] = vertex_lr(_losses(plans)) if self.interpolates else best_lr
        return Search(tuple(tried.values()), (), point, chosen)


def split_grid(recipes: Sequence[Recipe]) -> tuple[list[Recipe], dict[str, tuple[float, ...]]]:
    """Splits all combinations of a grid's values into points, and learning rates that are searched one at a time.

    The points are the combinations of the other keys. They have the middle value of each of those learning rates.
    """
    lrs = {}
    for key in LR_KEYS:
        values = tuple(dict.fromkeys(map(attrgetter(key), recipes)))
        if len(values) > 1 and None not in values:
            lrs[key] = values

    def points() -> list[Recipe]:
        middles = {key: sorted(values)[(len(values) - 1) // 2] for key, values in lrs.items()}
        at_middles = [with_values(recipe, middles) for recipe in recipes]
        return list({recipe.model_dump_json(): recipe for recipe in at_middles}.values())

    if len(points()) > 1:  # another key, such as the batch size, would win or lose by how well one rate suits it
        lrs.pop(LR_KEY, None)
    return points(), lrs


def with_values[S: Section](section: S, values: Mapping[str, float]) -> S:
    """Returns a copy of a recipe, or of one of its sections, with other values at these dotted keys."""
    for key, value in values.items():
        name, _, rest = key.partition(".")
        changed = with_values(getattr(section, name), {rest: value}) if rest else value
        section = section.model_copy(update={name: changed})
    return section


def _losses[K](plans: Mapping[K, AnyPlan]) -> dict[K, float | None]:
    """Returns the validation loss of each run that has ended: None if it has diverged."""
    losses: dict[K, float | None] = {}
    for setting, plan in plans.items():
        run = Run(plan.folder)
        if run.is_finished:
            losses[setting] = run.summary["validation_loss"]
        elif run.diverged:
            losses[setting] = None
    return losses


def _best[K](plans: Mapping[K, AnyPlan]) -> K | None:
    """Returns the setting with the lowest loss; None until every run has ended, and if all have diverged."""
    losses = _losses(plans)
    finite = {setting: loss for setting, loss in losses.items() if loss is not None}
    return min(finite, key=finite.__getitem__) if finite and len(losses) == len(plans) else None


def _next_lr(plans: Mapping[float, AnyPlan]) -> float | None:
    """Returns the learning rate one step beyond the best, if all runs have ended and the best is at an end.

    If every run has diverged, the lowest learning rate counts as the best.
    """
    if len(_losses(plans)) < len(plans):
        return None
    lrs = sorted(plans)
    best = _best(plans) or lrs[0]
    if lrs[0] < best < lrs[-1]:
        return None
    neighbour = lrs[1] if best == lrs[0] else lrs[-2]
    lr = float(f"{best * best / neighbour:.3g}")
    return None if lr in plans else lr  # with very close values, rounding leads back to the best
