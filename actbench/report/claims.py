"""Describes the verdict on a study's claim, and whether the claim was pre-registered."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC
from typing import NamedTuple, TypedDict

from actbench.analysis.claims import (
    Change,
    Claim,
    ClaimFinding,
    PlannedMean,
    Statement,
    Verdict,
    changes,
    evidence,
    judge,
    preregistered_at,
    worst_verdict,
)
from actbench.analysis.comparisons import Comparison, ComparisonSet
from actbench.analysis.layer_shapes import LayerEffect
from actbench.analysis.statistics import Difference
from actbench.analysis.suites import Suite
from actbench.analysis.verdicts import in_words
from actbench.report.caveats import shared_subset_notes
from actbench.report.numbers import (
    count,
    difference_cell,
    digits_for,
    fixed,
    join,
    millions,
    p_value,
    plural,
    value_range,
)
from actbench.report.quantities import WORDINGS, control_result, measured
from actbench.report.sentences import sentence
from actbench.report.short_runs import Training, retention_note, tokens_per_parameter, training_of
from actbench.report.tables.scores import marked_task

PROVISIONAL = "Verdicts are provisional: p-values are corrected only for the comparisons finished so far."
MEANING: dict[Verdict, str] = {
    "supported": "The difference has the claimed sign and is statistically significant.",
    "not supported": "The runs neither confirm the claim nor rule it out.",
    "refuted": "At this model size and training length, the runs contradict the claim.",
    "cannot be judged": "These runs cannot decide the claim.",
}
NOT_STATED = "This claim was not stated before the runs."
ADDED = "The function was added with --add. Its p-value is corrected for the study's multiple comparisons."
SHAPES_DIFFER = "The learned activation functions differ significantly between layers."


class ControlFacts(TypedDict):
    """The positive control (an under-trained model) minus the baseline, as stored in tables.json."""

    model: str
    mean: float | None
    interval: tuple[float, float] | None
    passed: bool


class FindingFacts(TypedDict):
    """One model's verdict on a claim, as stored in tables.json."""

    model: str
    verdict: Verdict
    mean: float | None
    p_value: float | None
    why: str
    share_between_layers: float | None
    control: ControlFacts | None
    holds_paper: bool | None  # whether the confidence interval includes the paper's value


class ClaimRow(NamedTuple):
    """A claim's cells in the table of claims at the end of a study. An unknown value is an empty string."""

    claim: str
    paper: str
    ours: str
    verdict: str
    parameters: str
    steps: str


@dataclass(frozen=True)
class ClaimText:
    """A claim and its verdict as text for the report. `data` holds the same as JSON data.

    `tested` says exactly what was tested. It includes the claim's date if the claim was stated before the first run
    finished. `meaning` explains the verdict. `brief` equals `meaning`, except that it opens with the measured
    difference if the claim has only one. `cautions` are the sentences of `meaning` that qualify the verdict.

    `retention_notes` say how much of each gain in the short runs remains in the long runs. `has_one_length` is true if
    some difference was measured at only one training length, so that it could be an early gain that fades.
    """

    text: str
    tested: str
    verdict: Verdict
    meaning: str
    brief: str
    reasons: tuple[str, ...]
    data: dict[str, object]
    row: ClaimRow
    cautions: tuple[str, ...]
    retention_notes: tuple[str, ...]
    has_one_length: bool

    @property
    def word(self) -> str:
        """The verdict as it is displayed."""
        return in_words(self.verdict)


def claim_text(
    claim: Claim,
    comparison_set: ComparisonSet,
    statements: Sequence[Statement] = (),
    not_begun: int = 0,
    means: Sequence[PlannedMean] = (),
    *,
    is_added: bool = False,
) -> ClaimText:
    """Judges a claim and returns the verdict as text.

    `statements` are dated snapshots of the study's claims, which show when this one was stated. `not_begun` is the
    number of runs that have not started. `is_added` marks a claim that nobody stated: the report generated it for a
    function given with `--add`. `means` are the study's pre-registered means over tasks.
    """
    verdict, results = judge(claim, comparison_set, means)
    claimed = evidence(claim, comparison_set)
    is_judged = verdict != "cannot be judged"
    data = {
        **claim.model_dump(mode="json"),
        "measure": claim.quantity,
        "direction": claim.expected_direction,
        "verdict": verdict,
        "findings": [_facts(result) for result in results],
    }
    reasons = tuple(f"{result.model}: {in_words(result.verdict)}, {_reason(result, claim)}." for result in results)
    history = ADDED if is_added else preregistration(claim, statements)
    tested = f"{_tested(claim, claimed, comparison_set)} {history}".rstrip()
    cautions = [*_within_margin(claim, claimed), *_compared_with_paper(results)]
    if any(result.difference for result in results):
        cautions += _on_tasks(claimed)
    if not history:
        cautions.append(NOT_STATED if statements else "No record says that the claim was stated before the runs.")
    missing = len(comparison_set.unfinished) + not_begun
    if missing:
        cautions.append(
            f"The verdict excludes {plural(missing, 'failed or unfinished run')} of the study. {PROVISIONAL}"
        )
    trainings = [training_of(comparison.variant.first) for comparison in claimed]
    row = claim_row(claim, results, list(filter(None, trainings)))
    published = [f"Result in the paper: {claim.paper}."] if claim.paper else []
    context = [*published, *_scope(claimed), *cautions]
    opening = SHAPES_DIFFER if (claim.about, verdict) == ("shapes", "supported") else MEANING[verdict]
    for result in results:
        if result.failed_control:
            opening += f" On this metric, {control_result(result.failed_control)}."
            if amount := _amount_over_models([result], claim):
                opening += f" The activations differ by {amount}."
        elif result.difference and result.difference.withheld:
            opening += f" In {result.model}, {result.why}."
    meaning = brief = " ".join([opening, *context])
    if len(results) == 1 and is_judged:
        brief = " ".join([f"{row.ours}.", *context])
    differences = [each for each in claimed if claim.is_about(each) and training_of(each.variant.first)]
    retention_notes = tuple(retention_note(each) for each in differences if each.gain_retention)
    has_one_length = len(retention_notes) < len(differences)
    return ClaimText(
        claim.text,
        tested,
        verdict,
        meaning,
        brief,
        reasons,
        data,
        row,
        tuple(cautions),
        retention_notes,
        has_one_length,
    )


def claim_row(claim: Claim, findings: Sequence[ClaimFinding], trainings: Sequence[Training]) -> ClaimRow:
    """Returns the claim's cells. If the claim covers several models, numbers are shown as ranges."""
    parameters = steps = ""
    if trainings:
        parameters = value_range([training.parameters for training in trainings], millions)
        steps = value_range([training.steps for training in trainings])
    verdict = in_words(worst_verdict(findings))
    return ClaimRow(claim.text, claim.paper, _amount_over_models(findings, claim), verdict, parameters, steps)


def _tested(claim: Claim, claimed: Sequence[Comparison], comparison_set: ComparisonSet) -> str:
    """Returns a sentence that states exactly what was tested."""
    models = "every model" if claim.model is None else claim.model
    if claim.about == "shapes":
        shapes = f"the functions that {claim.activation} learns on [−3, 3], after removing offset and scale,"
        return f"Tested: {shapes} differ by layer, in {models}."
    what = "validation loss after pre-training" if claim.is_on_pretraining else measured(claim.quantity, claim.task)
    if claim.train_size is not None:
        what += f" with {claim.train_size} examples"
    wording = WORDINGS[claim.quantity]
    margin = wording.scale.with_unit(f" by more than {claim.margin:g}") if claim.margin else ""
    baselines = {comparison.against or comparison_set.baseline_of(comparison.cohort) for comparison in claimed}
    than = f"than {' or '.join(sorted(baselines)) or claim.against or comparison_set.baseline}{margin}"
    tested = f"Tested: {claim.activation} has a {claim.expected_direction} {what} {than}, in {models}."
    return f"{tested} {wording.definition}".rstrip()


def _compared_with_paper(findings: Sequence[ClaimFinding]) -> list[str]:
    """Says whether each confidence interval includes the paper's value, where the two are comparable."""
    sentences = []
    for finding in findings:
        if finding.includes_paper_value is not None:
            whose = f" of {finding.model}" if len(findings) > 1 else ""
            verb = "includes" if finding.includes_paper_value else "excludes"
            sentences.append(f"The confidence interval{whose} {verb} the paper's value.")
    return sentences


def _on_tasks(claimed: Sequence[Comparison]) -> list[str]:
    """Returns notes on which tasks a mean covers, and on training subsets that several pairs of runs share."""
    sentences, cohorts = [], []
    for comparison in claimed:
        parts = [comparison.cohort]
        if isinstance(comparison.cohort, Suite):
            parts = list(comparison.cohort.parts.values())
            names = [marked_task(part.runs[0]) if part.task else str(part.subject) for part in parts]
            sentences.append(f"The {WORDINGS[comparison.cohort.quantity].noun} is the mean of {join(names)}.")
        elif comparison.cohort.task and comparison.variant.first.info["data"].get("subset"):
            sentences.append("The task is a subset of the published set.")
        cohorts += parts
    return [*dict.fromkeys(sentences), *shared_subset_notes(cohorts)]


def _scope(claimed: Sequence[Comparison]) -> list[str]:
    """Returns a sentence with the size and training length of the models, because a verdict holds only for those."""
    sizes = []
    for comparison in claimed:
        run = comparison.variant.first.pretraining
        if length := tokens_per_parameter(run):
            tokens = f"{length:.2g}" if length < 1 else f"{length:,.1f}"
            parameters, steps = count(run.info["model"]["parameters"]), plural(run.summary["steps"], "step")
            sizes.append(f"{parameters} parameters after {steps} ({tokens} tokens per parameter)")
    return [f"Measured at {', and at '.join(dict.fromkeys(sizes))}."] if sizes else []


def _within_margin(claim: Claim, claimed: Sequence[Comparison]) -> list[str]:
    """Returns a sentence for each difference within the equivalence margin, which the verdict does not show."""
    sentences = []
    for comparison in filter(claim.is_about, claimed):
        finding = comparison.finding
        if finding and (finding.is_below_margin or finding.verdict == "level"):
            sentences.append(f"In {comparison.cohort.name}, {sentence(finding)}")
    return sentences


def _amount(difference: Difference, claim: Claim) -> str:
    scale = WORDINGS[claim.quantity].scale
    return scale.with_unit(difference_cell(difference, scale.digits))


def _share(effects: Sequence[LayerEffect]) -> str:
    return f"{value_range([100 * effect.share for effect in effects], fixed(0))}%"


def _p(value: float) -> str:
    return f"p = {p_value(value)}".replace("= <", "<")


def _amount_over_models(findings: Sequence[ClaimFinding], claim: Claim) -> str:
    """Formats a single difference with its confidence interval, or the range of several. Empty if there is none."""
    effects = [finding.effect for finding in findings if finding.effect]
    if effects:
        return f"{_share(effects)} of variance by layer, {_p(max(effect.p_value for effect in effects))}"
    differences = [finding.difference for finding in findings if finding.difference]
    means = [difference.mean for difference in differences if difference.mean is not None]
    if not means:
        return ""
    if len(differences) == 1:
        return _amount(differences[0], claim)
    scale = WORDINGS[claim.quantity].scale
    return scale.with_unit(value_range(means, fixed(digits_for(means, scale.digits), "+")))


def _facts(finding: ClaimFinding) -> FindingFacts:
    control = None
    if test := finding.control:
        mean, interval = test.difference.mean, test.difference.interval
        control = ControlFacts(model=test.model, mean=mean, interval=interval, passed=test.is_passed)
    return {
        "model": finding.model,
        "verdict": finding.verdict,
        "mean": finding.difference.mean if finding.difference else None,
        "p_value": finding.p_value,
        "why": finding.why,
        "share_between_layers": finding.effect.share if finding.effect else None,
        "control": control,
        "holds_paper": finding.includes_paper_value,
    }


def preregistration(claim: Claim, statements: Sequence[Statement]) -> str:
    """Returns a sentence with the claim's date if it was last changed before any run finished; otherwise ""."""
    time = preregistered_at(claim, statements)
    if time is None:
        return ""
    return f"Stated on {time.astimezone(UTC).date()}, before the first run was finished."


def late_changes(statements: Sequence[Statement]) -> list[str]:
    """Returns a sentence for each change to the study that was made after some of its runs had finished."""
    return list(dict.fromkeys(_late(change) for change in changes(statements) if change.statement.finished))


def _late(change: Change) -> str:
    parts = change.parts
    if change.kept or len(change.statement.all_claims) > 1:
        parts = ["claims" if part == "claim" else part for part in parts]
    subject = join(f"the {part}" for part in parts).capitalize()
    be = "was" if parts in (["claim"], ["baseline"]) else "were"
    finished = change.statement.finished
    runs = f"{finished} of the study's runs {'was' if finished == 1 else 'were'} finished"
    return f"{subject} {be} {change.verb} after {runs}."


def _reason(finding: ClaimFinding, claim: Claim) -> str:
    difference, effect = finding.difference, finding.effect
    if effect:
        share = f"{_share([effect])} of the shapes' variance is between layers, over {plural(effect.seeds, 'seed')}"
        return f"{share}; permutation test of the layers within each seed, {_p(effect.p_value)}"
    if difference is None or difference.mean is None:
        return finding.why
    if finding.failed_control:
        return f"since {control_result(finding.failed_control)}"
    over = f"{_amount(difference, claim)} over {plural(difference.pairs, 'seed')}"
    if finding.why or finding.p_value is None:
        return f"{over}; {finding.why}"
    against = f" against the margin of {claim.margin:g}" if claim.margin else ""
    correction = f" after Holm's correction for {difference.tests} comparisons" if difference.tests > 1 else ""
    control = f"; {control_result(finding.control)}" if finding.control else ""
    return f"{over}; paired t-test{against}, {_p(finding.p_value)}{correction}{control}"
