"""Compares every finished run with its cohort's baseline, and any additional pairs that a study lists."""

from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Literal, get_args

from actbench.analysis.baselines import Baseline, baseline_in
from actbench.analysis.cohorts import ANALYSIS, TUNE, Cohort, SeedKey, Variant, cohorts, grouped, seed_key, setup
from actbench.analysis.controls import ControlTest
from actbench.analysis.courses import Course
from actbench.analysis.labels import usual_partner, without_scale
from actbench.analysis.leaks import discredited
from actbench.analysis.quantities import MAIN, Quantity, main_quantity, values_of
from actbench.analysis.statistics import (
    MARGIN,
    Aggregate,
    Difference,
    Spread,
    corrected,
    mean_by_pretraining,
    paired_difference,
    spread,
    t_test,
)
from actbench.analysis.suites import Suite, SuiteVariant, suites
from actbench.analysis.task_means import mean_difference, seed_means
from actbench.config.placement import is_scaled
from actbench.config.section import Section
from actbench.store import Run
from actbench.store.index import flat
from actbench.store.schema import Measure

SIZE_TOLERANCE = 0.01  # parameter counts within this fraction count as matched


def sizes_differ(parameters_ratio: float | None) -> bool:
    """Whether two models differ so much in size that their results may differ for that reason."""
    return parameters_ratio is not None and abs(parameters_ratio - 1) > SIZE_TOLERANCE


class PlannedComparison(Section):
    """An additional pair of activations that a study compares, each given by its label or name."""

    activation: str
    against: str


@dataclass(eq=False)
class Comparison:
    """A variant compared with `partner`: the baseline with its scale and attention, unless a study `stated` the pair.

    Results are values of the cohort's quantity. `difference` is None without a partner.
    """

    cohort: Cohort
    variant: Variant
    partner: Variant | None
    value: Spread
    difference: Difference | None
    is_baseline: bool = False
    stated: bool = False
    against: str | None = None  # the partner's label, unless that is the baseline as usual
    control: ControlTest | None = None  # if the study gives its model a control
    course: Course | None = None  # if the study gives its model a first look
    is_first_look: bool = False

    @property
    def fails_control(self) -> bool:
        return self.control is not None and not self.control.is_passed

    @property
    def parameters_ratio(self) -> float | None:
        """The parameters of the variant's model over those of its partner's."""
        return self.variant.parameters / self.partner.parameters if self.partner else None

    @property
    def scale(self) -> Literal["as written", "matched", "itself"]:
        """Whether a side was brought to GELU's scale; "itself" if an activation is compared with its matched self."""
        if self.partner is None:
            return "as written"
        if not is_scaled(self.variant.first.recipe.model) and not is_scaled(self.partner.first.recipe.model):
            return "as written"
        return "itself" if without_scale(self.variant.label) == self.partner.label else "matched"


@dataclass(frozen=True)
class Family:
    """All comparisons with `baseline`, plus the `stated` pairs."""

    baseline: Baseline
    cohorts: Sequence[Cohort]  # those with a result, including pretrained checkpoints
    pretraining: tuple[Comparison, ...]
    finetuning: tuple[Comparison, ...]
    transfer: tuple[Comparison, ...]
    evaluation: tuple[Comparison, ...]  # on texts
    zero_shot: tuple[Comparison, ...]
    stated: Sequence[tuple[PlannedComparison, Sequence[Comparison]]]  # with a comparison for each cohort that has both
    suites: Sequence[Suite]
    means: tuple[Comparison, ...]  # of the scores on several tasks: to the baseline, and of the stated pairs
    further: tuple[Comparison, ...]  # likewise of the mean over texts, and of all that is neither loss nor score
    unfinished: Sequence[Run]
    without_results: Sequence[Cohort]  # training cohorts with no finished run
    chosen: Sequence[str]  # settings chosen by grid search on the selection set
    claim_of: Callable[[Comparison], Hashable]  # the claim about it that was stated before the runs, or None

    def baseline_of(self, cohort: Cohort) -> str:
        """The name or label of the cohort's baseline."""
        return baseline_in(cohort, self.baseline)

    @property
    def all(self) -> tuple[Comparison, ...]:
        """The comparisons with the baseline, followed by the stated pairs. Each is about single runs' results."""
        to_baseline = self.pretraining + self.finetuning + self.transfer + self.evaluation + self.zero_shot
        return to_baseline + tuple(comparison for _, comparisons in self.stated for comparison in comparisons)

    @property
    def with_derived(self) -> tuple[Comparison, ...]:
        return self.all + self.means + self.further

    @property
    def questions(self) -> list[list[Comparison]]:
        """The comparisons whose tests are corrected together.

        A claim that was stated in advance is a question of its own. So is each model, as written and at matched scale.
        A mean over tasks is corrected apart from its tasks, whose tests it would only repeat. So is a further quantity.
        """

        def question(comparison: Comparison) -> Hashable:
            cohort = comparison.cohort
            model = cohort.name if cohort.quantity in MAIN else (cohort.name, cohort.quantity)
            return self.claim_of(comparison) or (cohort if isinstance(cohort, Suite) else model, comparison.scale)

        return list(grouped(self.with_derived, question).values())

    @property
    def on_tasks(self) -> tuple[Comparison, ...]:
        return self.finetuning + self.transfer + self.zero_shot

    @property
    def searched(self) -> bool:
        """Whether any fine-tuning grid search had more than one point."""
        variants = [comparison.variant for comparison in self.finetuning]
        return any(choice.points > 1 for variant in variants for choice in variant.choices.values())

    @property
    def tested(self) -> int:
        """How many differences have a p-value."""
        differences = [comparison.difference for comparison in self.all if comparison.difference]
        return sum(difference.p_value is not None for difference in differences)

    @cached_property
    def checkpoint_estimates(self) -> dict[Comparison, Comparison]:
        """Repeats each comparison of a fine-tuned checkpoint with one pair per fine-tuning seed, and no p-value.

        The keys are the original comparisons.
        """
        estimates = {}
        for comparison in self.all:
            if comparison.cohort.from_checkpoint and "finetune" in comparison.variant.first.info:
                value, difference = _by_finetuning_seed(comparison)
                if difference and difference.pairs:
                    untested = replace(difference, p_value=None)
                    estimates[comparison] = replace(comparison, value=value, difference=untested)
        return estimates


def compare(
    runs: Sequence[Run],
    baseline: Baseline,
    chosen: Sequence[str] = (),
    stated: Sequence[PlannedComparison] = (),
    margin: float = MARGIN,
    claim_of: Callable[[Comparison], Hashable] = lambda comparison: None,
    controls: Mapping[str, str] | None = None,
) -> Family:
    """Compares the finished runs within their cohorts, the baseline first.

    Runs with a non-finite score are skipped. `controls` has the control of some models, by their recipes' names.
    `chosen` are the fine-tuning settings of a grid, see `cohorts`. Losses within `margin` are level.
    `claim_of` returns the claim about a comparison, if one was stated in advance; see `Family.questions`.
    """
    further = list(_further_cohorts(runs, chosen))
    runs = [run for run in runs if run.kind != ANALYSIS]
    finished, without_results = cohorts_by_result(runs, chosen)
    comparable = [cohort for cohort in finished if cohort.measure != "import"]

    def to_baseline(measure: Measure) -> tuple[Comparison, ...]:
        comparisons: list[Comparison] = []
        for cohort in comparable:
            if cohort.measure == measure:
                comparisons += _to_baseline(cohort, baseline_in(cohort, baseline))
        return tuple(comparisons)

    def of_pair(pair: PlannedComparison) -> list[Comparison]:
        comparisons = [_stated(cohort, pair, baseline_in(cohort, baseline)) for cohort in comparable]
        return [comparison for comparison in comparisons if comparison is not None]

    of_tasks = suites(comparable + further)
    averaged = [suite for suite in of_tasks if len(suite.tasks) > 1 and suite.variants]
    derived = list(_all_pairs([*further, *averaged], baseline, stated))
    family = Family(
        baseline,
        finished,
        pretraining=to_baseline("pretrain"),
        finetuning=to_baseline("finetune"),
        transfer=to_baseline("transfer"),
        evaluation=to_baseline("evaluate"),
        zero_shot=to_baseline("zero-shot"),
        stated=[(pair, of_pair(pair)) for pair in stated],
        suites=of_tasks,
        means=tuple(each for each in derived if each.cohort.quantity == "score"),
        further=tuple(each for each in derived if each.cohort.quantity != "score"),
        unfinished=[run for run in runs if run.status != "finished"],
        without_results=without_results,
        chosen=[key for key in chosen if "." not in key],
        claim_of=claim_of,
    )
    for comparisons in family.questions:
        _correct(comparisons, margin)
    for model, control in (controls or {}).items():
        _test_control(family, model, control)
    return family


def _further_cohorts(runs: Sequence[Run], chosen: Sequence[str]) -> Iterator[Cohort]:
    """Yields the cohorts of each quantity that is neither a loss nor a score."""
    leaking = discredited(runs)
    values = {run: values_of(run) for run in runs if has_result(run) and run.id not in leaking}
    for quantity in get_args(Quantity):
        if quantity not in MAIN:
            for cohort in cohorts([run for run in values if quantity in values[run]], chosen):
                yield replace(cohort, quantity=quantity)


def _all_pairs(
    groups: Sequence[Cohort], baseline: Baseline, stated: Sequence[PlannedComparison]
) -> Iterator[Comparison]:
    for cohort in groups:
        name = baseline_in(cohort, baseline)
        yield from _to_baseline(cohort, name)
        yield from filter(None, (_stated(cohort, pair, name) for pair in stated))


def _test_control(family: Family, model: str, control: str) -> None:
    """Gives each of the model's comparisons the test of its measure. A control that lacks the measure has no pairs."""

    def measurement(cohort: Cohort) -> object:
        return cohort.quantity, cohort.task, {**setup(cohort.runs[0], family.chosen), "recipe": None}

    by_cohort = grouped(family.with_derived, lambda comparison: comparison.cohort)
    by_model = grouped(by_cohort, lambda cohort: cohort.runs[0].recipe.name)
    for cohort in by_model.get(model, ()):
        name, difference = family.baseline_of(cohort), None
        candidates = [other for other in by_model.get(control, ()) if measurement(other) == measurement(cohort)]
        if candidates and (shorter := _most_alike(cohort, candidates).find_variant(name)):
            _, difference = _value_and_difference(cohort, shorter, cohort.find_variant(name))
        for comparison in by_cohort[cohort]:
            comparison.control = ControlTest(control, cohort.quantity, difference or t_test([]))


def _most_alike(cohort: Cohort, candidates: Sequence[Cohort]) -> Cohort:
    """The one whose recipe differs in the fewest keys. With an axis of widths, each width has a control of its own."""
    own = dict(flat(setup(cohort.runs[0])["recipe"]))

    def n_differing(other: Cohort) -> int:
        return sum(own.get(key) != value for key, value in flat(setup(other.runs[0])["recipe"]))

    return min(candidates, key=n_differing)


def _correct(comparisons: Sequence[Comparison], margin: float) -> None:
    """Corrects the comparisons' differences as one family of tests, and gives those of losses their margin."""
    differences = {comparison: comparison.difference for comparison in comparisons if comparison.difference}
    for comparison, difference in zip(differences, corrected(list(differences.values())), strict=True):
        comparison.difference = replace(difference, margin=margin if comparison.cohort.quantity == "loss" else None)


def cohorts_by_result(runs: Sequence[Run], chosen: Sequence[str] = ()) -> tuple[list[Cohort], list[Cohort]]:
    """Returns two lists: the cohorts reduced to runs with a result, and the training cohorts without any result.

    Names and labels take unfinished trainings into account, so that no variant takes the label of one that failed.
    """
    finished, without_results = [], []
    leaking = discredited(runs)
    for cohort in cohorts([run for run in runs if has_result(run) or run.is_training], chosen):
        variants = [_with_results(variant, leaking) for variant in cohort.variants]
        unfinished = frozenset(variant.label for variant in variants if not variant.runs)
        kept = tuple(variant for variant in variants if variant.runs)
        if kept:
            finished.append(replace(cohort, variants=kept, unfinished=unfinished))
        else:
            without_results.append(cohort)
    return finished, without_results


def _with_results(variant: Variant, leaking: set[str]) -> Variant:
    """Returns the variant with the newest run of each seed that has a result."""
    runs = [run for run in (*variant.repeats, *variant.runs.values()) if has_result(run) and run.id not in leaking]
    newest = dict(sorted({seed_key(run): run for run in runs}.items()))
    repeats = tuple(run for run in runs if newest[seed_key(run)] is not run)
    return replace(variant, runs=newest, repeats=repeats)


def results(variant: Variant, quantity: Quantity | None = None) -> dict[SeedKey, float]:
    """Returns the result of each of a variant's runs, or another of their quantities, by its seeds."""
    return {seeds: values_of(run)[quantity or main_quantity(run.task)] for seeds, run in variant.runs.items()}


def has_result(run: Run) -> bool:
    """Whether the run is finished, with a finite result."""
    return run.status == "finished" and ("task" not in run.info or run.summary["headline"]["value"] is not None)


def result_of(run: Run) -> float:
    """Returns a finished run's headline score in percent or, without a task, its loss."""
    return values_of(run)[main_quantity(run.task)]


def compare_finetuning_seeds(family: Family) -> list[Comparison]:
    """Returns comparisons over fine-tuning seeds, for models that were all tuned from one pre-training seed.

    As in RAFT (Fang et al. 2023). They hold only for these weights and do not generalise to other pre-training seeds,
    so they are excluded from significance tests.
    """
    tuned = [comparison for comparison in family.all if "finetune" in comparison.variant.first.info]
    comparisons = []
    for group in grouped(tuned, lambda comparison: comparison.cohort.name).values():
        variants = [variant for comparison in group for variant in comparison.cohort.variants]
        pretraining_seeds = {run.seed for variant in variants for run in variant.runs.values()}
        has_several_runs = any(len(variant.runs) > 1 for variant in variants)
        if len(pretraining_seeds) == 1 and has_several_runs:
            for comparison in group:
                value, difference = _by_finetuning_seed(comparison)
                comparisons.append(replace(comparison, value=value, difference=difference))
    return comparisons


def _by_finetuning_seed(comparison: Comparison) -> tuple[Spread, Difference | None]:
    return _value_and_difference(comparison.cohort, comparison.variant, comparison.partner, aggregate=dict)


def _value_and_difference(
    cohort: Cohort, variant: Variant, partner: Variant | None, aggregate: Aggregate = mean_by_pretraining
) -> tuple[Spread, Difference | None]:
    """Returns the variant's mean result and its paired difference from `partner`, if there is one."""
    if isinstance(variant, SuiteVariant):
        value = spread(seed_means(variant.results, list(variant.parts)))
        if not isinstance(partner, SuiteVariant):
            return value, None
        return value, mean_difference(variant.results, partner.results, list(partner.parts))
    treatment = results(variant, cohort.quantity)
    difference = paired_difference(treatment, results(partner, cohort.quantity), aggregate) if partner else None
    return spread(aggregate(treatment).values()), difference


def _to_baseline(cohort: Cohort, name: str) -> Iterator[Comparison]:
    baseline = cohort.find_variant(name)
    for variant in sorted(cohort.variants, key=lambda variant: (variant is not baseline, variant.label)):
        partner = _usual_partner(cohort, variant, baseline)
        value, difference = _value_and_difference(cohort, variant, partner)
        against = None if partner is None or partner is baseline else partner.label
        yield Comparison(cohort, variant, partner, value, difference, is_baseline=variant is baseline, against=against)


def _usual_partner(cohort: Cohort, variant: Variant, baseline: Variant | None) -> Variant | None:
    if baseline is None or variant is baseline:
        return None
    by_label = {other.label: other for other in cohort.variants}
    return by_label[usual_partner(variant.label, baseline.label, by_label)]


def _stated(cohort: Cohort, pair: PlannedComparison, baseline_name: str) -> Comparison | None:
    """Compares a stated pair. Returns None if the cohort lacks either side, or if `_to_baseline` covers the pair."""
    variant = _find_stated(cohort, pair.activation)
    partner = _find_stated(cohort, pair.against)
    if variant is None or partner is None or variant is partner:
        return None
    baseline = cohort.find_variant(baseline_name)
    if partner is _usual_partner(cohort, variant, baseline) or variant is _usual_partner(cohort, partner, baseline):
        return None
    value, difference = _value_and_difference(cohort, variant, partner)
    return Comparison(cohort, variant, partner, value, difference, stated=True, against=partner.label)


def _find_stated(cohort: Cohort, name: str) -> Variant | None:
    """Like `Cohort.find_variant`, but a label with a tuning mode matches only the fine-tuned model."""
    variant = cohort.find_variant(name)
    if variant is not None and f"{TUNE}=" in name and variant.label != name:
        return None
    return variant
