"""Compares a study's differences with our published results, which `make docs` writes into evidence.json."""

from collections.abc import Sequence
from functools import cache
from importlib.resources import files
from typing import NamedTuple

from pydantic import TypeAdapter

from actbench.analysis.estimates import Interval
from actbench.analysis.pooling import published_verdict
from actbench.analysis.results import Results, run_of
from actbench.analysis.rows import Comparison
from actbench.analysis.verdicts import in_words
from actbench.report.numbers import fixed, millions
from actbench.report.spelling import spelled
from actbench.report.tables.table import Table, number, text

FILE = "evidence.json"
DIGITS = 3


class Model(NamedTuple):
    """One of our set-ups, with its mean difference over all long runs. `shape` is (layers, width, context length)."""

    shape: tuple[int, int, int]
    optimizer: str
    parameters: int
    mean: float
    interval: Interval
    in_size_series: bool  # it belongs to our sweep over model size

    def is_like(self, comparison: Comparison) -> bool:
        recipe = run_of(comparison.observations).recipe
        shape = recipe.model.n_layers, recipe.model.d_model, recipe.batch.length
        return (shape, recipe.optimizer.kind) == (self.shape, self.optimizer)


class Published(NamedTuple):
    """The difference that a paper reports, and the size of the paper's model."""

    parameters: int
    difference: float


class ClaimEvidence(NamedTuple):
    """Our results for one claim about the loss in one model family. `models` are sorted by size, smallest first."""

    title: str
    activation: str
    against: str
    family: str
    models: Sequence[Model]
    paper: Published | None

    def is_tested_by(self, comparison: Comparison) -> bool:
        """Whether the comparison has this claim's activations and model family."""
        tested = comparison.activation, comparison.against, run_of(comparison.observations).recipe.model.family
        return tested == (self.activation, self.against, self.family)


@cache
def our_evidence() -> list[ClaimEvidence]:
    """Returns our results for the three claims in the README's figure."""
    return TypeAdapter(list[ClaimEvidence]).validate_json(files("actbench.report").joinpath(FILE).read_bytes())


def evidence_table(results: Results) -> Table:
    """Returns a row for each of the study's comparisons, next to our result for the same model.

    A note gives the results of our largest models.
    """
    late = [each for each in results.pretraining if each.mean is not None and not each.is_early]
    rows, largest = [], []
    for evidence in our_evidence():
        for comparison in filter(evidence.is_tested_by, late):
            name = spelled(evidence.activation)
            assert comparison.mean is not None
            alike = next((model for model in evidence.models if model.is_like(comparison)), None)
            rows.append(
                {
                    "difference": f"{name}−{spelled(evidence.against)}",
                    "yours": _cell(comparison.mean, comparison.interval),
                    "ours": alike and _cell(alike.mean, alike.interval),
                    "runs": comparison.run_ids,
                }
            )
            top = evidence.models[-1]
            verdict = in_words(published_verdict(top.interval))
            size = f"{millions(top.parameters)} parameters"
            largest.append(f"{name} is {verdict} at {size} ({_cell(top.mean, top.interval)} nats)")
    columns = [text("difference"), number("your runs", "yours"), number("our published runs", "ours")]
    title = "Your runs beside ours: Δ loss in nats (95% CI); below zero is better"
    note = (
        f"Results vary by set-up. In our own largest models with a verdict, {'; '.join(largest)}. See docs/results.md."
    )
    return Table.of("evidence", title, columns, rows, [note])


def _cell(mean: float, interval: Interval | None) -> str:
    """Formats a difference with a fixed number of decimals, so that the row fits a terminal."""
    show = fixed(DIGITS, "+")
    return show(mean) if interval is None else f"{show(mean)} [{show(interval[0])}, {show(interval[1])}]"
