"""A study's claims: their verdicts, and whether they were pre-registered.

A claim is one-sided: in every model that it covers, the activation's result is lower (or higher) than its baseline's by
more than a margin. A claim that was stated before the runs is its own family of comparisons for Holm's correction. A
claim that was stated later is corrected together with the model's other comparisons. A claim about the shapes of
learned functions has no baseline: see layer_shapes.py.

Claims are judged per cohort: a group of runs that differ only in activation and seeds (cohorts.py).
"""

import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Annotated, Literal, NamedTuple, get_args

from pydantic import AwareDatetime, BeforeValidator, Field

from actbench.analysis.cohorts import Cohort, grouped
from actbench.analysis.comparisons import Comparison, ComparisonSet, PlannedComparison
from actbench.analysis.controls import ControlTest
from actbench.analysis.estimates import Estimate, Interval, holm_corrected
from actbench.analysis.findings import Finding
from actbench.analysis.layer_shapes import LayerEffect, layer_curves, layer_effect
from actbench.analysis.quantities import BETTER, MAIN, Quantity, main_quantity
from actbench.analysis.statistics import Difference
from actbench.analysis.suites import GLUE, PROBES, ZERO_SHOT, Suite
from actbench.analysis.verdicts import ENOUGH_PAIRS, Policy, decide, on_claim
from actbench.analysis.verdicts import ClaimVerdict as Verdict
from actbench.config.section import NonNegativeFloat, Positive, Section, Several
from actbench.errors import BadInput

Test = tuple[float | None, Interval | None]  # a Holm-adjusted p-value, and the matching confidence interval


def _as_text(figure: object) -> object:
    """Formats a number with an explicit sign, like actbench's own differences. YAML parses -0.019 as a number."""
    return f"{figure:+}".replace("-", "\N{MINUS SIGN}") if type(figure) in (int, float) else figure


def _checked_train_size(size: object) -> object:
    """Validates `train_size` with one error message. Pydantic would give one for each member of the union."""
    if size in (None, "all") or (type(size) is int and size > 0):
        return size
    raise ValueError(f"'{size}' is not a number of examples (a number, or all)")


class Claim(Section):
    """A claim that `activation` beats a baseline in pre-training, on one `task`, or on a mean over tasks."""

    text: Annotated[str, Field(min_length=1)]
    """the claim in your words"""
    activation: str
    """the activation's name. If several variants have that name, give the label that the report shows"""
    against: str | None = None
    """the activation to compare with; the pair must be one of the study's `comparisons`. null: the study's baseline"""
    model: str | None = None
    """the name of the recipe that the claim is about; null: every model of the study"""
    measure: Quantity | None = None
    """[the metric to compare](studies.md#metrics); null: the score on `task`, or the loss if there is no task"""
    task: str | None = None
    """one task or evaluation corpus. `glue`, `zero-shot`, `probes` (the synthetic tasks) or `texts` (the evaluation
    corpora) selects [the mean](statistics.md#means-over-tasks) over that group. Without a task, the loss is the
    validation loss after pre-training"""
    train_size: Annotated[Positive | Literal["all"] | None, BeforeValidator(_checked_train_size)] = None
    """restricts the claim to fine-tuning with this many training examples; null: the claim must hold at every
    training-set size in the study"""
    direction: Literal["lower", "higher"] | None = None
    """whether the activation's result is claimed to be lower or higher than the baseline's; null: the better direction.
    The metrics of an analysis, such as a rank, have no better direction"""
    margin: NonNegativeFloat = 0.0
    """the minimum difference that is claimed, in the metric's unit"""
    about: Literal["result", "shapes"] = "result"
    """`result`: the claim is about the `measure`. `shapes`: it says that the functions learned in pre-training
    [differ by layer](statistics.md#do-the-learned-functions-differ-by-layer), and takes no `against`, `task`,
    `direction` or `margin`"""
    paper: Annotated[str, BeforeValidator(_as_text)] = ""
    """the published difference, as a number or in words; it is shown beside yours. For a score on one task, the report
    says whether your confidence interval contains that number"""

    @property
    def quantity(self) -> Quantity:
        """The measure, with its default resolved."""
        return self.measure or main_quantity(self.task)

    @property
    def is_on_pretraining(self) -> bool:
        """Whether the claim can be judged from pre-training alone, without a downstream job."""
        return self.quantity == "loss" and self.task is None

    @property
    def published_points(self) -> float | None:
        """The paper's difference in points, or None unless it is comparable with ours.

        Only a score on one task is comparable: a loss depends on the tokenizer, and a mean on the choice of tasks.
        """
        figure = re.fullmatch(r"([+-]?\d*\.?\d+)( points?)?", self.paper.replace("\N{MINUS SIGN}", "-"))
        is_one_score = self.quantity == "score" and self.task not in (GLUE, PROBES, ZERO_SHOT)
        return float(figure[1]) if figure and is_one_score else None

    @property
    def expected_direction(self) -> Literal["lower", "higher"]:
        """The direction, with its default resolved."""
        return self.direction or BETTER.get(self.quantity, "higher")

    def spelled_out(self) -> Claim:
        """Returns the claim with explicit defaults and without `paper`, so that equivalent claims compare equal."""
        return self.model_copy(update={"measure": self.quantity, "direction": self.expected_direction, "paper": ""})

    def is_about(self, comparison: Comparison) -> bool:
        """Whether `comparison` is the claim's activation against the claim's baseline, in a model that it covers."""
        cohort = comparison.cohort
        if self.about == "shapes" or not _covers(self, cohort):
            return False
        if cohort.find_variant(self.activation) is not comparison.variant:
            return False
        if self.against is None:
            return not comparison.stated
        return comparison.partner is not None and comparison.partner is cohort.find_variant(self.against)


class PlannedMean(Section):
    """A planned mean over the tasks of one kind, such as "glue", for one recipe and one training-set size."""

    model: str
    kind: str
    train_size: int | Literal["all"] | None
    tasks: Several[str]

    def is_claimed_by(self, claim: Claim) -> bool:
        return (
            claim.task == self.kind
            and claim.model in (None, self.model)
            and claim.train_size in (None, self.train_size)
        )

    def is_plan_of(self, suite: Suite) -> bool:
        has_model = any(row.first.info["recipe"]["name"] == self.model for row in suite.rows)
        first = next(iter(suite.parts.values()))
        return has_model and (suite.task, first.train_size) == (self.kind, self.train_size)

    def is_incomplete_in(self, cohort: Cohort) -> bool:
        """Whether the cohort is the suite for this mean, and lacks one of the planned tasks."""
        return isinstance(cohort, Suite) and self.is_plan_of(cohort) and not set(self.tasks) <= set(cohort.tasks)


class Statement(Section):
    """A snapshot of a study's claims, comparisons and baseline; `finished` counts the runs finished by then."""

    time: AwareDatetime
    finished: Annotated[int, Field(ge=0)]
    baseline: str
    baselines: dict[str, str] = Field(default_factory=dict)
    controls: dict[str, str] = Field(default_factory=dict)
    claim: Claim | None = None
    claims: Several[Claim] = ()
    comparisons: Several[PlannedComparison] = ()
    means: Several[PlannedMean] = ()  # the means over tasks that the claims are about

    @property
    def all_claims(self) -> frozenset[Claim]:
        """The claims under both `claim` and `claims`, with explicit defaults."""
        claims = self.claims if self.claim is None else (self.claim, *self.claims)
        return frozenset(claim.spelled_out() for claim in claims)

    def tasks_of(self, claim: Claim) -> set[tuple[str, ...]]:
        """The tasks of each mean that the claim is about; empty if none are recorded."""
        return {mean.tasks for mean in self.means if mean.is_claimed_by(claim)}

    def parts(self) -> dict[str, object]:
        """Returns the statement's parts, normalised so that equivalent spellings are equal. A missing part is None."""
        pairs = sorted((pair.activation, pair.against) for pair in self.comparisons)
        baselines = (self.baseline, self.baselines)
        return {
            "claim": self.all_claims or None,
            "comparisons": pairs or None,
            "baseline": baselines,
            "controls": self.controls or None,
        }


class Change(NamedTuple):
    """The parts that were stated, changed or withdrawn since the previous statement."""

    verb: str
    parts: list[str]
    statement: Statement
    kept: frozenset[Claim]  # the claims that are in both statements and cover the same tasks in each


class ClaimFinding(NamedTuple):
    """The verdict of one model's runs on the claim.

    `p_value` is that of the paired t-test against the margin, adjusted by Holm's method; None without a test.
    A claim about shapes has an `effect` and its p-value, and no `difference`.
    """

    model: str
    verdict: Verdict
    difference: Difference | None = None
    p_value: float | None = None
    why: str = ""  # why the claim cannot be judged, or has no p-value
    effect: LayerEffect | None = None
    control: ControlTest | None = None
    includes_paper_value: bool | None = None  # whether the confidence interval contains the claim's `published_points`

    @property
    def failed_control(self) -> ControlTest | None:
        """The control's test, if the metric fails to distinguish the control from the baseline."""
        return self.control if self.control and not self.control.is_passed else None


def changes(statements: Sequence[Statement]) -> Iterator[Change]:
    """Yields all changes between consecutive statements, oldest first.

    The claims and comparisons of the first statement are reported as "stated".
    """
    if not statements:
        return
    previous = statements[0].model_copy(update={"claim": None, "claims": (), "comparisons": ()})
    for statement in statements:
        before = previous.parts()
        in_both = previous.all_claims & statement.all_claims
        kept = frozenset(claim for claim in in_both if _has_same_tasks(claim, previous, statement))
        parts_by_verb: dict[str, list[str]] = {}
        for part, value in statement.parts().items():
            if value != before[part] or (part == "claim" and kept != in_both):
                parts_by_verb.setdefault(_verb(before[part], value), []).append(part)
        for verb, parts in parts_by_verb.items():
            yield Change(verb, parts, statement, kept)
        previous = statement


def _has_same_tasks(claim: Claim, before: Statement, after: Statement) -> bool:
    """Whether the claim covers the same tasks in both statements. True if `before` recorded no tasks."""
    recorded = before.tasks_of(claim)
    return not recorded or recorded == after.tasks_of(claim)


def _verb(before: object, after: object) -> str:
    if before is None:
        return "stated"
    return "withdrawn" if after is None else "changed"


def preregistered_at(claim: Claim, statements: Sequence[Statement]) -> datetime | None:
    """Returns when the claim, its baseline or the controls were last changed.

    Returns None if a run had already finished by then, or if no statement was recorded. Changes to the study's other
    claims are ignored.
    """
    time = None
    for change in changes(statements):
        concerns_claim = "claim" in change.parts and claim.spelled_out() not in change.kept
        if concerns_claim or "baseline" in change.parts or "controls" in change.parts:
            if change.statement.finished:
                return None
            time = change.statement.time
    return time


def judge(
    claim: Claim, results: ComparisonSet, means: Sequence[PlannedMean] = ()
) -> tuple[Verdict, tuple[ClaimFinding, ...]]:
    """Returns the worst verdict over all models that the claim covers, and each model's finding.

    A claim on one of the study's `means` cannot be judged until each of its tasks has a result.
    """
    if absent := tuple(_absent_tasks(claim, means, results)):
        return "cannot be judged", absent
    comparisons = results.pretraining if claim.is_on_pretraining else results.with_derived
    cohorts = dict.fromkeys(each.cohort for each in comparisons if each.cohort.quantity == claim.quantity)
    covered = [cohort for cohort in cohorts if _covers(claim, cohort)]
    if not covered:
        finding = ClaimFinding(
            claim.model or "no model", "cannot be judged", why=_why_no_comparison(claim, list(cohorts))
        )
        return finding.verdict, (finding,)
    claimed = {comparison.cohort: comparison for comparison in evidence(claim, results)}
    tests = _tests(claim, results)
    findings = []
    for cohort in covered:
        if cohort in claimed:
            findings.append(_finding(claim, claimed[cohort], results, tests[claimed[cohort]]))
        else:
            has_activation = cohort.find_variant(claim.activation) is not None
            missing = claim.against if claim.against and has_activation else claim.activation
            findings.append(ClaimFinding(cohort.name, "cannot be judged", why=cohort.why_not_found(missing)))
    for cohort in results.without_results:
        if _covers(claim, cohort):
            findings.append(ClaimFinding(cohort.name, "cannot be judged", why="none of its runs is finished"))
    return worst_verdict(findings), tuple(findings)


def _absent_tasks(claim: Claim, means: Sequence[PlannedMean], results: ComparisonSet) -> Iterator[ClaimFinding]:
    suites = [suite for suite in results.suites if suite.quantity == claim.quantity]
    for mean in means:
        present = [suite.tasks for suite in suites if mean.is_plan_of(suite)] or [[]]
        absent = [task for task in mean.tasks if any(task not in tasks for tasks in present)]
        if absent and mean.is_claimed_by(claim):
            size = f" with {mean.train_size} examples" if mean.train_size else ""
            yield ClaimFinding(
                mean.model, "cannot be judged", why=f"the mean over tasks{size} has no result on {', '.join(absent)}"
            )


def worst_verdict(findings: Sequence[ClaimFinding]) -> Verdict:
    """Returns the worst verdict of the findings, because a claim holds only if it holds in every model."""
    return min((finding.verdict for finding in findings), key=get_args(Verdict).index)


def evidence(claim: Claim, results: ComparisonSet) -> list[Comparison]:
    """Returns, for each model, the comparison on which the claim is judged.

    A claim about shapes has no baseline, so it uses only the comparison's `variant`.
    """
    if claim.about == "result":
        return [comparison for comparison in results.with_derived if claim.is_about(comparison)]
    covered = [comparison for comparison in results.pretraining if _covers(claim, comparison.cohort)]
    return [each for each in covered if each.variant is each.cohort.find_variant(claim.activation)]


def _tests(claim: Claim, results: ComparisonSet) -> dict[Comparison, Test]:
    """Returns each comparison's test after Holm's correction."""
    tests: dict[Comparison, Test] = {}
    for holm_family in grouped(results.with_derived, results.family_of).values():
        estimates = [_estimate(claim, comparison) for comparison in holm_family]
        tests.update(zip(holm_family, holm_corrected(estimates), strict=True))
    return tests


def _estimate(claim: Claim, comparison: Comparison) -> Estimate:
    """Returns the estimated difference, shifted by the claim's margin if the claim is about this comparison."""
    estimate = comparison.difference.estimate if comparison.difference else Estimate(0.0)
    if not claim.is_about(comparison):
        return estimate
    threshold = claim.margin if claim.expected_direction == "higher" else -claim.margin
    return replace(estimate, mean=estimate.mean - threshold)


def _covers(claim: Claim, cohort: Cohort) -> bool:
    """Whether the cohort has the claim's metric, task, training-set size and model.

    The claim may name the model as the report does, or by its recipe name.
    """
    if cohort.quantity != claim.quantity or claim.train_size not in (None, cohort.train_size):
        return False
    names = (run.info["recipe"]["name"] for run in cohort.runs)
    return cohort.subject == claim.task and claim.model in (None, cohort.name, *names)


def _why_no_comparison(claim: Claim, cohorts: Sequence[Cohort]) -> str:
    """Returns the reason that there is no comparison of the claim's model and task."""
    if not cohorts and claim.quantity not in MAIN:
        hint = " (actbench eval zero-shot adds it to older evaluations)" if claim.task else ""
        return f"no finished run has recorded {claim.quantity}{hint}"
    if not cohorts:
        return f"no finished run {'of pre-training' if claim.task is None else 'on any task'}"
    tasks = sorted({cohort.subject for cohort in cohorts if cohort.subject})
    if claim.task is not None and claim.task not in tasks:
        return f"no finished run of the task '{claim.task}'"
    if claim.train_size not in (None, *(cohort.train_size for cohort in cohorts if cohort.subject == claim.task)):
        return f"no finished run of the task '{claim.task}' with {claim.train_size} examples"
    return f"no finished run of the model '{claim.model}'"


def _finding(claim: Claim, comparison: Comparison, results: ComparisonSet, test: Test) -> ClaimFinding:
    model = comparison.cohort.name
    if claim.about == "shapes":
        if comparison.variant.failed:
            return ClaimFinding(model, "cannot be judged", why="some of its runs have failed")
        try:
            return on_shapes(model, layer_effect(layer_curves(comparison.variant.runs.values())))
        except BadInput as error:
            return ClaimFinding(model, "cannot be judged", why=str(error))
    if comparison.finding is None:
        missing = comparison.cohort.why_not_found(results.baseline_of(comparison.cohort))
        why = "it is the baseline itself" if comparison.is_baseline else missing
        return ClaimFinding(model, "cannot be judged", why=why)
    return _on_difference(claim, model, comparison.finding, test)._replace(control=comparison.control)


def on_shapes(model: str, effect: LayerEffect) -> ClaimFinding:
    """Judges the claim that shapes differ by layer. The test cannot show equality, so it never refutes the claim."""
    if effect.seeds < ENOUGH_PAIRS:
        return ClaimFinding(model, "cannot be judged", why=f"it needs {ENOUGH_PAIRS} seeds, and has {effect.seeds}")
    verdict: Verdict = "supported" if effect.is_significant else "not supported"
    return ClaimFinding(model, verdict, p_value=effect.p_value, effect=effect)


def _on_difference(claim: Claim, model: str, finding: Finding, test: Test) -> ClaimFinding:
    """Judges a claim on a difference. `test` is against the claim's margin, or against zero if it has none."""
    p, interval = test
    difference = finding.difference
    if not finding.has_verdict:
        return ClaimFinding(model, "cannot be judged", difference, p, finding.reason)
    verdict = on_claim(decide(interval, difference.pairs, Policy(better=claim.expected_direction)))
    includes_paper_value = None
    if claim.published_points is not None and difference.interval is not None:
        low, high = difference.interval
        includes_paper_value = low <= claim.published_points <= high
    return ClaimFinding(model, verdict, difference, p, finding.reason, includes_paper_value=includes_paper_value)
