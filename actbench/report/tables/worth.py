"""What each difference of losses is worth in training tokens, as a sentence and as a table."""

from collections.abc import Mapping
from typing import TypedDict

from actbench.analysis.comparisons import Comparison, ComparisonSet
from actbench.analysis.exchange import ShorterRuns, Worth, worth_of
from actbench.report.tables.scores import ACTIVATION, MODEL, row_of
from actbench.report.tables.table import Table, text

METHOD = (
    "The baseline was also trained on a smaller budget, with a whole schedule of its own. Its two losses turn a "
    "difference into tokens. The interval has the level of the difference's own, and its cautious end says what pays. "
    "actbench bench step measures how long a step takes."
)


class WorthFacts(TypedDict):
    """See `Worth`."""

    tokens_ratio: float | None
    at_least: float | None
    at_most: float | None
    shorter_runs: tuple[str, ...]


def worth_facts(worth: Worth) -> WorthFacts:
    """JSON data."""
    return WorthFacts(tokens_ratio=worth.ratio, at_least=worth.at_least, at_most=worth.at_most, shorter_runs=worth.runs)


def worth_sentence(name: str, worth: Worth) -> str:
    """As in "mine is worth 22 % [15, 30] more tokens here: it pays if a step is less than 15 % slower."."""
    ratio, at_least, at_most = worth.ratio, worth.at_least, worth.at_most
    if worth.verdict == "more" and at_least is not None:
        surely = _percent(at_least)
        pays = f"it pays if a step is less than {surely} % slower"
        if ratio is None or at_most is None:
            return f"{name} is worth at least {surely} % more tokens here: {pays}."
        amount = f"{_percent(ratio)} % [{surely}, {_percent(at_most)}]"
        return f"{name} is worth {amount} more tokens here: {pays}, and breaks even near {_percent(ratio)} %."
    if worth.verdict == "fewer" and at_most is not None:
        surely = _percent(at_most)
        pays = f"it pays only if a step takes at least {surely} % less time"
        if ratio is None or at_least is None:
            return f"{name} is worth at least {surely} % fewer tokens here: {pays}."
        return f"{name} is worth {_percent(ratio)} % [{surely}, {_percent(at_least)}] fewer tokens here: {pays}."
    if at_least is not None and at_most is not None:
        return f"{name} is worth between {_percent(at_least)} % fewer and {_percent(at_most)} % more tokens here."
    return f"{name} has no worth in tokens that these runs can tell."


def _percent(ratio: float) -> str:
    """By how many percent a ratio differs from 1, without a sign."""
    percent = 100 * abs(ratio - 1)
    return f"{percent:.0f}" if percent >= 1 else f"{percent:.1f}"


def worths(family: ComparisonSet, shorter: ShorterRuns) -> dict[Comparison, Worth]:
    """The worth of every pre-trained activation whose partner has its shorter runs."""
    by_comparison = {}
    for comparison in family.pretraining:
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
        row = {**row_of(comparison), **worth_facts(worth), "_sentence": worth_sentence("It", worth)}
        rows.append(row)
    columns = [MODEL, ACTIVATION, text("worth [95 %]", "_sentence")]
    return Table.of("worth", f"What the difference to {baseline} is worth in tokens", columns, rows, [METHOD])
