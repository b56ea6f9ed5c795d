"""The ranking table: many activations compared with the baseline, and grouped by verdict."""

from collections.abc import Iterator, Sequence

from actbench.analysis.cohorts import grouped
from actbench.analysis.comparisons import Comparison, ComparisonSet
from actbench.analysis.verdicts import in_words
from actbench.report.findings import no_verdict_notes
from actbench.report.numbers import join, p_value
from actbench.report.quantities import control_notes
from actbench.report.short_runs import length_notes
from actbench.report.tables.scores import MODEL, PAIR, pair_of, row_of
from actbench.report.tables.table import Table, estimate, number, text, value_at

MIN_ACTIVATIONS = 4  # per model; with fewer, the table would only repeat the findings
GROUPS = (
    "better",
    "baseline",
    "level",
    "not shown",
    "worse",
    "too few seeds",
    "runs failed",
    "no verdict",
    "not tested",
)
EXPORTED = ("mean", "interval_95", "holm_p", "interval", "margin")  # of a difference
NOTES = (
    "Confidence intervals are widened to match Holm's correction; pre-registered claims are not corrected. "
    "Equivalent: the interval includes zero, and lies within the study's margin.",
    "Within a group the order is alphabetical, because each activation is tested only against the baseline.",
    "This compares losses, not time. actbench bench step measures the time per step.",
)


def ranking_table(comparison_set: ComparisonSet, keys: Sequence[str]) -> Table:
    """Returns a row for each activation of every model with at least MIN_ACTIVATIONS activations.

    `keys` are the grid-searched recipe keys, each of which gets a column.
    """
    rows: list[dict[str, object]] = []
    missing = []
    for comparisons in grouped(comparison_set.pretraining, lambda comparison: comparison.cohort.name).values():
        cohort = comparisons[0].cohort
        if len(comparisons) >= MIN_ACTIVATIONS and comparisons[0].is_baseline:
            rows += _rows(comparisons, keys)
        if cohort.unfinished:
            missing.append(f"{cohort.name}: no finished run of {join(sorted(cohort.unfinished))}.")
    columns = [
        MODEL,
        text("group", lambda row: in_words(row["group"], row["below_margin"])),
        PAIR,
        estimate("Δ loss (95% CI)", "difference", "mean", 3, "+", interval="interval"),
        number("p, Holm", "difference.holm_p", p_value),
        *(number(key, f"_recipe.{key}") for key in keys),
    ]
    notes = [*length_notes(comparison_set.pretraining), *NOTES, *no_verdict_notes(comparison_set.pretraining), *missing]
    notes += control_notes(comparison_set.pretraining)
    title = f"Ranking by verdict: validation loss relative to {comparison_set.baseline}"
    return Table.of("league", title, columns, rows, notes)


def _rows(comparisons: Sequence[Comparison], keys: Sequence[str]) -> Iterator[dict[str, object]]:
    """Yields the rows of one model, sorted by verdict. The first of `comparisons` is the baseline's."""
    for comparison in sorted(comparisons, key=lambda comparison: GROUPS.index(_group(comparison))):
        variant, difference = comparison.variant, comparison.difference
        yield {
            **row_of(comparison),
            "group": _group(comparison),
            "below_margin": comparison.finding is not None and comparison.finding.is_below_margin,
            "validation_loss": comparison.value.mean,
            "difference": difference and {key: getattr(difference, key) for key in EXPORTED},
            "chosen": {key: value_at(variant.first.info["recipe"], key) for key in keys},
            "_recipe": variant.first.info["recipe"],
            **pair_of(comparison.variant.label, comparison.against),
        }


def _group(comparison: Comparison) -> str:
    return comparison.finding.verdict if comparison.finding else "baseline"
