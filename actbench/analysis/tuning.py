"""Finds the runs whose learning rates a study has tuned, from the run folders alone."""

from collections.abc import Sequence

from actbench.analysis.cohorts import grouped, setup
from actbench.analysis.labels import activation_label
from actbench.analysis.rates import vertex_rate
from actbench.store import Run, identity_hash

RATE = "optimizer.lr"


def at_tuned_rates(runs: Sequence[Run], tuning_runs: Sequence[Run]) -> list[Run] | None:
    """The runs to compare although their learning rates differ; None if no tuning has made them differ.

    A model that was tuned keeps each activation's runs at the rate that its grid chose. Another model keeps its runs
    only if they have one rate, so that runs with different rates are never pooled.
    """
    grids = grouped(tuning_runs, lambda run: (_model(run), activation_label(run.recipe.model)))
    chosen = {key: _chosen_rates(grid) for key, grid in grids.items()}
    kept: list[Run] = []
    is_needed = False
    for model, of_model in grouped(runs, lambda run: _model(run.pretraining)).items():
        if len(_rates(of_model)) <= 1:
            kept += of_model
            continue
        tuned = []
        for label, of_label in grouped(of_model, lambda run: activation_label(run.recipe.model)).items():
            rate = next((rate for rate in chosen.get((model, label), ()) if rate in _rates(of_label)), None)
            tuned += [run for run in of_label if run.recipe.optimizer.lr == rate]
        is_needed |= len(_rates(tuned)) > 1
        kept += tuned
    return kept if is_needed else None


def _model(run: Run) -> str:
    return identity_hash(setup(run, [RATE]))


def _rates(runs: Sequence[Run]) -> set[float]:
    return {run.recipe.optimizer.lr for run in runs}


def _chosen_rates(grid: Sequence[Run]) -> list[float]:
    """The rate that a study with `interpolate_grid` trains at, and then the best of the grid."""
    losses: dict[float, float | None] = {run.recipe.optimizer.lr: None for run in grid if run.diverged}
    finite = {run.recipe.optimizer.lr: run.summary["validation_loss"] for run in grid if run.manifest}
    if not finite or len(losses | finite) < 2:
        return []
    return [vertex_rate(losses | finite), min(finite, key=finite.__getitem__)]
