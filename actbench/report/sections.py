"""Builds the sections of a report: its tables, and the figure files that the HTML and the Markdown share.

A cohort is a group of runs that differ only in activation and seeds. A variant is a cohort's runs with one activation.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

from actbench.analysis.aggregates import over_tasks
from actbench.analysis.approximation import StoredFits
from actbench.analysis.cohorts import ANALYSIS, Cohort, cohorts, grouped, named_variants
from actbench.analysis.comparisons import Comparison, ComparisonSet
from actbench.analysis.exchange import Worth
from actbench.analysis.grids import coefficients_learn
from actbench.analysis.model_curves import curves_of_runs
from actbench.analysis.scaling import SizeTrend
from actbench.analysis.statistics import ENOUGH_PAIRS
from actbench.config.placement import has_custom_block
from actbench.errors import BadInput
from actbench.report.approximation import approximation_tables, plot_approximation
from actbench.report.evidence import CAPTION as EVIDENCE_CAPTION
from actbench.report.evidence import our_evidence
from actbench.report.figures.activations import plot_by_layer, plot_shapes
from actbench.report.figures.colours import variant_colours
from actbench.report.figures.drawing import also_as_pdf
from actbench.report.figures.evidence import plot_evidence
from actbench.report.figures.results import (
    loss_chart,
    plot_curves,
    plot_differences,
    plot_differences_over_training,
    plot_profiles,
)
from actbench.report.figures.tuning import CAPTION as TUNING_CAPTION
from actbench.report.figures.tuning import plot_tuning, varied_lr
from actbench.report.findings import ONE_CHECKPOINT
from actbench.report.inspection import ANALYSES, BAND, analysis_table
from actbench.report.provenance import provenance_tables
from actbench.report.scaling import CAPTION as SCALING_CAPTION
from actbench.report.scaling import plot_scaling, scaling_table
from actbench.report.spelling import slug
from actbench.report.tables.costs import cost_table, speedups_of_report
from actbench.report.tables.differences import further_differences, stated_differences, tables_by_kind
from actbench.report.tables.grids import recipe_grid_table, recipes_with_tuned_lr
from actbench.report.tables.main import main_table
from actbench.report.tables.ranking import ranking_table
from actbench.report.tables.setup import setup_tables
from actbench.report.tables.table import Table
from actbench.report.tables.worth import worth_table
from actbench.store import Run

MAX_LEARNED = 4  # panels on the first screen
LEARNED_CAPTION = (
    "Solid: each layer's function after training; dotted: before training. From the run with the lowest seed."
)
DIFFERENCES_CAPTION = (
    "Bars are 95% confidence intervals, widened to match Holm's correction; pre-registered claims are not corrected. A "
    f"filled dot is statistically significant: it has at least {ENOUGH_PAIRS} seeds, and its interval excludes zero. A "
    "hollow dot may be due to chance."
)


@dataclass(frozen=True)
class Picture:
    """A figure of the report, stored as a file under figures/. If it could not be drawn, `problem` says why.

    `chart` is the data of an interactive chart that replaces the figure on the HTML page. If `detail` is true, the page
    shows the figure collapsed.
    """

    file: str
    title: str
    caption: str
    problem: str = ""
    chart: Mapping[str, object] | None = None
    detail: bool = False


class Section(NamedTuple):
    """Tables and figures under a heading. `name` is the section's anchor and its label in the page's navigation."""

    name: str
    heading: str
    items: Sequence[Table | Picture]


class Contents:
    """Builds the tables of a report, and draws its figures into `folder`. `chosen` are the grid-searched keys."""

    def __init__(self, folder: Path, comparison_set: ComparisonSet, chosen: Sequence[str]):
        self.folder, self.comparison_set, self.chosen = folder, comparison_set, chosen
        variants = [variant for cohort in comparison_set.cohorts for variant in cohort.variants]
        self.colour_of = variant_colours((variant.label, variant) for variant in variants)
        kinds = (
            comparison_set.pretraining,
            comparison_set.finetuning,
            comparison_set.evaluation,
            comparison_set.transfer,
            comparison_set.zero_shot,
        )
        self.headline = next(filter(_has_differences, kinds), ())

    def overview(self) -> Picture | None:
        """Draws every difference from the baseline, for the first kind of result that has any."""
        title = f"Difference from {self.comparison_set.baseline}"
        return self._differences("overview", title, self.headline) if self.headline else None

    def scaling(self, trends: Sequence[SizeTrend]) -> Picture | None:
        """Draws the differences against model size, if a set-up was trained at several sizes."""
        if not trends:
            return None
        return self._draw("scaling", "Difference by model size", SCALING_CAPTION, partial(plot_scaling, trends))

    def evidence(self) -> Picture:
        """Draws the study's differences together with our published results."""
        plot = partial(plot_evidence, our_evidence(), self.comparison_set.pretraining)
        return self._draw("evidence", "Your runs among ours", EVIDENCE_CAPTION, plot)

    def learned(self) -> Picture | None:
        """Draws up to MAX_LEARNED activations as learned in pre-training: the user's own, then RAF, then others."""
        runs: list[tuple[str, Run]] = []
        n_models = len({comparison.cohort for comparison in self.comparison_set.pretraining})
        for comparison in self.comparison_set.pretraining:
            run = comparison.variant.first
            if coefficients_learn(run) and not has_custom_block(run.recipe.model) and not comparison.is_short_run:
                runs.append((comparison.variant.label + (f" in {comparison.cohort.name}" if n_models > 1 else ""), run))
        if not runs:
            return None
        runs.sort(key=lambda titled: (not titled[1].info.get("code"), titled[1].activation != "raf"))
        plot = partial(_plot_titled, runs[:MAX_LEARNED])
        return self._draw("learned", "Learned activations", LEARNED_CAPTION, plot)

    def sections(
        self,
        runs: Sequence[Run],
        fitted: StoredFits | None,
        grids: Sequence[Sequence[Run]],
        worth: Mapping[Comparison, Worth],
        trends: Sequence[SizeTrend],
    ) -> list[Section]:
        """Returns the non-empty sections. `grids` holds the tuning runs of each grid search over recipe keys."""
        comparison_set = self.comparison_set
        models = [cohort for cohort in comparison_set.cohorts if cohort.measure == "pretrain"]
        recipe_keys = [key for key in self.chosen if "." in key]  # fine-tuning settings have no dot
        (_, loss_tables), *other_kinds = tables_by_kind(comparison_set)
        loss_tables += [
            stated_differences(comparison_set),
            scaling_table(trends),
            recipe_grid_table(grids, recipe_keys, models),
        ]
        tasks_and_texts: list[Table | Picture] = []
        for comparisons, tables in other_kinds:
            tasks_and_texts += self._results(comparisons, tables)
        # An imported checkpoint's activations are trained only in fine-tuning.
        checkpoints = [
            cohort for cohort in comparison_set.cohorts if cohort.measure == "finetune" and cohort.from_checkpoint
        ]
        losses: list[Picture] = []
        tuned = recipes_with_tuned_lr(grids)
        if varied_lr(grids, recipe_keys):
            plot = partial(plot_tuning, grids, recipe_keys, self.colour_of)
            losses.append(self._draw("tuning", "Loss by learning rate", TUNING_CAPTION, plot))
        for cohort in models:
            if any(run.summary["steps"] > 1 for run in cohort.runs):  # an untrained control has no curve
                losses += [self._losses(cohort), *self._differences_over_training(cohort)]
        activations: list[Picture] = []
        for cohort in models + checkpoints:
            activations += self._activations(cohort)
        sections = [
            Section("ranking", "Ranking", [ranking_table(comparison_set, recipe_keys)]),
            Section("tokens", "Equivalent in training tokens", [worth_table(worth, str(comparison_set.baseline))]),
            Section("loss", "Losses", [main_table(comparison_set, tuned), *losses, *map(_collapsed, loss_tables)]),
            Section("tasks", "Downstream evaluation", tasks_and_texts),
            Section("metrics", "Other metrics", [further_differences(comparison_set)]),
            Section("activations", "Learned activations", activations),
            Section(
                "cost",
                "Speed and memory",
                [cost_table(comparison_set), speedups_of_report(models, comparison_set.baseline)],
            ),
            Section("analyses", "Analyses", [*self._analyses(runs), *self._approximation(fitted)]),
            Section("setup", "Set-up", setup_tables(comparison_set)),
            Section(
                "runs", "Runs, data and environment", provenance_tables(runs, comparison_set.baseline, self.chosen)
            ),
        ]
        return [section for section in map(_without_empty_tables, sections) if section.items]

    def _draw(self, name: str, title: str, caption: str, plot: Callable[[Path], None], detail: bool = False) -> Picture:
        """Draws figures/`name`.svg and .pdf; on BadInput the report shows the error instead."""
        file, problem = f"figures/{name}.svg", ""
        try:
            with also_as_pdf():
                plot(self.folder / file)
        except BadInput as error:
            problem = f"Not drawn: {error}"
        return Picture(file, title, caption, problem, detail=detail)

    def _differences(self, name: str, title: str, comparisons: Sequence[Comparison], detail: bool = False) -> Picture:
        untested = self.comparison_set.checkpoint_estimates
        captions = set()
        for comparison in comparisons:
            if comparison.difference:
                captions.add(ONE_CHECKPOINT if comparison in untested else DIFFERENCES_CAPTION)
        drawn = [untested.get(comparison, comparison) for comparison in comparisons]
        plot = partial(plot_differences, drawn, self.colour_of)
        return self._draw(name, title, " ".join(sorted(captions)), plot, detail)

    def _losses(self, cohort: Cohort) -> Picture:
        plot = partial(plot_curves, cohort.runs, chosen=self.chosen, colour_of=self.colour_of)
        picture = self._draw(f"{slug(cohort.name)}-loss", f"{cohort.name}: loss", "", plot)
        if picture.problem:
            return picture
        chart = loss_chart(cohort, self.colour_of)
        if chart["few_validations"]:
            kinds = "Lines: training loss; dots: validation loss."
        else:
            kinds = "Thick: validation loss; thin: training loss."
        return replace(picture, caption=f"{kinds} {BAND} The initial drop is not shown.", chart=chart)

    def _differences_over_training(self, cohort: Cohort) -> Iterator[Picture]:
        """Yields the figure of a model's paired loss differences over training, if the model has a pair of runs."""
        of_model = [comparison for comparison in self.comparison_set.pretraining if comparison.cohort is cohort]
        paired = [comparison for comparison in of_model if comparison.difference and comparison.difference.pairs]
        if not paired:
            return
        title = f"{cohort.name}: difference to {self.comparison_set.baseline_of(cohort)} over training"
        caption = (
            "Lines: training loss on the same batches, smoothed; dots: validation loss. Both are means over the pairs, "
            "and bands span the lowest to the highest pair. Below zero is better."
        )
        plot = partial(plot_differences_over_training, paired, self.colour_of)
        yield self._draw(f"{slug(cohort.name)}-loss-difference", title, caption, plot)

    def _results(self, comparisons: Sequence[Comparison], tables: Sequence[Table]) -> Iterator[Table | Picture]:
        """Yields the tables of one kind of result, the figure of its differences, and its performance profiles."""
        baseline = str(self.comparison_set.baseline)
        results, *details = tables
        yield results
        if comparisons is not self.headline and _has_differences(comparisons):
            title = f"{results.title.partition(':')[0]}: difference to {baseline}"
            yield self._differences(f"{results.name}-differences", title, comparisons, detail=True)
        yield from details
        name = details[-1].name
        if not name.endswith("over-tasks"):
            return
        caption = (
            "For each threshold τ, the fraction of tasks and seeds whose score is more than τ points above that of "
            f"{baseline}. If two curves do not cross, the upper one is better. Bands are 95% confidence intervals over "
            f"pre-training seeds, and need at least {ENOUGH_PAIRS} seeds."
        )
        variants = [variant for variant in over_tasks(comparisons) if variant.baseline is not None]
        for model, of_model in grouped(variants, lambda variant: variant.model).items():
            title = f"{model}: performance profiles{', zero-shot' if 'zero' in name else ''}"
            plot = partial(plot_profiles, of_model, baseline, self.colour_of)
            other_baselines = [f"{each.label} is compared with {each.against}." for each in of_model if each.against]
            yield self._draw(f"{slug(model)}-{name}", title, " ".join([caption, *other_baselines]), plot, detail=True)

    def _activations(self, cohort: Cohort) -> Iterator[Picture]:
        """Yields a figure with a panel per layer for each learnable activation, from the run with the lowest seed."""
        runs = {variant.label: variant.first for variant in cohort.variants if coefficients_learn(variant.first)}
        model = " ".join(cohort.title)
        for label, run in runs.items():
            caption = (
                f"Run {run.id}, seed {run.seed}. Solid: after training; dotted: before; beneath: a histogram of "
                "the layer's inputs. The curve may be clipped where inputs are rare."
            )
            plot = partial(_plot_by_layer, run)
            name = f"{slug(model)}-activations-{slug(label)}"
            yield self._draw(name, f"{model}: {label} by layer", caption, plot, detail=len(runs) > MAX_LEARNED)

    def _analyses(self, runs: Sequence[Run]) -> Iterator[Table | Picture]:
        """Yields a table of means over layers for each analysis and corpus, followed by figures for each model."""
        finished = [run for run in runs if run.kind == ANALYSIS and run.status == "finished"]
        groups = grouped(finished, lambda run: (run.info["analysis"]["name"], run.info["data"].get("text") or ""))
        ordered = sorted(groups, key=lambda key: (list(ANALYSES).index(key[0]), key[1]))
        for number, (kind, text) in enumerate(ordered, start=1):
            name = f"analysis-{number}-{kind}"
            title = f"{ANALYSES[kind].title} on {text}" if text else ANALYSES[kind].title
            try:
                models = cohorts(groups[kind, text], self.chosen)
                yield replace(analysis_table(named_variants(models), by_layer=False), name=name, detail=True)
            except BadInput as error:
                yield Picture(f"figures/{name}.svg", title, "", problem=f"Not drawn: {error}", detail=True)
                continue
            for model in models:
                variants = named_variants([model])
                colour_of = variant_colours(variants.items()) | self.colour_of
                for suffix, (function, caption) in ANALYSES[kind].figures.items():
                    about = f"{model.name}: {title[0].lower()}{title[1:]}{suffix.replace('-', ', ')}"
                    plot = partial(function, variants, colour_of)
                    yield self._draw(f"{name}{suffix}-{slug(model.name)}", about, caption, plot, detail=True)

    def _approximation(self, fitted: StoredFits | None) -> Iterator[Table | Picture]:
        """Yields the approximation errors of one-hidden-layer networks, and the errors' slopes against network size."""
        if fitted is None or not fitted.fits:
            return
        slopes, errors = approximation_tables(fitted.fits)
        if len(fitted.fits) < fitted.requested:
            missing = f"{len(fitted.fits)} of {fitted.requested} fits are finished: the rest may change the slopes."
            slopes = replace(slopes, notes=(*slopes.notes, missing))
        caption = "Largest error against parameter count of one-hidden-layer networks: median and range over seeds."
        plot = partial(plot_approximation, fitted.fits)
        yield from (slopes, errors, self._draw("approximation", "How fast functions are approximated", caption, plot))


def _collapsed(table: Table) -> Table:
    return replace(table, detail=True)


def _has_differences(comparisons: Sequence[Comparison]) -> bool:
    return any(comparison.difference for comparison in comparisons)


def _without_empty_tables(section: Section) -> Section:
    return section._replace(items=[item for item in section.items if isinstance(item, Picture) or item.rows])


def _plot_titled(runs: Sequence[tuple[str, Run]], path: Path) -> None:
    plot_shapes([replace(curves_of_runs([run])[0], label=title) for title, run in runs], path)


def _plot_by_layer(run: Run, path: Path) -> None:
    plot_by_layer(curves_of_runs([run]), path)
