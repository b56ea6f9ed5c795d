"""The tables that `study run` prints at the end: each difference with its verdict, the scores by task, the claims."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import chain

from actbench.analysis.cohorts import grouped
from actbench.analysis.comparisons import Comparison, ComparisonSet
from actbench.analysis.exchange import Worth
from actbench.analysis.suites import Suite
from actbench.messages import ON_CONSTANT
from actbench.report.claims import PROVISIONAL, ClaimText
from actbench.report.findings import no_verdict_notes, same_loss_notes
from actbench.report.numbers import difference_cell, join, p_value, scale_of
from actbench.report.quantities import control_notes
from actbench.report.sentences import VERDICT, verdict_facts
from actbench.report.short_runs import length_notes
from actbench.report.tables.by_task import suite_tables
from actbench.report.tables.scores import (
    ACTIVATION,
    MODEL,
    constant_mark,
    recall_accuracy,
    row_of,
    task_name,
)
from actbench.report.tables.table import Table, number, text
from actbench.report.tables.worth import worth_sentence

TITLE = "Paired differences: below zero is better for a loss (nats), above zero for a score (points)"
CORRECTED = (
    "A row that tests a pre-registered claim is not corrected for multiple comparisons. In the other rows, p-values "
    "and confidence intervals are corrected within each model (Holm)."
)
MEANS_CORRECTED_SEPARATELY = "The means over tasks are corrected as a separate family of comparisons."


def verdict_rows(comparison_set: ComparisonSet) -> Table:
    """A row for each paired difference, with its verdict."""
    rows = []
    by_cohort = grouped(comparison_set.all + comparison_set.means, lambda comparison: comparison.cohort)
    for comparison in chain(*by_cohort.values()):
        finding = comparison_set.checkpoint_estimates.get(comparison, comparison).finding
        if finding is None or comparison.partner is None:
            continue
        difference, digits = finding.difference, scale_of(comparison.cohort.task).digits
        row = {
            "result": _result(comparison),
            "_mark": constant_mark(comparison.variant) or constant_mark(comparison.partner),
            "against": comparison.partner.label,
            "pairs": difference.pairs,
            "difference": difference_cell(difference, digits),
            "p": difference.holm_p,
        }
        rows.append({**row_of(comparison), **row, **verdict_facts(finding)})
    columns = [
        MODEL,
        text("result", lambda row: row["result"] + row["_mark"]),
        ACTIVATION,
        text("against"),
        number("pairs"),
        number("Δ (95% CI)", "difference"),
        number("p", show=p_value),
        VERDICT,
    ]
    notes = [ON_CONSTANT] if any(row["_mark"] for row in rows) else []
    return Table.of("verdicts", TITLE, columns, rows, notes)


def verdicts_table(
    comparison_set: ComparisonSet,
    claims: Sequence[ClaimText],
    not_begun: int,
    worth: Mapping[Comparison, Worth],
    *,
    is_last: bool = True,
    last_notes: Sequence[str] = (),
    evidence: Table | None = None,
) -> Table:
    """Returns the table of paired differences, followed by the tables of tasks and of claims.

    `not_begun` is the number of runs that have not started. The warning that an early gain may fade appears at
    most once, and only if `is_last`. `last_notes` are added to the last of these tables, so that they do not
    scroll off the screen. Only the `evidence` table, with our published results, comes after that.
    """
    differences = verdict_rows(comparison_set)
    notes = length_notes(comparison_set.all, with_caveat=is_last and not any(claim.has_one_length for claim in claims))
    notes = [note for note in notes if all(note not in claim.retention_notes for claim in claims)]
    notes.append(f"{CORRECTED} {PROVISIONAL}" if not_begun or comparison_set.unfinished else CORRECTED)
    if any(comparison.difference for comparison in comparison_set.means):
        notes.append(MEANS_CORRECTED_SEPARATELY)
    notes += [
        *differences.notes,
        *same_loss_notes(comparison_set.all),
        *no_verdict_notes(comparison_set.all + comparison_set.means),
    ]
    notes += control_notes(comparison_set.pretraining + comparison_set.transfer)  # the task tables have their own
    for comparison in comparison_set.pretraining:
        if accuracy := recall_accuracy(comparison.variant):
            model = f"{comparison.cohort.name} with {comparison.variant.label}"
            notes.append(f"{model} recalls {accuracy.mean:.1f}% of the held-out values.")
    for comparison, of_activation in worth.items():
        notes.append(worth_sentence(comparison.variant.label, of_activation, comparison.cohort.name))
    differences = replace(differences, notes=tuple(notes))
    if evidence and evidence.rows:
        # Move the notes on how much of an early gain remains to the last table, so that they stay on the screen.
        evidence = replace(
            evidence, notes=(*(note for claim in claims for note in claim.retention_notes), *evidence.notes)
        )
        claims = [replace(claim, retention_notes=()) for claim in claims]
    tables = [differences, *suite_tables(comparison_set), claims_table(claims, is_last=is_last)]
    tables = [table for table in tables if table.rows]
    if tables:
        tables[-1] = replace(tables[-1], notes=(*last_notes, *tables[-1].notes))
    if evidence and evidence.rows:
        # The evidence table is printed last, so the claims table need not put its notes before its rows.
        tables = [*(replace(table, notes_first=False) for table in tables), evidence]
    return _chained(*tables) if tables else differences


def _chained(first: Table, *others: Table) -> Table:
    return replace(first, followed_by=_chained(*others)) if others else first


def claims_table(claims: Sequence[ClaimText], *, is_last: bool = True) -> Table:
    """Returns a row for each claim: the paper's value, the measured value, the verdict, model size and steps."""
    rows = []
    numbers: dict[str, list[str]] = {}  # note -> the numbers of the claims that it is about
    for position, claim in enumerate(claims, start=1):
        cells = claim.row._replace(claim=f"{position}. {claim.text}") if len(claims) > 1 else claim.row
        row = {key: cell or None for key, cell in cells._asdict().items()}
        rows.append(row)
        reasons = claim.reasons if claim.verdict == "cannot be judged" else ()
        for note in (*claim.retention_notes, *reasons, *claim.cautions):
            numbers.setdefault(note, []).append(str(position))
    columns = [
        text("claim"),
        number("measured (95% CI)", "ours"),
        text("verdict"),
        number("parameters"),
        number("steps"),
    ]
    if any(claim.row.paper for claim in claims):
        columns.insert(1, number("paper reports", "paper"))
    notes = []
    for note, of_note in numbers.items():
        notes.append(note if len(of_note) == len(claims) else f"{_claims_named(of_note)}: {note}")
    one_length = [str(position) for position, claim in enumerate(claims, start=1) if claim.has_one_length]
    if is_last and one_length:
        which = _claims_named(one_length) if len(claims) > 1 else "The claim"
        verb = "were" if len(one_length) > 1 else "was"
        notes.append(f"{which} {verb} tested at one training length only, so a gain may fade with longer training.")
    return replace(Table.of("claims", "Claims", columns, rows, notes), notes_first=True)


def _claims_named(numbers: Sequence[str]) -> str:
    return f"Claim{'s' if len(numbers) > 1 else ''} {join(numbers)}"


def _result(comparison: Comparison) -> str:
    """Names what was measured: a task's score, the validation loss, or the loss on another corpus."""
    cohort = comparison.cohort
    if cohort.task is None:
        return "validation loss" if cohort.text is None else f"loss on {cohort.text_label}"
    task = task_name(comparison)
    return task if cohort.measure == "finetune" or isinstance(cohort, Suite) else f"{cohort.measure} {task}"
