"""The table that papers print: a row for each activation, a column for each task, then their mean and its verdict.

    activation  CoLA  RTE   mean  Δ mean (95% CI)    verdict
    gelu         4.1  52.3  28.2
    raf          5.0  53.1  29.1  +0.9 [−0.4, +2.1]  inconclusive

The tasks that are averaged together form a *suite*, such as GLUE with 100 examples (analysis/suites.py). `task_table`
lays out given numbers, and `suite_tables` builds the tables from runs. Each function `_on_...` writes one of the notes
beneath a table. A *control* is the same model with less pre-training, which shows whether the tasks can detect a worse
model.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace

from actbench.analysis.aggregates import how_counted
from actbench.analysis.cohorts import grouped
from actbench.analysis.comparisons import Comparison, ComparisonSet, control_finding, results
from actbench.analysis.findings import Finding
from actbench.analysis.quantities import BETTER
from actbench.analysis.statistics import Difference, spread
from actbench.analysis.suites import GLUE, Suite, SuiteVariant, with_controls
from actbench.analysis.task_means import Results, seed_means, task_means
from actbench.messages import CONSTANT
from actbench.report.caveats import shared_subset_notes
from actbench.report.findings import no_verdict_notes
from actbench.report.numbers import NumberFormat, difference_cell, digits_for, fixed, join, plural, value_range
from actbench.report.quantities import WORDINGS, control_notes
from actbench.report.sentences import VERDICT, sentence, verdict_facts
from actbench.report.spelling import slug, task_title
from actbench.report.tables.scores import constant_mark, constant_notes, task_marks
from actbench.report.tables.table import Column, Table, number, text

EXPORTED = ("mean", "interval", "interval_95", "p_value", "holm_p", "pairs", "dropped")  # of a difference
SUBSET = "*"


@dataclass(frozen=True)
class TaskRow:
    """The row of an activation or a control. `finding` compares its mean over tasks with that of another row."""

    label: str
    results: Results
    finding: Finding | None = None
    runs: tuple[str, ...] = ()
    marks: Mapping[str, str] = field(default_factory=dict)  # task -> the mark after its score

    @property
    def difference(self) -> Difference | None:
        return self.finding.difference if self.finding else None

    @property
    def against(self) -> str | None:
        return self.finding.question.against if self.finding else None


def task_table(
    name: str, title: str, headings: Mapping[str, str], rows: Sequence[TaskRow], scale: NumberFormat
) -> Table:
    """Returns a table with a column for each task in `headings`. A row that lacks one of these tasks has no mean."""
    tasks, show = list(headings), fixed(scale.digits - 1)

    def task_column(task: str) -> Column:
        plain = number(headings[task], lambda row: row["tasks"][task], show)
        return number(plain.title, lambda row: plain.cell(row) + row["_marks"].get(task, ""))

    columns = [text("activation"), *map(task_column, tasks)]
    if len(tasks) > 1:
        mean = number("mean", "over_tasks.mean", show)
        columns.append(number(mean.title, lambda row: mean.cell(row) + row["_mark_of_mean"]))
    if any(row.difference for row in rows):
        columns.append(number("Δ mean (95% CI)" if len(tasks) > 1 else "Δ (95% CI)", "_difference"))
        columns.append(VERDICT)
    ends = [end for row in rows if row.difference for end in row.difference.interval or ()]
    digits = digits_for(ends, scale.digits - 1)  # the same decimals for the whole column
    return Table.of(name, title, columns, [_values(row, tasks, digits) for row in rows])


def suite_tables(comparison_set: ComparisonSet) -> list[Table]:
    """Returns a table for each model, measured quantity and suite. Controls are rows of their model's table."""
    tables = []
    for suite, controls in with_controls(comparison_set.suites, comparison_set.baseline).items():
        first = next(iter(suite.parts.values()))
        tested = suite if len(suite.tasks) > 1 else first
        comparisons = [each for each in comparison_set.with_derived if each.cohort is tested]
        of_tasks = [each for each in comparison_set.with_derived if each.cohort in suite.parts.values()]
        rows = _rows(suite, controls, comparisons, comparison_set)
        wording = WORDINGS[suite.quantity]
        where = f"{suite.model} on {suite.heading}" if suite.heading else suite.name
        table = task_table(_name(suite), f"{where}: {wording.title}", _headings(suite), rows, wording.scale)
        notes = [
            *_on_scores(suite, rows),
            *_on_constant_answers(suite, controls),
            *_on_truncated_items(suite),
            *_on_differences(comparisons, rows, comparison_set),
            *_on_missing_runs(rows),
            *_on_controls(controls),
            *(control_notes(of_tasks + comparisons) or _on_pretraining(suite, controls, rows)),
            *no_verdict_notes(comparisons),
            *shared_subset_notes(suite.parts.values()),
        ]
        if comparison_set.unfinished:
            notes.append(f"The report excludes {plural(len(comparison_set.unfinished), 'failed or unfinished run')}.")
        tables.append((suite, replace(table, notes=tuple(notes))))
    return _with_unique_names(tables)


def _name(suite: Suite) -> str:
    """Returns the file name of the suite's table, as in tasks-glue-100, tasks-bits-per-byte, texts or rank-up."""
    first = next(iter(suite.parts.values()))
    if first.task is None:
        return str(suite.task).replace("_", "-")
    if suite.quantity != "score":
        return f"tasks-{suite.quantity}".replace("_", "-")
    return f"tasks-{suite.task}-{first.train_size}" if isinstance(first.train_size, int) else f"tasks-{suite.task}"


def _values(row: TaskRow, tasks: Sequence[str], digits: int) -> dict[str, object]:
    means = seed_means(row.results, tasks)
    values: dict[str, object] = {
        "activation": row.label,
        "tasks": dict.fromkeys(tasks) | task_means(row.results, tasks),
        "over_tasks": asdict(spread(means)) if means else None,
        "against": row.against,
        "runs": row.runs,
        "_marks": row.marks,
        "_mark_of_mean": CONSTANT if means and any(map(row.marks.get, tasks)) else "",
    }
    if row.finding is not None:
        values["difference"] = {key: getattr(row.difference, key) for key in EXPORTED}
        values["_difference"] = difference_cell(row.difference, digits)
        values |= verdict_facts(row.finding)
    return values


def _row_of(label: str, variant: SuiteVariant, suite: Suite) -> TaskRow:
    marks = {task: constant_mark(part) for task, part in variant.parts.items() if suite.quantity == "score"}
    return TaskRow(label, variant.results, runs=variant.ids, marks=marks)


def _rows(
    suite: Suite, controls: Sequence[Suite], comparisons: Sequence[Comparison], comparison_set: ComparisonSet
) -> list[TaskRow]:
    """Returns the rows in order: the baseline, the other activations, the controls."""
    usual = {comparison.variant.label: comparison for comparison in comparisons if not comparison.stated}
    baseline, rows = None, []
    for variant in suite.rows:
        row = _row_of(variant.label, variant, suite)
        comparison = usual.get(variant.label)
        if comparison and comparison.is_baseline:
            baseline = row
        elif comparison:
            row = replace(row, finding=comparison.finding)
        rows.append(row)
    rows.sort(key=lambda row: row is not baseline)
    for control in controls:
        (variant,) = control.rows
        row = _row_of(control.model, variant, suite)
        if len(suite.tasks) == 1:  # use the task's headline score, like the other rows
            row = replace(row, results={task: results(variant.parts[task], suite.quantity) for task in suite.tasks})
        rows.append(replace(row, finding=control_finding(comparison_set, suite, control)))
    return rows


def _headings(suite: Suite) -> dict[str, str]:
    headings = {}
    for task, cohort in suite.parts.items():
        marks = task_marks(cohort.variants[0].first)
        title = task_title(task) + (SUBSET if "subset" in marks else "")
        headings[task] = " ".join([title, *(mark for mark in marks if mark.endswith("-shot"))])
    return headings


def _on_scores(suite: Suite, rows: Sequence[TaskRow]) -> Iterator[str]:
    """Says what is averaged, and what is missing."""
    headings = _headings(suite)
    runs = {task: cohort.variants[0].first for task, cohort in suite.parts.items()}
    n_seeds = {row.label: len(seed_means(row.results, suite.tasks)) for row in rows}
    sentences = []
    if counts := list(filter(None, n_seeds.values())):
        seeds = f"{value_range(counts)} pre-training {'seeds' if max(counts) > 1 else 'seed'}"
        tasks = f"{join(headings.values())}, with " if len(headings) > 1 else ""
        sentences.append(f"The mean is over {tasks}{seeds}.")
    if any("subset" in task_marks(run) for run in runs.values()):
        sentences.append(f"{SUBSET} marks a task that uses a subset of the published set.")
    if suite.quantity != "score":
        sentences.append(WORDINGS[suite.quantity].definition)
    else:
        by_metric = grouped(runs, lambda task: runs[task].summary["headline"]["metric"])
        metrics = [f"{metric} on {join(map(task_title, tasks))}" for metric, tasks in by_metric.items()]
        sentences.append(f"The metric is {'; '.join(metrics)}.")
    if suite.task == GLUE and len(runs) > 1:
        sentences.append(how_counted({task: list(run.scores) for task, run in runs.items()}))
    yield " ".join(filter(None, sentences))
    if lacking := [label for label, n in n_seeds.items() if not n]:
        yield f"No mean for {join(lacking)}: no seed has all the tasks."


def _on_constant_answers(suite: Suite, controls: Sequence[Suite]) -> list[str]:
    if suite.quantity == "bits_per_byte":
        return []
    return constant_notes(variant for each in (suite, *controls) for variant in each.rows)


def _on_truncated_items(suite: Suite) -> Iterator[str]:
    """Counts each task's truncated items. One run is enough, as a model's runs share tokenizer and context length."""
    counts = []
    for task, cohort in suite.parts.items():
        summary = cohort.runs[0].summary
        if summary.get("cut_items"):
            counts.append(f"{summary['cut_items']:,} of {summary['items']:,} in {task_title(task)}")
    if counts:
        yield f"Items truncated to the model's context length: {join(counts)}."


def _on_differences(
    comparisons: Sequence[Comparison], rows: Sequence[TaskRow], comparison_set: ComparisonSet
) -> Iterator[str]:
    """Says what each row is compared with, and gives the results of the study's additional planned comparisons."""
    differences = [row.difference for row in rows if row.difference]
    if differences:
        note = f"Δ is the difference from {rows[0].label}, paired by seed."
        n_tests = max(difference.tests for difference in differences)
        if n_tests > 1:
            note += f" Confidence intervals are widened to match Holm's correction for {n_tests} comparisons."
            if claimed := [_pair(comparison) for comparison in comparisons if comparison_set.claim_of(comparison)]:
                note += f" Pre-registered claims are not corrected: {join(dict.fromkeys(claimed))}."
        yield note
    for comparison in comparisons:
        if comparison.stated and comparison.finding and not comparison.finding.difference.withheld:
            yield sentence(comparison.finding)
        elif comparison.against and not comparison.stated:
            yield f"{comparison.variant.label} is compared with {comparison.against} instead."


def _pair(comparison: Comparison) -> str:
    label = comparison.variant.label
    return f"{label} minus {comparison.against}" if comparison.stated else label


def _on_missing_runs(rows: Sequence[TaskRow]) -> Iterator[str]:
    """Says how many runs or pairs Δ excludes.

    If a run is missing, Δ also excludes its paired run. If that leaves a pre-training seed with no paired runs on the
    task, Δ excludes the whole seed, and so has one pair fewer.
    """
    by_label = {row.label: row for row in rows}
    sentences = []
    for row in rows:
        if row.difference is None or row.against is None:
            continue
        by_task = (*row.results.values(), *by_label[row.against].results.values())
        n_pairs = len({seed for scores in by_task for seed, _ in scores})
        if n_lost := n_pairs - row.difference.pairs:
            sentences.append(
                f"Δ of {row.label} excludes {n_lost} of {plural(n_pairs, 'pair')} because of missing runs."
            )
        elif row.difference.dropped:
            sentences.append(f"Δ of {row.label} excludes {plural(row.difference.dropped, 'unpaired run')}.")
    if sentences:
        yield " ".join([*sentences, "The scores include unpaired runs, so their difference may not equal Δ."])


def _on_pretraining(suite: Suite, controls: Sequence[Suite], rows: Sequence[TaskRow]) -> Iterator[str]:
    """Warns if a control with less pre-training is not worse than the baseline."""
    shorter = {control.model for control in controls if control.tokens < suite.tokens}
    for row in rows:
        if row.label not in shorter or row.finding is None or row.finding.difference.withheld:
            continue
        if suite.quantity in BETTER and row.finding.verdict != "worse":
            yield (
                f"{row.label} is not significantly worse than {row.against}, which is pre-trained for longer. "
                "The verdicts here therefore describe these tasks, not the quality of pre-training."
            )


def _on_controls(controls: Sequence[Suite]) -> Iterator[str]:
    described = []
    for control in controls:
        (variant,) = control.rows
        steps = variant.first.pretraining.summary.get("steps")
        length = f" after {plural(steps, 'step')}" if steps else ""
        described.append(f"{control.model} ({variant.label}{length})")
    if described:
        yield f"Controls, each tested without correction: {join(described)}."


def _with_unique_names(tables: Sequence[tuple[Suite, Table]]) -> list[Table]:
    """Makes the tables' file names unique, by appending the model and, if that is not enough, the setting."""
    names = Counter(table.name for _, table in tables)
    with_model = Counter((table.name, suite.name) for suite, table in tables)
    unique = []
    for suite, table in tables:
        words = [table.name]
        if names[table.name] > 1:
            words.append(suite.name)
        if with_model[table.name, suite.name] > 1:
            words.append(suite.heading)
        unique.append(replace(table, name=slug("-".join(words))))
    return unique
