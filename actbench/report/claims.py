"""Describes the verdicts on a study's claims, and whether the claims were pre-registered."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime

from actbench.analysis.claims import Judgement, judge, overall_verdict
from actbench.analysis.plan import Claim, preregistered_at
from actbench.analysis.reasons import detects
from actbench.analysis.results import Results
from actbench.analysis.verdicts import ClaimVerdict, in_words
from actbench.report.answers import place, sentence
from actbench.report.numbers import difference_cell, digits_for, fixed, p_value, plural, value_range
from actbench.report.quantities import WORDINGS
from actbench.report.tables.table import Table, number, text

NOT_PREREGISTERED = "No record says that the claim was stated before the runs."


@dataclass(frozen=True)
class JudgedClaim:
    """A claim with each model's judgement. `stated_at` is None unless it was stated before any run finished."""

    claim: Claim
    judgements: Sequence[Judgement]
    stated_at: datetime | None

    @property
    def verdict(self) -> ClaimVerdict:
        return overall_verdict(self.judgements)

    @property
    def word(self) -> str:
        """The verdict as it is displayed."""
        return in_words(self.verdict)

    @property
    def sentences(self) -> list[str]:
        """What each model showed, and what qualifies the verdict."""
        lines = [_in_words(each) for each in self.judgements]
        if self.claim.margin:
            lines.append(f"The claim needs a difference of more than {self.claim.margin:g}.")
        if self.claim.paper:
            lines.append(f"Result in the paper: {self.claim.paper}.")
        if self.stated_at is None:
            return [*lines, NOT_PREREGISTERED]
        return [*lines, f"Stated on {self.stated_at.astimezone(UTC).date()}, before the first run was finished."]

    def facts(self) -> dict[str, object]:
        """Returns the claim and its verdict as JSON data."""
        return {
            **self.claim.model_dump(mode="json"),
            "measure": self.claim.quantity,
            "direction": self.claim.expected_direction,
            "verdict": self.verdict,
            "findings": [_facts(each) for each in self.judgements],
        }


def judged_claims(results: Results) -> list[JudgedClaim]:
    plan = results.plan
    return [JudgedClaim(each, judge(each, results), preregistered_at(each, plan.statements)) for each in plan.claims]


def claims_table(claims: Sequence[JudgedClaim]) -> Table:
    """Returns a row for each claim: the paper's value, the measured value and the verdict."""
    rows, notes = [], []
    for position, each in enumerate(claims, start=1):
        claim = f"{position}. {each.claim.text}" if len(claims) > 1 else each.claim.text
        rows.append({"claim": claim, "paper": each.claim.paper or None, "ours": _amount(each), "verdict": each.word})
        notes += [_in_words(one) for one in each.judgements if one.why]
        if each.stated_at is None:
            notes.append(f"Claim {position}: {NOT_PREREGISTERED}" if len(claims) > 1 else NOT_PREREGISTERED)
    columns = [text("claim"), number("measured (95% CI)", "ours"), text("verdict")]
    if any(each.claim.paper for each in claims):
        columns.insert(1, text("paper reports", "paper"))
    return Table.of("claims", "Claims", columns, rows, dict.fromkeys(notes))


def _in_words(judgement: Judgement) -> str:
    if judgement.comparison:
        return f"{place(judgement.comparison.setup)}, {sentence(judgement.comparison)}"
    if effect := judgement.effect:
        test = f"permutation test over {plural(effect.seeds, 'seed')}, {_p(effect.p_value)}"
        return f"In {judgement.model}, the layer explains {effect.share:.0%} of the variance in shape ({test})."
    return f"{judgement.model}: {judgement.why}."


def _p(value: float) -> str:
    return f"p = {p_value(value)}".replace("= <", "<")


def _amount(judged: JudgedClaim) -> str | None:
    """Formats a single difference with its confidence interval, or the range of several."""
    if effects := [each.effect for each in judged.judgements if each.effect]:
        shares = value_range([100 * effect.share for effect in effects], fixed(0))
        return f"{shares}% of variance by layer, {_p(max(effect.p_value for effect in effects))}"
    comparisons = [each.comparison for each in judged.judgements if each.comparison]
    means = [each.mean for each in comparisons if each.mean is not None]
    if not means:
        return None
    digits, unit = WORDINGS[judged.claim.quantity].digits, comparisons[0].setup.metric.unit
    if len(comparisons) == 1:
        return f"{difference_cell(comparisons[0], digits)} {unit}".rstrip()
    return f"{value_range(means, fixed(digits_for(means, digits), '+'))} {unit}".rstrip()


def _facts(judgement: Judgement) -> dict[str, object]:
    comparison, control = judgement.comparison, None
    if comparison and (test := comparison.control):
        control = {"model": test.activation, "mean": test.mean, "interval": test.interval, "passed": detects(test)}
    return {
        "model": judgement.model,
        "verdict": judgement.verdict,
        "mean": comparison and comparison.mean,
        "p_value": judgement.p_value,
        "why": judgement.why,
        "share_between_layers": judgement.effect and judgement.effect.share,
        "control": control,
    }
