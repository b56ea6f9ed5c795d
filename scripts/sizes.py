"""The tables of raft-sizes and polycom-sizes, which train one architecture at several widths."""

from evidence import PairedExperiment
from pooled import POLY_NORM, POLY_RELU, RAF_IN_BERTS, Claim
from study_tables import markdown

from actbench.analysis.sizes import slope_over_sizes
from actbench.report.numbers import millions, with_interval
from actbench.report.spelling import spelled


def tables() -> dict[str, str]:
    """Returns the Markdown of each table after its first header cell, keyed by that cell."""
    return {
        "BERT parameters": _differences([RAF_IN_BERTS]),
        "GPT parameters": _differences([POLY_NORM, POLY_RELU]),
    }


def _differences(claims: list[Claim]) -> str:
    """Returns a row for each model size, and a row for the slope over the sizes."""
    sizes = sorted({size for claim in claims for size in _by_size(claim)})
    columns = [[*map(millions, sizes), "slope per doubling"], *(_cells(claim, sizes) for claim in claims)]
    headings = [f"{spelled(claim.activation)} minus {spelled(claim.against)}, nats (95% CI)" for claim in claims]
    return markdown(headings, [list(line) for line in zip(*columns, strict=True)])


def _by_size(claim: Claim) -> dict[int, PairedExperiment]:
    return {experiment.setup.parameters: experiment for experiment in claim.size_series if experiment.setup}


def _cells(claim: Claim, sizes: list[int]) -> list[str]:
    by_size = _by_size(claim)
    slope = slope_over_sizes({size: experiment.by_seed for size, experiment in by_size.items()})
    assert slope is not None
    differences = [claim.cell(by_size[size].estimate) if size in by_size else "–" for size in sizes]
    return [*differences, with_interval(slope.estimate.mean, slope.estimate.interval(), 4, "+")]
