"""Holds a study's differences against all of our own tests of them, which `make docs` writes into evidence.json."""

from collections.abc import Sequence
from functools import cache
from importlib.resources import files
from typing import NamedTuple

from pydantic import TypeAdapter

from actbench.analysis.comparisons import Comparison, Family
from actbench.analysis.estimates import Interval
from actbench.report.numbers import fixed
from actbench.report.spelling import spelled
from actbench.report.tables.table import Table, number, text

FILE = "evidence.json"
DIGITS = 3
NOTE = "Each of yours is from one model. Ours pool several, and are the better guide: docs/reference/tests.md"
CAPTION = (
    "Each dot is one of our tests; filled dots are long ones, and triangles lie beyond the edge. The band is the 95 % "
    "interval of all long tests together. A star is the mean of your runs, with its own interval."
)


class Point(NamedTuple):
    """One of our tests."""

    steps: int
    difference: float
    is_long: bool


class Evidence(NamedTuple):
    """A claim on the loss in one family of models: our tests, and what the long ones say together."""

    title: str
    activation: str
    against: str
    family: str
    mean: float
    interval: Interval
    verdict: str
    points: Sequence[Point]

    def is_tested_by(self, comparison: Comparison) -> bool:
        """Whether the comparison is of this pair in this family, and has a difference."""
        if comparison.partner is None or comparison.difference is None or comparison.difference.mean is None:
            return False
        tested = comparison.variant.label, comparison.partner.label, comparison.variant.first.recipe.model.family
        return tested == (self.activation, self.against, self.family)


@cache
def our_evidence() -> list[Evidence]:
    """The three claims of the README's figure."""
    return TypeAdapter(list[Evidence]).validate_json(files("actbench.report").joinpath(FILE).read_bytes())


def evidence_table(family: Family) -> Table:
    """A row for each of the study's comparisons that we have evidence on. A first look has none."""
    rows = []
    for evidence in our_evidence():
        for comparison in filter(evidence.is_tested_by, family.pretraining):
            yours = comparison.difference
            if yours and yours.mean is not None and not comparison.is_first_look:
                rows.append(
                    {
                        "difference": f"{spelled(evidence.activation)}−{spelled(evidence.against)}",
                        "yours": _cell(yours.mean, yours.interval),
                        "ours": _cell(evidence.mean, evidence.interval),
                        "verdict": evidence.verdict,
                        "runs": comparison.variant.ids,
                    }
                )
    columns = [text("difference"), number("your runs", "yours"), number("all our long tests", "ours")]
    title = "Your runs beside ours: loss in nats [95 %]; below zero is better"
    return Table.of("evidence", title, [*columns, text("our verdict", "verdict")], rows, [NOTE])


def _cell(mean: float, interval: Interval | None) -> str:
    """Always with the same digits, so that a row fits a terminal."""
    show = fixed(DIGITS, "+")
    return show(mean) if interval is None else f"{show(mean)} [{show(interval[0])}, {show(interval[1])}]"
