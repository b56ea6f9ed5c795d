"""The sections of a report: its tables, and its figures as files that the page and the Markdown share."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from actbench.analysis.cohorts import Cohort, grouped
from actbench.analysis.comparisons import Comparison, Family
from actbench.analysis.findings import analyses, findings
from actbench.analysis.model_curves import curves_of_runs
from actbench.analysis.statistics import ENOUGH_PAIRS
from actbench.analysis.tasks import over_tasks
from actbench.errors import BadInput
from actbench.report.analyses import (
    TITLES,
    analysis_table,
    plot_by_depth,
    plot_histograms,
    plot_similarity,
)
from actbench.report.cost_tables import cost_table, speedup_tables
from actbench.report.difference_tables import result_tables
from actbench.report.figures import colours
from actbench.report.figures_activations import plot_by_layer, plot_by_model
from actbench.report.figures_results import loss_chart, plot_curves, plot_differences, plot_profiles
from actbench.report.league_table import league_table
from actbench.report.table import Table
from actbench.report.tables import tried_table
from actbench.store import Run, identity_hash

if TYPE_CHECKING:
    from actbench.analysis.approximation import StoredFits

Colours = Mapping[str, str]

LOSSES = ("pretraining", "pretrain-seeds", "pretraining-differences", "validation-sets", "stated-differences")
FULL_DOT = (
    "Bars are 95 % intervals. A hollow dot may be chance. A full dot is a significant difference: "
    f"{ENOUGH_PAIRS} seeds or more, and p ≤ 0.05 after correction for the number of comparisons."
)
BAND = "Several seeds: their mean, in a band from the lowest to the highest."
# By analysis: the ending of a figure's file name, its caption, and the function that draws it.
FIGURES: dict[str, list[tuple[str, str, Callable[..., None]]]] = {
    "rank": [("", BAND, plot_by_depth)],
    "similarity": [
        ("", "Cosine of a token's states at two depths; 0 is the first block's input.", plot_similarity),
        ("-adjacent", f"Of each block's input and output. {BAND}", plot_by_depth),
    ],
    "activity": [
        ("", BAND, plot_by_depth),
        ("-histograms", "How often values of each size occur; means over seeds.", plot_histograms),
    ],
}


@dataclass(frozen=True)
class Picture:
    """A figure of the report: a file under figures/, or in its place the reason why it could not be drawn.

    `chart` is the data of an interactive one, which the page shows in its place. A page shows the `detail` of the item
    before it only on request.
    """

    file: str
    title: str
    caption: str
    problem: str = ""
    chart: dict[str, Any] | None = None
    detail: bool = False


@dataclass(frozen=True)
class Section:
    """Tables and figures under a heading; `name` is the target of the page's links."""

    name: str
    heading: str
    items: Sequence[Table | Picture]


@dataclass(frozen=True)
class Contents:
    """Makes the tables and figures of a report: figures are drawn into its folder, in these colours by label."""

    folder: Path
    colour_of: Colours
    chosen: Sequence[str] = ()  # keys of grids, in which the runs of one model may differ

    def draw(
        self, name: str, title: str, caption: str, plot: Callable[[Path], object], *, detail: bool = False
    ) -> Picture:
        """Draws figures/`name`.svg; an error costs the report this figure only."""
        file, problem = f"figures/{name}.svg", ""
        try:
            plot(self.folder / file)
        except BadInput as error:
            problem = f"Not drawn: {error}"
        return Picture(file, title, caption, problem, detail=detail)

    def overview(self, family: Family) -> Picture | None:
        """Every difference to the baseline in the first kind of result that has any."""
        comparisons = _headline(family)
        return self._differences("overview", f"Beside {family.baseline}", comparisons) if comparisons else None

    def _differences(
        self, name: str, title: str, comparisons: Sequence[Comparison], *, detail: bool = False
    ) -> Picture:
        return self.draw(name, title, FULL_DOT, partial(plot_differences, comparisons, self.colour_of), detail=detail)

    def results(self, family: Family) -> Iterator[Table | Picture]:
        """The tables of results, those of tasks and texts with their figures."""
        kinds = {"finetuning": family.finetuning, "transfer": family.transfer, "evaluation": family.evaluation}
        kinds["zero-shot"] = family.zero_shot
        profiles = {"over-tasks": family.finetuning, "zero-shot-over-tasks": family.zero_shot}
        for table in result_tables(family):
            yield table
            comparisons = kinds.get(table.name, ())
            if comparisons is not _headline(family) and any(comparison.difference for comparison in comparisons):
                title = f"{table.title.partition(':')[0]}: difference to {family.baseline}"
                yield self._differences(f"{table.name}-differences", title, comparisons, detail=True)
            variants = [v for v in over_tasks(profiles.get(table.name, ())) if v.gains is not None]
            for model, of_model in grouped(variants, lambda variant: variant.model).items():
                caption = (
                    f"For every τ, the share of tasks and seeds at which a score is more than τ points above that of "
                    f"{family.baseline}. Of curves that do not cross, the upper is better. Bands (95 %, over "
                    f"pre-training seeds) are drawn from {ENOUGH_PAIRS} seeds on."
                )
                plot = partial(plot_profiles, of_model, family.baseline, colour_of=self.colour_of)
                title = f"{model}: performance profiles{', zero-shot' if 'zero' in table.name else ''}"
                yield self.draw(f"{slug(model)}-{table.name}", title, caption, plot, detail=True)

    def losses(self, cohort: Cohort) -> Picture:
        """The losses of one model's runs."""
        runs = [run for variant in cohort.variants for run in variant.runs.values()]
        caption = f"Thick: validation loss; thin: training loss. {BAND} The first fall of the loss is left out."
        picture = self.draw(f"{slug(cohort.name)}-loss", f"{cohort.name}: loss", caption, partial(plot_curves, runs))
        return picture if picture.problem else replace(picture, chart=loss_chart(cohort, self.colour_of))

    def activations(self, cohort: Cohort) -> Iterator[Picture]:
        """The learned activations of a model, by its runs of the lowest seed: all in one figure, then each by layer."""
        runs = {variant.label: variant.first for variant in cohort.variants}
        # Older runs do not record the number; 0 means that there is nothing to learn.
        runs = {label: run for label, run in runs.items() if run.info["model"].get("activation_parameters", 1)}
        if not runs:
            return
        name, title = f"{slug(cohort.name)}-activations", f"{cohort.name}: learned activations"
        caption = "One line per layer, after training; dotted: before. Runs of the lowest seed."
        yield self.draw(name, title, caption, lambda path: plot_by_model(curves_of_runs([*runs.values()]), path))
        for label, run in runs.items():
            caption = (
                f"Run {run.id}, seed {run.seed}. Solid: after training; dotted: before; beneath: how often inputs "
                "of that size reach the layer. A tail that few inputs reach may run off the panel."
            )
            plot = partial(_plot_by_layer, run)
            yield self.draw(f"{name}-{slug(label)}", f"{cohort.name}: {label} by layer", caption, plot, detail=True)

    def analyses(self, runs: Sequence[Run]) -> Iterator[Table | Picture]:
        """A table of means over layers for each analysis and text, and figures of each model."""
        for number, (analysis, text, analysed) in enumerate(analyses(runs), start=1):
            name, title = f"analysis-{number}-{analysis}", TITLES[analysis] + (f" on {text}" if text else "")
            try:
                variants = findings(analysed, self.chosen)
            except BadInput as error:
                yield Picture(f"figures/{name}.svg", title, "", problem=f"Not drawn: {error}", detail=True)
                continue
            yield replace(analysis_table(variants, by_layer=False), name=name, detail=True)
            for model, of_model in grouped(variants, lambda variant: variant.model).items():
                named = [replace(variant, name=variant.label) for variant in of_model]
                shown = colours((variant.label, variant.activation) for variant in named) | dict(self.colour_of)
                for ending, caption, function in FIGURES[analysis]:
                    about = f"{model}: {title[0].lower()}{title[1:]}{ending.replace('-', ', ')}"
                    plot = partial(function, named, colour_of=shown)
                    yield self.draw(f"{name}{ending}-{slug(model)}", about, caption, plot, detail=True)

    def approximation(self, fitted: StoredFits | None) -> Iterator[Table | Picture]:
        """The slopes and errors of fits of smooth functions, if there are any."""
        if fitted is None or not fitted.fits:
            return
        from actbench.analysis.approximation import rates
        from actbench.report.approximation_report import errors_table, plot_approximation, rates_table

        slopes = rates_table(rates(fitted.fits))
        if len(fitted.fits) < fitted.requested:
            missing = f"{len(fitted.fits)} of {fitted.requested} fits are there: the rest may change the slopes."
            slopes = replace(slopes, notes=(*slopes.notes, missing))
        caption = (
            "Networks of one hidden layer: the largest error by their parameters. Medians over seeds, and their range."
        )
        plot = partial(plot_approximation, fitted.fits)
        yield from (slopes, errors_table(fitted.fits))
        yield self.draw("approximation", "How fast functions are approximated", caption, plot)


def report_sections(
    contents: Contents,
    runs: Sequence[Run],
    compared: Sequence[Cohort],
    family: Family,
    fitted: StoredFits | None,
    trials: Sequence[Sequence[Run]],
) -> list[Section]:
    """The sections from losses to analyses that have something to show.

    `compared` are the cohorts of finished runs, `trials` the runs that tried each grid's points.
    """
    models = [cohort for cohort in compared if cohort.is_pretraining]
    results = list(contents.results(family))
    losses = [item for item in results if isinstance(item, Table) and item.name in LOSSES]
    costs = [table for table in (cost_table(family), *speedup_tables(models, family.baseline)) if table.rows]
    with_curves = [cohort for cohort in compared if cohort.is_pretraining or cohort.is_import]
    recipe_keys = [key for key in contents.chosen if "." in key]  # fine-tuning settings have no section
    league, tried = league_table(family, recipe_keys), tried_table(trials, recipe_keys)
    sections = [
        Section("league", "League", [league] if league.rows else []),
        Section("loss", "Losses", [*map(contents.losses, models), *losses, *([tried] if tried.rows else [])]),
        Section("tasks", "Tasks and texts", [item for item in results if item not in losses]),
        Section(
            "activations", "Learned activations", [p for cohort in with_curves for p in contents.activations(cohort)]
        ),
        Section("cost", "Speed and memory", costs),
        Section("analyses", "Analyses", [*contents.analyses(runs), *contents.approximation(fitted)]),
    ]
    return [section for section in sections if section.items]


def _headline(family: Family) -> Sequence[Comparison]:
    """The first kind of result that has a difference."""
    kinds = (family.pretraining, family.finetuning, family.evaluation, family.transfer, family.zero_shot)
    return next((kind for kind in kinds if any(comparison.difference for comparison in kind)), ())


def _plot_by_layer(run: Run, path: Path) -> None:
    plot_by_layer(curves_of_runs([run]), path)


def slug(name: str) -> str:
    """A name as part of a file's name that no other name has."""
    words = re.sub(r"[^a-z0-9._]+", "-", name.lower()).strip("-.")
    return words if words == name else f"{words}-{identity_hash({'label': name})[:4]}"
