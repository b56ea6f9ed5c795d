"""Chooses what to compare among run folders: each variant with its baseline, and the pairs that a study lists.

A cohort is a group of runs that differ only in activation and seeds, and a variant is a cohort's runs with one
activation (cohorts.py). findings.py runs the statistical tests. A `Comparison` links each finding to its runs.
"""

from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Literal, get_args

from actbench.analysis.baselines import Baseline, baseline_in
from actbench.analysis.cohorts import ANALYSIS, TUNE, Cohort, SeedKey, Variant, cohorts, grouped, run_setup, seed_key
from actbench.analysis.controls import ControlTest
from actbench.analysis.findings import Finding, Question, compare
from actbench.analysis.from_runs import Tuned, failures_in, observations_of, tuned_by
from actbench.analysis.gain_retention import GainRetention
from actbench.analysis.labels import usual_partner, without_scale
from actbench.analysis.leaks import discredited
from actbench.analysis.observations import Observation, Obstacle
from actbench.analysis.quantities import MAIN, Quantity, main_quantity, values_of
from actbench.analysis.statistics import Difference, Spread, paired_difference, spread, t_test
from actbench.analysis.suites import Suite, SuiteVariant, suites
from actbench.analysis.task_means import Results, mean_difference, seed_means
from actbench.analysis.verdicts import MARGIN, Policy
from actbench.config.placement import is_scaled
from actbench.config.section import Section
from actbench.store import Run
from actbench.store.index import flat
from actbench.store.schema import Measure

ONE_CHECKPOINT = Obstacle("not tested", "all of its runs start from one checkpoint, so it has no pre-training seeds")
FAILED_CONTROL = Obstacle("no verdict", "the metric does not distinguish the baseline from its control")


class PlannedComparison(Section):
    """An additional pair of activations that a study compares, each given by its label or name."""

    activation: str
    against: str


@dataclass(eq=False)
class Comparison:
    """A variant compared with `partner`. `finding` is None if there is no partner.

    The partner is the baseline with the variant's scale and attention, unless the study lists this pair explicitly
    (`stated`). Results are values of the cohort's quantity.
    """

    cohort: Cohort
    variant: Variant
    partner: Variant | None
    value: Spread
    finding: Finding | None = None
    is_baseline: bool = False
    stated: bool = False
    against: str | None = None  # the partner's label, unless the partner is the cohort's baseline
    control: ControlTest | None = None  # set if the study has a control for this model
    gain_retention: GainRetention | None = None  # set if the study also has short runs of this model
    is_short_run: bool = False

    @property
    def difference(self) -> Difference | None:
        return self.finding.difference if self.finding else None

    @property
    def fails_control(self) -> bool:
        return self.control is not None and not self.control.is_passed

    @property
    def scale(self) -> Literal["as written", "matched", "itself"]:
        """Whether either side is scale-matched ("matched") or both are unscaled ("as written").

        It is "itself" if a scale-matched activation is compared with its own unscaled form.
        """
        if self.partner is None:
            return "as written"
        if not is_scaled(self.variant.first.recipe.model) and not is_scaled(self.partner.first.recipe.model):
            return "as written"
        return "itself" if without_scale(self.variant.label) == self.partner.label else "matched"


@dataclass(frozen=True)
class ComparisonSet:
    """All comparisons with `baseline`, plus the `stated` pairs."""

    baseline: Baseline
    cohorts: Sequence[Cohort]  # the cohorts with a result, including published checkpoints
    pretraining: tuple[Comparison, ...]
    finetuning: tuple[Comparison, ...]
    transfer: tuple[Comparison, ...]
    evaluation: tuple[Comparison, ...]  # losses on evaluation corpora
    zero_shot: tuple[Comparison, ...]
    # Each pair that the study lists, with one comparison per cohort that has both of the pair's activations.
    stated: Sequence[tuple[PlannedComparison, Sequence[Comparison]]]
    suites: Sequence[Suite]
    means: tuple[Comparison, ...]  # mean scores over tasks, against the baseline and for the stated pairs
    further: tuple[Comparison, ...]  # like `means`, but for mean losses over corpora and for all other metrics
    unfinished: Sequence[Run]
    without_results: Sequence[Cohort]  # training cohorts with no finished run
    chosen: Sequence[str]  # settings chosen by grid search on the selection set
    claim_of: Callable[[Comparison], Hashable]  # returns a comparison's pre-registered claim, or None
    margin: float

    def baseline_of(self, cohort: Cohort) -> str:
        """The name or label of the cohort's baseline."""
        return baseline_in(cohort, self.baseline)

    @property
    def all(self) -> tuple[Comparison, ...]:
        """The comparisons with the baseline, followed by the stated pairs. Excludes `means` and `further`."""
        to_baseline = self.pretraining + self.finetuning + self.transfer + self.evaluation + self.zero_shot
        return to_baseline + tuple(comparison for _, comparisons in self.stated for comparison in comparisons)

    @property
    def with_derived(self) -> tuple[Comparison, ...]:
        return self.all + self.means + self.further

    def family_of(self, comparison: Comparison) -> Hashable:
        """Returns a key that is equal for comparisons in the same family of Holm's correction.

        A pre-registered claim is its own family. Otherwise there is one family per model and quantity, separately for
        unscaled and scale-matched comparisons. Downstream results never share a family with the pre-training loss. A
        mean over tasks is corrected separately from the individual tasks, because it would only repeat their tests.
        """
        cohort = comparison.cohort
        if claim := self.claim_of(comparison):
            return claim
        if isinstance(cohort, Suite) or cohort.measure == "pretrain":
            return cohort, comparison.scale
        return cohort.name, cohort.quantity, comparison.scale

    @property
    def on_tasks(self) -> tuple[Comparison, ...]:
        return self.finetuning + self.transfer + self.zero_shot

    @property
    def searched(self) -> bool:
        """Whether any fine-tuning grid search had more than one point."""
        variants = [comparison.variant for comparison in self.finetuning]
        return any(choice.points > 1 for variant in variants for choice in variant.choices.values())

    @cached_property
    def checkpoint_estimates(self) -> dict[Comparison, Comparison]:
        """Repeats each comparison of a fine-tuned checkpoint with one pair per fine-tuning seed, and no p-value.

        The keys are the original comparisons.
        """
        estimates = {}
        for comparison in self.all:
            if comparison.cohort.from_checkpoint and "finetune" in comparison.variant.first.info:
                estimate = _by_finetuning_seed(comparison)
                if estimate.difference and estimate.difference.pairs:
                    estimates[comparison] = estimate
        return estimates


def compare_runs(
    runs: Sequence[Run],
    baseline: Baseline,
    chosen: Sequence[str] = (),
    stated: Sequence[PlannedComparison] = (),
    margin: float = MARGIN,
    claim_of: Callable[[Comparison], Hashable] = lambda comparison: None,
    controls: Mapping[str, str] | None = None,
    tuning_runs: Sequence[Run] = (),
) -> ComparisonSet:
    """Compares the finished runs within their cohorts. In each cohort, the baseline is listed first.

    `runs` must include the failed runs, since they rule out a verdict. `controls` maps a model's recipe name to the
    recipe name of its control (the same model, trained less). `chosen` lists the grid-searched keys (see `cohorts`),
    and `tuning_runs` are the runs of that search. `claim_of` returns a comparison's pre-registered claim, if there is
    one; see `ComparisonSet.family_of`.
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
    comparison_set = ComparisonSet(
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
        margin=margin,
    )
    for model, control in (controls or {}).items():
        _test_control(comparison_set, model, control)
    _set_findings(comparison_set, comparison_set.with_derived, tuned_by(tuning_runs))
    return comparison_set


def compare_with(comparison_set: ComparisonSet, variants: Sequence[Variant], partner: Variant) -> list[Comparison]:
    """Compares `variants` with `partner`, a variant of the same cohort, as a separate family for Holm's correction."""
    (cohort,) = (cohort for cohort in comparison_set.cohorts if partner in cohort.variants)
    others = [variant for variant in cohort.variants if variant in variants and variant is not partner]
    comparisons = [Comparison(cohort, variant, partner, _value(cohort, variant)) for variant in others]
    _set_findings(replace(comparison_set, claim_of=lambda comparison: partner), comparisons)
    return comparisons


def control_finding(comparison_set: ComparisonSet, suite: Suite, control: Suite) -> Finding | None:
    """Compares a control with the suite's baseline, without correction for multiple comparisons.

    Returns None if the suite has no baseline, or if the control lacks one of the suite's tasks.
    """
    baseline = suite.find_variant(comparison_set.baseline_of(suite))
    if baseline is None or not set(suite.tasks) <= set(control.tasks):
        return None
    observations = []
    for side, label, name in ((control, control.rows[0].label, control.model), (suite, baseline.label, baseline.label)):
        cohort = side if len(suite.tasks) > 1 else side.parts[suite.tasks[0]]
        for each in observations_of(cohort, failures_in(comparison_set.cohorts)):
            if each.variant == label and each.task in ("", *suite.tasks):
                # A control is meant to differ from its model in how it was trained.
                observations.append(replace(each, setup=None, variant=name, parameters=None, conditions={}))
    question = Question(control.model, baseline.label, obstacle=ONE_CHECKPOINT if control.from_checkpoint else None)
    (finding,) = compare(observations, [question], Policy(margin=comparison_set.margin))
    return finding


def _set_findings(comparison_set: ComparisonSet, comparisons: Sequence[Comparison], tuned: Tuned = ()) -> None:
    """Tests each comparison that has a partner, and sets its `finding`."""
    questions = {}
    for each in comparisons:
        if each.partner is not None:
            labels = each.variant.label, each.partner.label
            questions[each] = Question(*labels, each.cohort, comparison_set.family_of(each), _obstacle(each))
    failures = failures_in(comparison_set.cohorts)
    observations: list[Observation] = []
    for cohort in dict.fromkeys(each.cohort for each in questions):
        observations += observations_of(cohort, failures, tuned)
    findings = compare(observations, list(questions.values()), Policy(margin=comparison_set.margin))
    for comparison, finding in zip(questions, findings, strict=True):
        comparison.finding = finding


def _obstacle(comparison: Comparison) -> Obstacle | None:
    if comparison.cohort.from_checkpoint:
        return ONE_CHECKPOINT
    return FAILED_CONTROL if comparison.fails_control else None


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


def _test_control(comparison_set: ComparisonSet, model: str, control: str) -> None:
    """Tests whether each metric distinguishes the control from the baseline. Sets `control` on the comparisons.

    Only the comparisons of `model` are changed. If the control was not measured on a metric, the test has no pairs.
    """

    def measurement(cohort: Cohort) -> object:
        return cohort.quantity, cohort.task, {**run_setup(cohort.runs[0], comparison_set.chosen), "recipe": None}

    by_cohort = grouped(comparison_set.with_derived, lambda comparison: comparison.cohort)
    by_model = grouped(by_cohort, lambda cohort: cohort.runs[0].recipe.name)
    for cohort in by_model.get(model, ()):
        name, difference = comparison_set.baseline_of(cohort), t_test([])
        baseline = cohort.find_variant(name)
        candidates = [other for other in by_model.get(control, ()) if measurement(other) == measurement(cohort)]
        shorter = _most_alike(cohort, candidates).find_variant(name) if candidates else None
        if shorter and baseline:
            of_baseline = _by_task(cohort, baseline)
            difference = mean_difference(_by_task(cohort, shorter), of_baseline, list(of_baseline))
        for comparison in by_cohort[cohort]:
            comparison.control = ControlTest(control, cohort.quantity, difference)


def _most_alike(cohort: Cohort, candidates: Sequence[Cohort]) -> Cohort:
    """Returns the candidate whose recipe differs from the cohort's in the fewest keys.

    In a study that sweeps the width, this gives each width its own control.
    """
    own = dict(flat(run_setup(cohort.runs[0])["recipe"]))

    def n_differing(other: Cohort) -> int:
        return sum(own.get(key) != value for key, value in flat(run_setup(other.runs[0])["recipe"]))

    return min(candidates, key=n_differing)


def cohorts_by_result(runs: Sequence[Run], chosen: Sequence[str] = ()) -> tuple[list[Cohort], list[Cohort]]:
    """Returns two lists: the cohorts reduced to runs with a result, and the training cohorts without any result.

    Names and labels take unfinished runs into account, so that no variant takes the label of a variant that failed.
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
    """Returns a copy of the variant that keeps, for each seed, the newest run with a result.

    If a seed has no result, its failed runs are listed in `failed`.
    """
    attempts = (*variant.repeats, *variant.runs.values())
    runs = [run for run in attempts if has_result(run) and run.id not in leaking]
    newest = dict(sorted({seed_key(run): run for run in runs}.items()))
    repeats = tuple(run for run in runs if newest[seed_key(run)] is not run)
    failed = tuple(run for run in attempts if run.status in ("failed", "finished") and seed_key(run) not in newest)
    return replace(variant, runs=newest, repeats=repeats, failed=failed)


def results(variant: Variant, quantity: Quantity | None = None) -> dict[SeedKey, float]:
    """Returns each run's value of `quantity`, keyed by its seeds. The default quantity is the loss or the score."""
    return {seeds: values_of(run)[quantity or main_quantity(run.task)] for seeds, run in variant.runs.items()}


def has_result(run: Run) -> bool:
    """Whether the run is finished, with a finite result."""
    return run.status == "finished" and ("task" not in run.info or run.summary["headline"]["value"] is not None)


def result_of(run: Run) -> float:
    """Returns a finished run's headline score in percent or, without a task, its loss."""
    return values_of(run)[main_quantity(run.task)]


def compare_finetuning_seeds(comparison_set: ComparisonSet) -> list[Comparison]:
    """Returns comparisons over fine-tuning seeds, for models that were all fine-tuned from one pre-training seed.

    This is the protocol of RAFT (Fang et al. 2023). Such a comparison holds only for these weights and does not
    generalise to other pre-training seeds, so it gets no significance test.
    """
    tuned = [comparison for comparison in comparison_set.all if "finetune" in comparison.variant.first.info]
    comparisons: list[Comparison] = []
    for group in grouped(tuned, lambda comparison: comparison.cohort.name).values():
        variants = [variant for comparison in group for variant in comparison.cohort.variants]
        pretraining_seeds = {run.seed for variant in variants for run in variant.runs.values()}
        has_several_runs = any(len(variant.runs) > 1 for variant in variants)
        if len(pretraining_seeds) == 1 and has_several_runs:
            comparisons += map(_by_finetuning_seed, group)
    return comparisons


def _by_finetuning_seed(comparison: Comparison) -> Comparison:
    """Repeats the comparison with one pair per fine-tuning seed. It describes one model, so it has no p-value."""
    treatment = results(comparison.variant, comparison.cohort.quantity)
    finding = comparison.finding
    if finding and comparison.partner:
        difference = paired_difference(treatment, results(comparison.partner, comparison.cohort.quantity))
        finding = replace(finding, difference=replace(difference, p_value=None, withheld="not tested"))
    return replace(comparison, value=spread(treatment.values()), finding=finding)


def _by_task(cohort: Cohort, variant: Variant) -> Results:
    return variant.results if isinstance(variant, SuiteVariant) else {"": results(variant, cohort.quantity)}


def _value(cohort: Cohort, variant: Variant) -> Spread:
    """The variant's mean result over its pre-training seeds."""
    by_task = _by_task(cohort, variant)
    return spread(seed_means(by_task, list(by_task)))


def _to_baseline(cohort: Cohort, name: str) -> Iterator[Comparison]:
    baseline = cohort.find_variant(name)
    for variant in sorted(cohort.variants, key=lambda variant: (variant is not baseline, variant.label)):
        partner = _usual_partner(cohort, variant, baseline)
        value = _value(cohort, variant)
        against = None if partner is None or partner is baseline else partner.label
        yield Comparison(cohort, variant, partner, value, is_baseline=variant is baseline, against=against)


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
    return Comparison(cohort, variant, partner, _value(cohort, variant), stated=True, against=partner.label)


def _find_stated(cohort: Cohort, name: str) -> Variant | None:
    """Like `Cohort.find_variant`, but a label with a tuning mode matches only the fine-tuned model."""
    variant = cohort.find_variant(name)
    if variant is not None and f"{TUNE}=" in name and variant.label != name:
        return None
    return variant
