"""Builds the sections of a report: its tables, and the figure files that the HTML and the Markdown share."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

from actbench.analysis.approximation import StoredFits
from actbench.analysis.cohorts import ANALYSIS, cohorts, grouped, named_variants
from actbench.analysis.grids import coefficients_learn
from actbench.analysis.model_curves import curves_of_runs
from actbench.analysis.results import Results
from actbench.analysis.sizes import size_trends
from actbench.config.placement import has_custom_block
from actbench.errors import BadInput
from actbench.report import evidence, sizes
from actbench.report.answers import is_main
from actbench.report.approximation import approximation_table, plot_approximation
from actbench.report.figures import tuning
from actbench.report.figures.activations import plot_by_model
from actbench.report.figures.coefficients import coefficients_table, trajectories
from actbench.report.figures.colours import activation_colours
from actbench.report.figures.differences import plot_differences
from actbench.report.figures.drawing import also_as_pdf
from actbench.report.figures.losses import plot_training
from actbench.report.inspection import ANALYSES, analysis_table
from actbench.report.tables.by_task import suite_tables
from actbench.report.tables.comparisons import differences_table, main_table
from actbench.report.tables.runs import runs_table
from actbench.report.tables.setup import setup_tables
from actbench.report.tables.table import Table
from actbench.store import Run

MAX_LEARNED = 12  # panels of learned activations; `actbench plot activations` draws any run
OVERVIEW = "Bars are 95% confidence intervals, as in the tables. A filled dot is statistically significant."
LOSSES = "Lines: smoothed training loss; dots: validation loss. Bands span the seeds. Δ is paired with the baseline."
LEARNED = "Solid: each layer's function after training; dotted: before. From the run with the lowest seed."


@dataclass(frozen=True)
class Picture:
    """A figure of the report, stored as a file under figures/. If it could not be drawn, `problem` says why."""

    file: str
    title: str
    caption: str
    problem: str = ""
    detail = False  # unlike a table, it is never collapsed


class Section(NamedTuple):
    """Tables and figures under a heading. `name` is the section's anchor."""

    name: str
    heading: str
    items: Sequence[Table | Picture]


def sections(results: Results, folder: Path, fitted: StoredFits | None) -> list[Section]:
    """Returns the sections that have a table or a figure, and draws the figures into `folder`."""
    contents = {
        ("results", "Results"): _results(results, folder),
        ("training", "Training"): _training(results, folder),
        ("analyses", "Analyses"): [*_analyses(results), *_approximation(fitted, folder)],
        ("methods", "Methods"): [*setup_tables(results), runs_table(results)],
    }
    with_items = []
    for (name, heading), items in contents.items():
        if shown := [item for item in items if isinstance(item, Picture) or item.rows]:
            with_items.append(Section(name, heading, shown))
    return with_items


def draw(folder: Path, name: str, title: str, caption: str, plot: Callable[[Path], None]) -> Picture:
    """Draws figures/`name`.svg and .pdf. On BadInput, the report shows the error instead."""
    file, problem = f"figures/{name}.svg", ""
    try:
        with also_as_pdf():
            plot(folder / file)
    except BadInput as error:
        problem = f"Not drawn: {error}"
    return Picture(file, title, caption, problem)


def _results(results: Results, folder: Path) -> Iterator[Table | Picture]:
    yield main_table(results)
    yield from suite_tables(results)
    trends = size_trends(results)
    if trends:
        plot = partial(sizes.plot_scaling, trends)
        yield draw(folder, "scaling", "Difference by model size", sizes.caption(trends), plot)

    compared = [each for each in results.comparisons if each.role == "baseline" and each.mean is not None]
    drawn = [each for each in compared if is_main(each) or each.is_early] or compared
    in_trends = {point.comparison for trend in trends for point in trend.points}
    if not in_trends.issuperset(drawn):
        plot = partial(plot_differences, drawn, colour_of=activation_colours(results))
        yield draw(folder, "overview", "Difference from the baseline", OVERVIEW, plot)

    # After --add, the report is about the added function, for which we have no published results.
    if results.plan.beside_evidence and not results.plan.added:
        yield evidence.evidence_table(results)

    downstream = [each for each in results.comparisons if not each.setup.is_pretraining and each.role != "control"]
    yield differences_table(results.pretraining, "pretraining-differences")
    yield differences_table(downstream, "downstream-differences")
    yield sizes.scaling_table(trends)


def _training(results: Results, folder: Path) -> Iterator[Table | Picture]:
    # An untrained control has no curve.
    trained = [setup for setup in results.models if results.first_run(setup).summary["steps"] > 1]
    if trained:
        yield draw(folder, "losses", "Loss over training", LOSSES, partial(plot_training, results, trained))
    if key := tuning.varied_lr(results):
        yield draw(folder, "tuning", "Loss by learning rate", tuning.CAPTION, partial(tuning.plot_tuning, results, key))
    if learnable := _learnable(results):
        yield draw(folder, "learned", "Learned activations", LEARNED, partial(_plot_learned, learnable))
        paths = []
        for name, runs in learnable.items():
            with suppress(BadInput):  # the figures say what is damaged
                paths += trajectories({name: runs})
        if paths:
            yield replace(coefficients_table(paths), detail=True)


def _learnable(results: Results) -> dict[str, list[Run]]:
    """Returns the runs of each activation that learned, by title. A checkpoint's activations learn in fine-tuning."""
    setups = list(results.models)
    for setup in results.sides:
        if (
            setup.kind == "finetune"
            and not setup.tasks
            and results.first_run(setup).recipe.corpus.source == "checkpoint"
        ):
            setups.append(setup)
    learnable = {}
    for setup in setups:
        where = f" in {setup.model} {setup.task}".rstrip() if len(setups) > 1 else ""
        for label, runs in results.finished_runs(setup).items():
            if coefficients_learn(runs[0]) and not has_custom_block(runs[0].recipe.model):
                learnable[label + where] = runs
    return learnable


def _plot_learned(learnable: dict[str, list[Run]], path: Path) -> None:
    titles = sorted(learnable, key=lambda title: not learnable[title][0].info.get("code"))  # the user's own come first
    models = [replace(curves_of_runs(learnable[title][:1])[0], label=title) for title in titles[:MAX_LEARNED]]
    plot_by_model(models, path)


def _analyses(results: Results) -> Iterator[Table | Picture]:
    """Yields a table of means over layers for each analysis and corpus. `actbench analyze` draws them by layer."""
    finished = [run for run in results.runs if run.kind == ANALYSIS and run.is_finished]
    groups = grouped(finished, lambda run: (run.info["analysis"]["name"], run.info["data"].get("text") or ""))
    for number, (kind, text) in enumerate(sorted(groups), start=1):
        try:
            table = analysis_table(named_variants(cohorts(groups[kind, text], results.chosen)), by_layer=False)
            yield replace(table, name=f"analysis-{number}-{kind}", detail=True)
        except BadInput as error:
            yield Picture("", ANALYSES[kind].title, "", problem=f"Not shown: {error}")


def _approximation(fitted: StoredFits | None, folder: Path) -> Iterator[Table | Picture]:
    """Yields the approximation errors of one-hidden-layer networks, and the errors' slopes against network size."""
    if fitted is None or not fitted.fits:
        return
    slopes = approximation_table(fitted.fits)
    if len(fitted.fits) < fitted.requested:
        missing = f"{len(fitted.fits)} of {fitted.requested} fits are finished: the rest may change the slopes."
        slopes = replace(slopes, notes=(*slopes.notes, missing))
    caption = "Largest error against parameter count of one-hidden-layer networks: median and range over seeds."
    plot = partial(plot_approximation, fitted.fits)
    yield from (slopes, draw(folder, "approximation", "How fast functions are approximated", caption, plot))
