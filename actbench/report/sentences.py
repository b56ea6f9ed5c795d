"""Renders a finding as a sentence, as a table cell and as JSON keys.

A finding is the outcome of one comparison: the difference, its confidence interval and the verdict.
"""

import math
from typing import TypedDict

from actbench.analysis.findings import Finding
from actbench.analysis.verdicts import in_words
from actbench.report.numbers import digits_for, fixed, plural, significant
from actbench.report.tables.table import text

VERDICT = text("verdict", lambda row: row.get("verdict") and in_words(row["verdict"], row.get("below_margin", False)))


class VerdictFacts(TypedDict):
    """The keys that the column VERDICT shows. `reason` says why there is no verdict, or is empty."""

    verdict: str
    below_margin: bool
    reason: str


def verdict_facts(finding: Finding) -> VerdictFacts:
    """Returns the finding's verdict as JSON data."""
    return VerdictFacts(verdict=finding.verdict, below_margin=finding.is_below_margin, reason=finding.reason)


def sentence(finding: Finding) -> str:
    """Describes a finding in one sentence.

    For example: "raf is better than gelu: Δ = −0.0120 nats (95% CI −0.0160 to −0.0080; 6 paired seeds)."
    """
    variant, against = finding.question.variant, finding.question.against
    if not finding.has_verdict:
        return f"{variant} against {against} has no verdict: {finding.reason}."
    margin = finding.difference.margin
    if finding.verdict == "level":
        return f"{variant} is equivalent to {against}, within ±{margin:g} nats: {_amount(finding)}."
    if finding.verdict == "not shown":
        return f"{variant} does not differ significantly from {against}: {_amount(finding)}.{_largest_gain(finding)}"
    small = f", by less than the margin of {margin:g} nats" if finding.is_below_margin else ""
    return f"{variant} is {finding.verdict} than {against}{small}: {_amount(finding)}."


def _amount(finding: Finding) -> str:
    difference = finding.difference
    assert difference.mean is not None
    usual_digits = 1 if finding.metric.unit == "points" else 4
    show = fixed(digits_for(difference.interval or [difference.mean], usual_digits), "+")
    amount = f"Δ = {show(difference.mean)} {finding.metric.unit}".rstrip()
    if difference.interval is None:
        return f"{amount} ({finding.reason})"
    low, high = map(show, difference.interval)
    n, m = finding.n_seeds
    test = plural(n, "paired seed") if finding.by_seed else f"Welch's test, {n} seeds against {m}"
    return f"{amount} (95% CI {low} to {high}; {test})"


def _largest_gain(finding: Finding) -> str:
    """Returns a sentence on the largest perplexity gain that the loss difference's confidence interval allows."""
    if finding.metric.unit != "nats" or finding.difference.interval is None:
        return ""
    low, _ = finding.difference.interval
    return f" Any gain is at most {significant(-100 * math.expm1(low), 1)}% in perplexity."
