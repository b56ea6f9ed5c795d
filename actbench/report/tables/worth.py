"""Reports the equivalent of each loss difference in training tokens, as a sentence and as a table.

The code calls this equivalent `worth`: the number of tokens that the baseline needs to reach an activation's loss,
divided by the number that both were trained on.
"""

from collections.abc import Mapping
from typing import TypedDict

from actbench.analysis.comparisons import Comparison, ComparisonSet
from actbench.analysis.exchange import ShorterRuns, Worth, worth_of
from actbench.report.tables.scores import ACTIVATION, MODEL, row_of
from actbench.report.tables.table import Table, text

METHOD = (
    "The baseline was also trained on a smaller budget, with its own full learning-rate schedule. Its losses at the "
    "two budgets convert a loss difference into training tokens. The confidence interval has the same level as that of "
    "the difference, and its conservative end decides whether the activation saves time. actbench bench step measures "
    "the time per step."
)


class WorthFacts(TypedDict):
    """See `Worth`."""

    tokens_ratio: float | None
    at_least: float | None
    at_most: float | None
    shorter_runs: tuple[str, ...]


def worth_facts(worth: Worth) -> WorthFacts:
    """Returns the equivalent in training tokens as JSON data."""
    return WorthFacts(tokens_ratio=worth.ratio, at_least=worth.at_least, at_most=worth.at_most, shorter_runs=worth.runs)


def worth_sentence(name: str, worth: Worth, model: str = "") -> str:
    """Says how many tokens the baseline needs to match an activation, and when the activation would save time.

    For example: "The baseline needs at least 15% more tokens to reach mine's loss. So mine saves time here if its steps
    are less than 15% slower." If `model` is given, the sentence starts by naming it.
    """
    ratio, at_least, at_most = worth.ratio, worth.at_least, worth.at_most
    opening = f"In {model}, the" if model else "The"
    needs, to_reach = f"{opening} baseline needs", f"to reach {name}'s loss"
    if worth.verdict == "more" and at_least is not None:
        bound = _percent(at_least)
        amount = f"at least {bound} more tokens"
        if ratio is not None and at_most is not None:
            amount = f"{_percent(ratio)} more tokens (95% CI {bound} to {_percent(at_most)})"
        return f"{needs} {amount} {to_reach}. So {name} saves time here if its steps are less than {bound} slower."
    if worth.verdict == "fewer" and at_most is not None:
        bound = _percent(at_most)
        amount = f"at least {bound} fewer tokens"
        if ratio is not None and at_least is not None:
            amount = f"{_percent(ratio)} fewer tokens (95% CI {bound} to {_percent(at_least)})"
        saves_time = f"So {name} saves time here only if its steps take at least {bound} less time"
        return f"{needs} {amount} {to_reach}. {saves_time}."
    if at_least is not None and at_most is not None:
        return f"{needs} between {_percent(at_least)} fewer and {_percent(at_most)} more tokens (95% CI) {to_reach}."
    return f"{opening} runs cannot show how many tokens the baseline needs {to_reach}."


def _percent(ratio: float) -> str:
    """Formats how far a ratio is from 1 as an unsigned percentage, as in "22%"."""
    percent = 100 * abs(ratio - 1)
    return f"{percent:.0f}%" if percent >= 1 else f"{percent:.1f}%"


def worths(comparison_set: ComparisonSet, shorter: ShorterRuns) -> dict[Comparison, Worth]:
    """Returns the equivalent in training tokens of each pre-training comparison whose baseline has `shorter` runs."""
    by_comparison = {}
    for comparison in comparison_set.pretraining:
        if comparison.partner is None:
            continue
        worth = worth_of(comparison.variant, comparison.partner, comparison.difference, shorter)
        if worth is not None:
            by_comparison[comparison] = worth
    return by_comparison


def worth_table(by_comparison: Mapping[Comparison, Worth], baseline: str) -> Table:
    """A row for each activation, with its sentence."""
    rows = []
    for comparison, worth in by_comparison.items():
        row = {**row_of(comparison), **worth_facts(worth), "_sentence": worth_sentence(comparison.variant.label, worth)}
        rows.append(row)
    columns = [MODEL, ACTIVATION, text("equivalent", "_sentence")]
    return Table.of(
        "worth", f"The difference from {baseline}, as its equivalent in training tokens", columns, rows, [METHOD]
    )
