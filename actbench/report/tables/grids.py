"""The tables of grid searches: which values were tried for each activation, and which were chosen."""

import math
from collections import Counter
from collections.abc import Sequence
from statistics import fmean

from actbench.analysis.cohorts import Cohort, cohorts, run_setup
from actbench.analysis.comparisons import ComparisonSet
from actbench.config.optimizer import LR_KEY
from actbench.report.numbers import LOSS, SCORE, fixed, join, value_range
from actbench.report.tables.scores import ACTIVATION, MODEL, TASK, row_of
from actbench.report.tables.table import Table, number, text, value_at
from actbench.store import Run


def recipe_grid_table(grids: Sequence[Sequence[Run]], keys: Sequence[str], compared: Sequence[Cohort]) -> Table:
    """Returns a table with one row per grid search, which lists its runs from best to worst.

    `keys` are the tuned recipe keys. The values that were finally used may lie between grid points. They are therefore
    read from `compared`, the groups of runs that were trained after tuning.
    """
    grid_of = _grids_by_best_run(grids)
    rows = []
    for cohort in cohorts(grid_of, keys):
        used = _values_used(cohort, compared, keys)
        for variant in cohort.variants:
            runs = grid_of[variant.first]
            rows.append(
                {
                    "model": cohort.name,
                    "activation": variant.label,
                    "points": [{**_point(run, keys), "validation_loss": _loss(run), "run": run.id} for run in runs],
                    "runs": [run.id for run in runs],
                    "used": used.get(variant.label),
                    "_points": ", ".join(_describe(run, keys) for run in runs),
                }
            )
    notes = ["The best comes first. These runs use a separate seed and are not part of any comparison."]
    notes += edge_notes(grids, keys)
    tried = text(f"{' '.join(keys)}: validation loss", "_points")
    title = f"Values of {', '.join(keys)} tried for each activation, and their validation loss"
    return Table.of("tried", title, [MODEL, ACTIVATION, text("used"), tried], rows, notes, detail=True)


def edge_notes(grids: Sequence[Sequence[Run]], keys: Sequence[str]) -> list[str]:
    """Returns a note for each key whose best value, for some activation, is the lowest or the highest in the grid."""
    grid_of = _grids_by_best_run(grids)
    notes = []
    for key in keys:
        places = []
        for cohort in cohorts(grid_of, keys):
            at_edge = [each for each in cohort.variants if _best_is_at_edge(grid_of[each.first], key)]
            if named := join(f"{each.label} ({value_at(each.first.info['recipe'], key)})" for each in at_edge):
                places.append(f"{named} in {cohort.name}")
        if places:
            if list(keys) == [LR_KEY]:
                remedy = "With extend_grid, the study may find a better one."
            else:
                remedy = "A wider grid may find a better one."
            notes.append(f"The best {key} is at the grid's edge for {'; '.join(places)}. {remedy}")
    return notes


def recipes_with_tuned_lr(grids: Sequence[Sequence[Run]]) -> set[str]:
    """Returns the names of the recipes for which a grid search tried more than one peak learning rate."""
    return {grid[0].recipe.name for grid in grids if len({run.recipe.optimizer.lr for run in grid}) > 1}


def _grids_by_best_run(grids: Sequence[Sequence[Run]]) -> dict[Run, list[Run]]:
    """Maps each grid's best run to all runs of that grid, sorted from the best to the worst."""
    ranked = [sorted(runs, key=lambda run: (_loss(run) is None, _loss(run))) for runs in grids]
    return {runs[0]: runs for runs in ranked}


def _values_used(tuned: Cohort, compared: Sequence[Cohort], keys: Sequence[str]) -> dict[str, str]:
    """Maps each activation's label to the values that it was trained with after tuning."""
    for cohort in compared:
        if run_setup(cohort.runs[0], keys) == run_setup(tuned.runs[0], keys):
            return {variant.label: _values(variant.first, keys) for variant in cohort.variants}
    return {}


def _values(run: Run, keys: Sequence[str]) -> str:
    return " ".join(map(str, _point(run, keys).values()))


def _loss(run: Run) -> float | None:
    """Returns the run's validation loss, or None if it diverged."""
    return run.summary["validation_loss"] if run.is_finished else None


def _point(run: Run, keys: Sequence[str]) -> dict[str, object]:
    return {key: value_at(run.info["recipe"], key) for key in keys}


def _describe(run: Run, keys: Sequence[str]) -> str:
    """A tuning run's values and its loss, as in "0.002: 4.1234"."""
    values = _values(run, keys)
    loss = _loss(run)
    return f"{values}: diverged" if loss is None else f"{values}: {fixed(LOSS.digits)(loss)}"


def _best_is_at_edge(runs: Sequence[Run], key: str) -> bool:
    """Whether the best run, which comes first, has the lowest or the highest of several numeric values of `key`."""
    values = [value_at(run.info["recipe"], key) for run in runs]
    numbers = {value for value in values if isinstance(value, int | float)}
    return len(numbers) > 1 and values[0] in (min(numbers), max(numbers))


def grid_table(comparison_set: ComparisonSet) -> Table:
    """Returns a row for each fine-tuning grid search: the number of points, the best settings, and their score."""
    rows = []
    for comparison in comparison_set.finetuning:
        choices = comparison.variant.choices
        if not choices:
            continue
        points = sorted({choice.points for choice in choices.values()})
        settings = Counter(choice.chosen.description for choice in choices.values() if choice.chosen.description)
        selection = fmean(choice.chosen.selection for choice in choices.values())
        rows.append(
            {
                **row_of(comparison),
                "points": points[-1],
                "selection_percent": 100 * selection if math.isfinite(selection) else None,
                "by_pretraining_seed": {str(seed): choice.facts() for seed, choice in choices.items()},
                "_points": value_range(points),
                "_settings": ", ".join(f"{words} ({times})" for words, times in settings.most_common()) or None,
            }
        )
    title, notes = "Fine-tuning: the settings of each activation", ["No hyperparameter search was run."]
    if comparison_set.searched:
        title = "Fine-tuning: settings chosen on the selection set"
        notes = [
            f"Chosen: {', '.join(comparison_set.chosen)}. For each pre-trained model and task, the grid point with "
            "the best mean score over seeds on the selection set is used. The selection set is held out from the "
            "training set. Where there is a single point, no search took place.",
            "Grid points with fewer finished seeds than the others are excluded, because their missing runs may have "
            "diverged.",
            "Test scores were not used to choose. All other tables show only the chosen points. "
            "To compare all points, use the command 'actbench runs test' without --grid.",
        ]
    columns = [MODEL, TASK, ACTIVATION, number("points", "_points"), text("settings (number of models)", "_settings")]
    columns.append(number("selection score", "selection_percent", fixed(SCORE.digits)))
    return Table.of("grid", title, columns, rows, notes, detail=True)
