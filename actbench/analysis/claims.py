"""A study's pre-registered claims: their verdicts, and when they were stated.

A claim is one-sided: in every model it is about, the activation's result is lower (or higher) than its rival's by
more than a margin. Stated before the runs, it is a family of tests of its own; stated later, its paired t-test is
corrected together with the model's other comparisons. A claim about shapes has no rival: see layer_shapes.py.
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

Test = tuple[float | None, Interval | None]  # a corrected p, and the interval that agrees with it


def _as_text(figure: object) -> object:
    """YAML reads -0.019 as a number. It is shown as our own differences are, with its sign."""
    return f"{figure:+}".replace("-", "\N{MINUS SIGN}") if type(figure) in (int, float) else figure


def _a_size(size: object) -> object:
    """Gives one message, where pydantic would give one for each of the two types."""
    if size in (None, "all") or (type(size) is int and size > 0):
        return size
    raise ValueError(f"'{size}' is not a number of examples (a number, or all)")


class Claim(Section):
    """What a study claims: `activation` against a rival, in pre-training, on one `task`, or on a mean over tasks."""

    text: Annotated[str, Field(min_length=1)]
    """the claim in your words"""
    activation: str
    """its name or, where several variants have that name, a label as the report shows it"""
    against: str | None = None
    """its rival in one of the study's `comparisons`; null: the baseline"""
    model: str | None = None
    """a recipe's name; null: every model of the study"""
    measure: Quantity | None = None
    """[what is compared](studies.md#measures); null: the score on `task` or, without one, the loss"""
    task: str | None = None
    """one task or text; or `glue`, `zero-shot`, `probes` or `texts` for [the mean](statistics.md#several-tasks) of all
    of that kind. A loss without a task is the validation loss after pre-training"""
    train_size: Annotated[Positive | Literal["all"] | None, BeforeValidator(_a_size)] = None
    """only the fine-tunings with this many examples; null: the claim must hold with each number that the study has"""
    direction: Literal["lower", "higher"] | None = None
    """than the rival; null: the better one. The measures of an analysis have none"""
    margin: NonNegativeFloat = 0.0
    """the minimum difference, in the measure's unit"""
    about: Literal["result", "shapes"] = "result"
    """`result`: the `measure`. `shapes`: the functions learned in pre-training
    [differ by layer](statistics.md#shapes-by-layer); that takes no `against`, `task`, `direction` or `margin`"""
    paper: Annotated[str, BeforeValidator(_as_text)] = ""
    """the published difference, as a number or in words; it is shown beside yours. For a score on one task, the
    report says whether your interval holds that number"""

    @property
    def quantity(self) -> Quantity:
        """The measure, with its default resolved."""
        return self.measure or main_quantity(self.task)

    @property
    def is_on_pretraining(self) -> bool:
        """Whether it needs no follow-up."""
        return self.quantity == "loss" and self.task is None

    @property
    def published_points(self) -> float | None:
        """The paper's figure, if ours is of the same thing. A loss depends on the tokenizer, a mean on its tasks."""
        figure = re.fullmatch(r"([+-]?\d*\.?\d+)( points?)?", self.paper.replace("\N{MINUS SIGN}", "-"))
        is_one_score = self.quantity == "score" and self.task not in (GLUE, PROBES, ZERO_SHOT)
        return float(figure[1]) if figure and is_one_score else None

    @property
    def expected_direction(self) -> Literal["lower", "higher"]:
        """The direction, with its default resolved."""
        return self.direction or BETTER.get(self.quantity, "higher")

    def spelled_out(self) -> "Claim":
        """Returns the claim with its defaults stated and without the paper's figure, so that equal tests are equal."""
        return self.model_copy(update={"measure": self.quantity, "direction": self.expected_direction, "paper": ""})

    def is_about(self, comparison: Comparison) -> bool:
        """Whether this is the claim's activation against its rival, in one of the claim's models."""
        cohort = comparison.cohort
        if self.about == "shapes" or not _covers(self, cohort):
            return False
        if cohort.find_variant(self.activation) is not comparison.variant:
            return False
        if self.against is None:
            return not comparison.stated
        return comparison.partner is not None and comparison.partner is cohort.find_variant(self.against)


class PlannedMean(Section):
    """The tasks of one kind, such as "glue", that a study plans for a recipe with one number of examples."""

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
        """Whether the cohort is this mean, but lacks one of its tasks."""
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
    means: Several[PlannedMean] = ()  # those that its claims are about

    @property
    def all_claims(self) -> frozenset[Claim]:
        """The claims under either key, with their directions spelled out."""
        claims = self.claims if self.claim is None else (self.claim, *self.claims)
        return frozenset(claim.spelled_out() for claim in claims)

    def tasks_of(self, claim: Claim) -> set[tuple[str, ...]]:
        """The tasks of each mean that the claim is about; empty if none are recorded."""
        return {mean.tasks for mean in self.means if mean.is_claimed_by(claim)}

    def parts(self) -> dict[str, object]:
        """Returns its parts, normalised so that equivalent spellings compare equal; None for a missing part."""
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
    kept: frozenset[Claim]  # the claims that both statements have, on the same tasks


class ClaimFinding(NamedTuple):
    """The verdict of one model's runs on the claim.

    `p_value` is that of the paired t-test against the margin, adjusted by Holm's method; None without a test.
    A claim about shapes has an `effect` and its p, and no `difference`.
    """

    model: str
    verdict: Verdict
    difference: Difference | None = None
    p_value: float | None = None
    why: str = ""  # the reason that it cannot be judged, or has no p
    effect: LayerEffect | None = None
    control: ControlTest | None = None
    holds_paper: bool | None = None  # whether the interval holds the claim's `published_points`

    @property
    def failed_control(self) -> ControlTest | None:
        """The control, if the measure cannot tell it from the baseline."""
        return self.control if self.control and not self.control.is_passed else None


def changes(statements: Sequence[Statement]) -> Iterator[Change]:
    """Yields all changes from one statement to the next, oldest first. The first one states claims and comparisons."""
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
    """A record that lists no tasks agrees with any."""
    recorded = before.tasks_of(claim)
    return not recorded or recorded == after.tasks_of(claim)


def _verb(before: object, after: object) -> str:
    if before is None:
        return "stated"
    return "withdrawn" if after is None else "changed"


def preregistered_at(claim: Claim, statements: Sequence[Statement]) -> datetime | None:
    """Returns when the claim, its baseline or the controls were last changed.

    None if a run was finished by then, or without a record. A change to the study's other claims does not count.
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
    claim: Claim, family: ComparisonSet, means: Sequence[PlannedMean] = ()
) -> tuple[Verdict, tuple[ClaimFinding, ...]]:
    """Returns the worst verdict over all models that the claim covers, and each model's finding.

    A claim on one of the study's `means` cannot be judged until each of its tasks has a result.
    """
    if absent := tuple(_absent_tasks(claim, means, family)):
        return "cannot be judged", absent
    comparisons = family.pretraining if claim.is_on_pretraining else family.with_derived
    cohorts = dict.fromkeys(each.cohort for each in comparisons if each.cohort.quantity == claim.quantity)
    covered = [cohort for cohort in cohorts if _covers(claim, cohort)]
    if not covered:
        finding = ClaimFinding(
            claim.model or "no model", "cannot be judged", why=_why_no_comparison(claim, list(cohorts))
        )
        return finding.verdict, (finding,)
    claimed = {comparison.cohort: comparison for comparison in evidence(claim, family)}
    tests = _tests(claim, family)
    findings = []
    for cohort in covered:
        if cohort in claimed:
            findings.append(_finding(claim, claimed[cohort], family, tests[claimed[cohort]]))
        else:
            lacks_rival = cohort.find_variant(claim.activation) is not None
            missing = claim.against if claim.against and lacks_rival else claim.activation
            findings.append(ClaimFinding(cohort.name, "cannot be judged", why=cohort.why_not_found(missing)))
    for cohort in family.without_results:
        if _covers(claim, cohort):
            findings.append(ClaimFinding(cohort.name, "cannot be judged", why="none of its runs is finished"))
    return worst_verdict(findings), tuple(findings)


def _absent_tasks(claim: Claim, means: Sequence[PlannedMean], family: ComparisonSet) -> Iterator[ClaimFinding]:
    suites = [suite for suite in family.suites if suite.quantity == claim.quantity]
    for mean in means:
        present = [suite.tasks for suite in suites if mean.is_plan_of(suite)] or [[]]
        absent = [task for task in mean.tasks if any(task not in tasks for tasks in present)]
        if absent and mean.is_claimed_by(claim):
            size = f" with {mean.train_size} examples" if mean.train_size else ""
            yield ClaimFinding(
                mean.model, "cannot be judged", why=f"its mean{size} has no result on {', '.join(absent)}"
            )


def worst_verdict(findings: Sequence[ClaimFinding]) -> Verdict:
    """A claim holds only if it holds in every model."""
    return min((finding.verdict for finding in findings), key=get_args(Verdict).index)


def evidence(claim: Claim, family: ComparisonSet) -> list[Comparison]:
    """Returns the comparison of each model that the claim rests on. For shapes, only its variant counts."""
    if claim.about == "result":
        return [comparison for comparison in family.with_derived if claim.is_about(comparison)]
    covered = [comparison for comparison in family.pretraining if _covers(claim, comparison.cohort)]
    return [each for each in covered if each.variant is each.cohort.find_variant(claim.activation)]


def _tests(claim: Claim, family: ComparisonSet) -> dict[Comparison, Test]:
    """Returns each comparison's test after Holm's correction."""
    tests: dict[Comparison, Test] = {}
    for question in grouped(family.with_derived, family.family_of).values():
        estimates = [_estimate(claim, comparison) for comparison in question]
        tests.update(zip(question, holm_corrected(estimates), strict=True))
    return tests


def _estimate(claim: Claim, comparison: Comparison) -> Estimate:
    """Returns the difference, counted from the claim's margin if the claim is about the comparison."""
    estimate = comparison.difference.estimate if comparison.difference else Estimate(0.0)
    if not claim.is_about(comparison):
        return estimate
    threshold = claim.margin if claim.expected_direction == "higher" else -claim.margin
    return replace(estimate, mean=estimate.mean - threshold)


def _covers(claim: Claim, cohort: Cohort) -> bool:
    """Whether the cohort has the claim's measure, task, size and model, as the report or a recipe names it."""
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


def _finding(claim: Claim, comparison: Comparison, family: ComparisonSet, test: Test) -> ClaimFinding:
    model = comparison.cohort.name
    if claim.about == "shapes":
        if comparison.variant.failed:
            return ClaimFinding(model, "cannot be judged", why="some of its runs have failed")
        try:
            return on_shapes(model, layer_effect(layer_curves(comparison.variant.runs.values())))
        except BadInput as error:
            return ClaimFinding(model, "cannot be judged", why=str(error))
    if comparison.finding is None:
        missing = comparison.cohort.why_not_found(family.baseline_of(comparison.cohort))
        why = "it is the baseline itself" if comparison.is_baseline else missing
        return ClaimFinding(model, "cannot be judged", why=why)
    return _on_difference(claim, model, comparison.finding, test)._replace(control=comparison.control)


def on_shapes(model: str, effect: LayerEffect) -> ClaimFinding:
    """The verdict on shapes that differ by layer. The test cannot show that they are equal, so it refutes nothing."""
    if effect.seeds < ENOUGH_PAIRS:
        return ClaimFinding(model, "cannot be judged", why=f"it takes {ENOUGH_PAIRS} seeds, and has {effect.seeds}")
    verdict: Verdict = "supported" if effect.is_significant else "not supported"
    return ClaimFinding(model, verdict, p_value=effect.p_value, effect=effect)


def _on_difference(claim: Claim, model: str, finding: Finding, test: Test) -> ClaimFinding:
    """The verdict on a finding. `test` is against the claim's margin; without one, it is the finding's own."""
    p, interval = test
    difference = finding.difference
    if not finding.has_verdict:
        return ClaimFinding(model, "cannot be judged", difference, p, finding.reason)
    verdict = on_claim(decide(interval, difference.pairs, Policy(better=claim.expected_direction)))
    holds_paper = None
    if claim.published_points is not None and difference.interval is not None:
        low, high = difference.interval
        holds_paper = low <= claim.published_points <= high
    return ClaimFinding(model, verdict, difference, p, finding.reason, holds_paper=holds_paper)
