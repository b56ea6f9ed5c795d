"""What a study prints when it ends: the differences, the scores by task, and the verdicts on its claims."""

from dataclasses import replace

from actbench.analysis.cohorts import size_with_gelu
from actbench.analysis.results import Results
from actbench.analysis.sizes import size_trends
from actbench.analysis.verdicts import LENGTH_CAVEAT
from actbench.report.answers import added_comparisons, sentences, study_note, without_baseline
from actbench.report.caveats import missing_runs
from actbench.report.claims import claims_table, judged_claims
from actbench.report.evidence import evidence_table
from actbench.report.numbers import join, millions, value_range
from actbench.report.quantities import tokens_per_parameter
from actbench.report.sizes import trend_sentences
from actbench.report.tables.by_task import is_in_task_table, suite_tables
from actbench.report.tables.comparisons import differences_table
from actbench.report.tables.table import Table
from actbench.report.tokens import worth_sentences


def ending(results: Results) -> list[Table]:
    """Returns the tables that have rows. The study's conclusions are notes of the last, so that they stay on screen."""
    rows = [each for each in results.comparisons if each.role != "control" and not is_in_task_table(each, results)]
    tables = [differences_table(rows), *suite_tables(results), claims_table(judged_claims(results))]
    if results.plan.beside_evidence and not results.plan.added:
        tables.append(evidence_table(results))
    tables = [table for table in tables if table.rows]
    if not tables:
        return []
    *others, last = tables
    notes = [*last.notes, study_note(results), *missing_runs(results), *without_baseline(results)]
    notes += [*further_answers(results), *sentences(added_comparisons(results))]
    return [*others, replace(last, notes=tuple(filter(None, notes)))]


def further_answers(results: Results) -> list[str]:
    """Says how the differences change with model size, what they are worth in tokens, and how long the runs were."""
    return [*trend_sentences(size_trends(results)), *worth_sentences(results), *_training_length(results)]


def _training_length(results: Results) -> list[str]:
    """We know of no training length beyond which a verdict stops changing, so a result states its length."""
    steps: dict[str, list[int]] = {}  # by model, with its size
    for comparison in results.pretraining:
        run = results.first_run(comparison.setup)
        if comparison.pairs and tokens_per_parameter(run) and not comparison.is_early:
            model = f"{comparison.setup.model} ({millions(size_with_gelu(run))} parameters)"
            steps.setdefault(model, []).append(run.summary["steps"])
    if not steps:
        return []
    lengths = join(f"{value_range(of_model)} steps of {model}" for model, of_model in steps.items())
    return [f"Measured after {lengths}. {LENGTH_CAVEAT}"]
