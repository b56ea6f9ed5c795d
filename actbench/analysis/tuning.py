"""Finds the runs whose learning rates a study has tuned, from the run folders alone.

A grid is the set of tuning runs that try different learning rates for one model and activation.
"""

from collections.abc import Sequence
from operator import attrgetter
from typing import NamedTuple

from actbench.analysis.cohorts import grouped, run_setup
from actbench.analysis.labels import activation_label
from actbench.analysis.learning_rates import extrapolated_lr, vertex_lr
from actbench.config.optimizer import LR_KEY, LR_KEYS
from actbench.config.sizes import size_independent_key
from actbench.store import Run, identity_hash
from actbench.store.index import flat


class TunedRuns(NamedTuple):
    """The runs to compare, the keys in which they may differ, and the tuning runs that chose their learning rates."""

    runs: list[Run]
    keys: list[str]
    tuning_runs: list[Run]


class Grids:
    """The tuning runs of each model and activation. `chosen` are the keys that the grids vary."""

    def __init__(self, tuning_runs: Sequence[Run], chosen: Sequence[str] = ()):
        self.keys = [LR_KEY, *chosen]
        self.grids = grouped(tuning_runs, self._key)

    def of(self, run: Run) -> list[Run]:
        """Returns the tuning runs that chose the settings of a pre-training run."""
        return self.grids.get(self._key(run), []) if self.grids else []

    def is_tuned(self, run: Run) -> bool:
        """Whether several learning rates were tried for the run."""
        return len(_lrs(self.of(run))) > 1

    def lr_at_edge(self, run: Run) -> tuple[str, float] | None:
        """Returns the key and value of a best learning rate that is the lowest or the highest of several, if any."""
        grid = self.of(run)
        finished = [each for each in grid if each.is_finished]
        if not finished:
            return None
        best = min(finished, key=lambda each: each.summary["validation_loss"])
        for key in LR_KEYS:
            lr_of = attrgetter(f"recipe.{key}")
            lrs = set(map(lr_of, grid)) - {None}
            if len(lrs) > 1 and lr_of(best) in (min(lrs), max(lrs)):
                return key, lr_of(best)
        return None

    def _key(self, run: Run) -> tuple[str, str]:
        return identity_hash(run_setup(run, self.keys)), _label(run)


def at_tuned_lrs(runs: Sequence[Run], tuning_runs: Sequence[Run]) -> TunedRuns:
    """Selects the runs to compare when learning rates were tuned.

    All runs are kept unless tuning gave the activations of some model different learning rates.

    For a tuned model, each activation's runs at the learning rate chosen by its grid are kept. An untuned model's runs
    are kept only if they all have the same learning rate, so that different learning rates are never pooled.
    """
    grids = grouped(tuning_runs, lambda run: (_model(run), _label(run)))
    kept: list[Run] = []
    used: list[Run] = []
    is_needed = False
    for model, of_model in grouped(runs, lambda run: _model(run.pretraining)).items():
        tuned = []
        for label, of_label in grouped(of_model, _label).items():
            grid = grids.get((model, label), [])
            candidates = _chosen_lrs(grid) or _extrapolated_lrs(of_label[0].pretraining, list(grids.values()))
            lr = next((lr for lr in candidates if lr in _lrs(of_label)), None)
            tuned += [run for run in of_label if run.recipe.optimizer.lr == lr]
            if lr is not None:
                used += grid
        is_needed |= len(_lrs(tuned)) > 1
        kept += of_model if len(_lrs(of_model)) <= 1 else tuned
    return TunedRuns(kept, [LR_KEY], used) if is_needed else TunedRuns(list(runs), [], used)


def is_extrapolated(run: Run, grids: Sequence[Sequence[Run]]) -> bool:
    """Whether the run's learning rate is the one extrapolated from the grids of smaller models with the same set-up."""
    return run.recipe.optimizer.lr in _extrapolated_lrs(run, grids)


def _model(run: Run) -> str:
    return identity_hash(run_setup(run, [LR_KEY]))


def _label(run: Run) -> str:
    return activation_label(run.recipe.model)


def _lrs(runs: Sequence[Run]) -> set[float]:
    return {run.recipe.optimizer.lr for run in runs}


def _chosen_lrs(grid: Sequence[Run]) -> list[float]:
    """Returns the two learning rates that a study may have chosen from the grid; empty if the grid gives no choice.

    The first is interpolated, as with `interpolate_grid`. The second is the grid point with the lowest loss.
    """
    # The coefficients' learning rate is tuned afterwards, in runs that all have the same `optimizer.lr`.
    grid = max(grouped(grid, lambda run: run.recipe.optimizer.activation).values(), key=len, default=[])
    losses: dict[float, float | None] = {run.recipe.optimizer.lr: None for run in grid if run.diverged}
    finite = {run.recipe.optimizer.lr: run.summary["validation_loss"] for run in grid if run.is_finished}
    if not finite or len(losses | finite) < 2:
        return []
    return [vertex_lr(losses | finite), min(finite, key=finite.__getitem__)]


def _extrapolated_lrs(run: Run, grids: Sequence[Sequence[Run]]) -> list[float]:
    """Extrapolates the learning rate from smaller models with the same set-up, as with `extrapolate_grid`.

    Returns one value for each of the two `_chosen_lrs`, or an empty list if fewer than two smaller sizes were tuned.
    """

    def series(each: Run) -> tuple[str, str]:
        return _label(each), size_independent_key(flat(run_setup(each)["recipe"]))

    parameters = run.info["model"]["parameters"]
    chosen = {}
    for grid in grids:
        size = grid[0].info["model"]["parameters"]
        if size < parameters and series(grid[0]) == series(run) and _chosen_lrs(grid):
            chosen[size] = _chosen_lrs(grid)
    if len(chosen) < 2:
        return []
    return [extrapolated_lr({size: lrs[i] for size, lrs in chosen.items()}, parameters) for i in (0, 1)]
