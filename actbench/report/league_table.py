"""The league table: many activations beside the baseline, grouped by what the test says of each."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any

from actbench.analysis.cohorts import Variant, grouped
from actbench.analysis.comparisons import Comparison, Family
from actbench.analysis.speedups import Speedup, of_cohort
from actbench.errors import BadInput
from actbench.report.numbers import fixed, p_value
from actbench.report.table import Table, estimate, number, text, value_at
from actbench.report.tables import ACTIVATION, MODEL, place
from actbench.report.words import loss_verdict

FEWEST = 4  # activations of a model; of fewer, the report's first sentences say it all
GROUPS = ("better", "baseline", "not shown", "worse", "too few seeds")
NOTES = (
    "Within a group the names are in alphabetical order: each is tested against the baseline, not against the others.",
    "Tokens, seconds: what it took to reach the baseline's final loss, in percent of what the baseline took. Where "
    "that is not known of every seed: how many seeds reached it.",
    "Speed and seconds go by each activation's fastest run, since other work on the machine only slows a run down.",
)


def league_table(family: Family, keys: Sequence[str]) -> Table:
    """A row for each activation of every model that has many. `keys` are those of recipes that a grid has chosen."""
    models = grouped(family.pretraining, lambda comparison: comparison.cohort.name).values()
    rows = [
        row
        for comparisons in models
        if len(comparisons) >= FEWEST and comparisons[0].is_baseline
        for row in sorted(_rows(comparisons, family.baseline, keys), key=lambda row: GROUPS.index(row["group"]))
    ]
    columns = [
        MODEL,
        text("group"),
        ACTIVATION,
        estimate("Δ loss [95 %]", "difference", "mean", 3, "+"),
        number("p, Holm", "difference.holm_p", p_value),
        *(number(key, partial(lambda key, row: row["chosen"][key], key)) for key in keys),
        number(f"best speed × {family.baseline}", "speed_ratio", fixed(2)),
        number("tokens", show=_cost),
        number("seconds, estimated", "seconds_percent", "{:.0f} %".format),
    ]
    return Table.of("league", f"League: validation loss and cost beside {family.baseline}", columns, rows, NOTES)


def _rows(comparisons: Sequence[Comparison], baseline: str, keys: Sequence[str]) -> Iterator[dict[str, Any]]:
    """The rows of one model, whose baseline comes first."""
    try:
        speedups = {s.variant.label: s for s in of_cohort(comparisons[0].cohort, baseline) if s.spent == "tokens"}
    except BadInput:  # a damaged log, which the table of speed-ups names
        speedups = {}
    for comparison in comparisons:
        variant, difference = comparison.variant, comparison.difference
        speed, speedup = _speed(variant) / _speed(comparisons[0].variant), speedups.get(variant.label)
        yield {
            **place(comparison),
            "group": loss_verdict(difference) if difference else "baseline",
            "validation_loss": comparison.value.mean,
            "difference": difference and {key: getattr(difference, key) for key in ("mean", "interval_95", "holm_p")},
            "chosen": {key: value_at(variant.first.info["recipe"], key) for key in keys},
            "speed_ratio": speed,
            "tokens": speedup and _arrival(speedup),
            "seconds_percent": speedup and speedup.ratio and 100 / speedup.ratio / speed,
        }


def _speed(variant: Variant) -> float:
    return max(float(run.summary["tokens_per_second"]) for run in variant.runs.values())


def _arrival(speedup: Speedup) -> dict[str, Any]:
    reached = sum(arrival is not None for arrival in speedup.arrivals.values())
    return {"percent": speedup.ratio and 100 / speedup.ratio, "reached": reached, "pairs": len(speedup.arrivals)}


def _cost(arrival: dict[str, Any]) -> str:
    return f"{arrival['percent']:.0f} %" if arrival["percent"] else f"{arrival['reached']} of {arrival['pairs']} seeds"
