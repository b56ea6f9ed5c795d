"""The league table: many activations compared with the baseline, grouped by the test's verdict."""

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
    "Intervals are widened to agree with Holm's test; a claim stated in advance is tested alone. Equivalent: the "
    "interval includes zero, and lies within the study's margin.",
    "Within a group the names are in alphabetical order: each is tested against the baseline, not against the others.",
    "This compares losses, not time: actbench bench step measures what a step costs.",
)


def league_table(family: ComparisonSet, keys: Sequence[str]) -> Table:
    """A row for each activation of every model that has many. `keys` are the grid-searched recipe keys."""
    rows: list[dict[str, object]] = []
    missing = []
    for comparisons in grouped(family.pretraining, lambda comparison: comparison.cohort.name).values():
        cohort = comparisons[0].cohort
        if len(comparisons) >= MIN_ACTIVATIONS and comparisons[0].is_baseline:
            rows += _rows(comparisons, keys)
        if cohort.unfinished:
            missing.append(f"{cohort.name}: no finished run of {join(sorted(cohort.unfinished))}.")
    columns = [
        MODEL,
        text("group", lambda row: in_words(row["group"], row["below_margin"])),
        PAIR,
        estimate("Δ loss [95 %]", "difference", "mean", 3, "+", interval="interval"),
        number("p, Holm", "difference.holm_p", p_value),
        *(number(key, f"_recipe.{key}") for key in keys),
    ]
    notes = [*length_notes(family.pretraining), *NOTES, *no_verdict_notes(family.pretraining), *missing]
    notes += control_notes(family.pretraining)
    title = f"League: validation loss beside {family.baseline}"
    return Table.of("league", title, columns, rows, notes)


def _rows(comparisons: Sequence[Comparison], keys: Sequence[str]) -> Iterator[dict[str, object]]:
    """The rows of one model, by group. Its first comparison is the baseline's."""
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
