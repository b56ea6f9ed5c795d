"""The table that papers print: a row for each activation, a column for each task, then their mean and its verdict.

    activation  CoLA  RTE   mean  Δ mean (95% CI)    verdict
    gelu         4.1  52.3  28.2
    raf          5.0  53.1  29.1  +0.9 [−0.4, +2.1]  inconclusive

The tasks that share a table form a *suite*, such as GLUE with 100 examples. A *control* is the same model with less
pre-training, which shows whether the tasks can detect a worse model.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, replace
from statistics import fmean

from actbench.analysis.cohorts import grouped
from actbench.analysis.quantities import tokenizer_drops
from actbench.analysis.results import Results, run_of
from actbench.analysis.rows import Comparison, Metric, Observation, Setup, Suite, runs_of, seed_means, values_by_pair
from actbench.analysis.statistics import spread
from actbench.analysis.suites import GLUE, how_counted
from actbench.config.corpus import MAX_OVERLAP_FRACTION
from actbench.messages import CONSTANT, ON_CONSTANT
from actbench.report.answers import VERDICT, comparison_facts, no_verdict_notes
from actbench.report.caveats import shared_subset_notes
from actbench.report.numbers import difference_cell, digits_for, fixed, join, plural, value_range
from actbench.report.quantities import task_marks, wording_of
from actbench.report.spelling import slug, task_title
from actbench.report.tables.comparisons import correction_notes
from actbench.report.tables.table import Column, Table, number, text
from actbench.store import Run

SUBSET = "*"
Sides = Mapping[str, Sequence[Observation]]  # by row label; each observation names its `task`


def task_table(
    metric: Metric, headings: Mapping[str, str], sides: Sides, comparisons: Sequence[Comparison], *, has_mean: bool
) -> Table:
    """Returns a table with a column for each task in `headings`, and a row for each of the `sides`.

    `comparisons` are by the mean over these tasks, or by the only task. A row that lacks one of the tasks has no mean.
    """
    tasks, digits = list(headings), wording_of(metric).digits - 1

    def marked(title: str, column: Column, marked_tasks: Sequence[str]) -> Column:
        return number(title, lambda row: column.cell(row) + (CONSTANT if row["_constant"] & {*marked_tasks} else ""))

    def task_column(task: str) -> Column:
        return marked(headings[task], number("", lambda row: row["tasks"][task], fixed(digits)), [task])

    columns = [text("activation"), *map(task_column, tasks)]
    if has_mean:
        columns.append(marked("mean", number("", "over_tasks.mean", fixed(digits)), tasks))
    if comparisons:
        columns += [number("Δ mean (95% CI)" if has_mean else "Δ (95% CI)", "_difference"), VERDICT]
    # The whole column has the same decimals.
    difference_digits = digits_for([end for each in comparisons for end in each.interval or ()], digits)
    by_label = {each.activation: each for each in comparisons}
    rows = []
    for label, side in sides.items():
        row: dict[str, object] = {"activation": label}
        if comparison := by_label.get(label):
            row |= comparison_facts(comparison) | {"_difference": difference_cell(comparison, difference_digits)}
        rows.append(row | _values(side, tasks))
    return Table.of("", "", columns, rows)


def suite_tables(results: Results) -> list[Table]:
    """Returns a table for each suite and metric. A control is a row of its model's table, and has none of its own."""
    controls = {run for each in results.comparisons if each.role == "control" for run in runs_of(each.observations)}
    tables = []
    for (suite, metric), setups in grouped(results.sides, lambda setup: (setup.suite, setup.metric)).items():
        if suite is not None and not any(results.first_run(setup) in controls for setup in setups):
            tables.append((suite, _suite_table(suite, metric, setups, results)))
    return _with_unique_names(tables)


def is_in_task_table(comparison: Comparison, results: Results) -> bool:
    """Whether a table of tasks shows the comparison, or shows the mean that it is a part of."""
    setup = comparison.setup
    alike = [other for other in results.sides if (other.suite, other.metric) == (setup.suite, setup.metric)]
    tested = _tested(alike) if setup.suite else None
    return tested is not None and (comparison.role == "baseline" or setup != tested)


def _tested(setups: Sequence[Setup]) -> Setup | None:
    """Returns the set-up whose comparisons a suite's table shows: its mean, or its only task."""
    return setups[0] if len(setups) == 1 else next((setup for setup in setups if setup.tasks), None)


def _suite_table(suite: Suite, metric: Metric, setups: Sequence[Setup], results: Results) -> Table:
    tested, tasks = _tested(setups), [setup for setup in setups if not setup.tasks]
    comparisons = [each for each in results.comparisons if each.setup == tested and each.role != "extra"]
    sides: dict[str, list[Observation]] = {}
    for setup in [tested] if tested else tasks:
        controls = {each.activation: each.observations for each in comparisons if each.role == "control"}
        for label, side in {**results.sides[setup], **controls}.items():
            sides.setdefault(label, []).extend(replace(each, task=each.task or setup.task) for each in side)
    runs = {setup.task: results.first_run(setup) for setup in tasks}
    table = task_table(
        metric,
        {task: _heading(task, run) for task, run in runs.items()},
        sides,
        comparisons,
        has_mean=bool(tested and tested.tasks),
    )
    observations = [each for side in sides.values() for each in side]
    notes = [
        *_on_tasks(suite, metric, runs),
        *_on_differences(comparisons),
        *_on_controls(comparisons),
        *no_verdict_notes(comparisons),
        *_on_overlap(observations),
        *shared_subset_notes(observations),
        *([ON_CONSTANT] if any(each.is_constant for each in observations) else []),
    ]
    title = f"{suite.model} on {suite.heading}: {wording_of(metric).title}"
    return replace(table, name=_name(suite, metric), title=title, notes=tuple(notes))


def _values(side: Sequence[Observation], tasks: Sequence[str]) -> dict[str, object]:
    """Returns a row's means, over the seeds that have all tasks or, if there is none, over each task's own seeds."""
    values = values_by_pair(side)
    means = seed_means(values, tasks)
    by_task = {}
    for task in tasks:
        of_task = [value for seed, value in seed_means(values, [task]).items() if seed in means or not means]
        by_task[task] = fmean(of_task) if of_task else None
    return {
        "tasks": by_task,
        "over_tasks": asdict(spread(means.values())) if means else None,
        "runs": [run.id for run in runs_of(side)],
        "_constant": {each.task for each in side if each.is_constant},
    }


def _name(suite: Suite, metric: Metric) -> str:
    """Returns the file name of the suite's table, as in tasks-glue-100, tasks-bits-per-byte or texts."""
    if metric.name == "loss":
        return suite.kind
    if metric.name != "score":
        return f"tasks-{metric.name}".replace("_", "-")
    return f"tasks-{suite.kind}-{suite.train_size}" if isinstance(suite.train_size, int) else f"tasks-{suite.kind}"


def _heading(task: str, run: Run) -> str:
    marks = task_marks(run)
    title = task_title(task) + (SUBSET if "subset" in marks else "")
    return " ".join([title, *(mark for mark in marks if mark.endswith("-shot"))])


def metric_name(run: Run) -> str:
    """The name of a finished run's main metric, as a sentence gives it."""
    name: str = run.summary["headline"]["metric"]
    return f"the mean of {join(run.info['task']['metrics'])}" if name == "mean" else name


def _on_tasks(suite: Suite, metric: Metric, runs: Mapping[str, Run]) -> Iterator[str]:
    """Says what each column measures, given a run of each task."""
    if metric.name == "score":
        by_metric = grouped(runs, lambda task: metric_name(runs[task]))
        metrics = [f"{name} on {join(map(task_title, tasks))}" for name, tasks in by_metric.items()]
        yield f"The metric is {'; '.join(metrics)}."
    elif definition := wording_of(metric).definition:
        yield definition
    if any("subset" in task_marks(run) for run in runs.values()):
        yield f"{SUBSET} marks a task with a subset of the published set, so its score is not comparable."
    if suite.kind == GLUE and "mnli" in runs and len(runs) > 1:
        yield how_counted({task: list(run.scores) for task, run in runs.items()})
    if drops := [part for run in runs.values() if run.measure == "zero-shot" for part in tokenizer_drops(run)]:
        yield f"The tokenizer drops {join(dict.fromkeys(drops))}, so the model has no bits per byte."
    summaries = {task_title(task): run.summary for task, run in runs.items() if run.summary.get("cut_items")}
    if counts := [f"{summary['cut_items']:,} of {summary['items']:,} in {task}" for task, summary in summaries.items()]:
        yield f"Items truncated to the model's context length: {join(counts)}."


def _on_differences(comparisons: Sequence[Comparison]) -> Iterator[str]:
    """Says what each row is compared with, and how many runs that leaves out."""
    for against, alike in grouped(comparisons, lambda each: each.against).items():
        whose = f" of {join(each.activation for each in alike)}" if len(alike) < len(comparisons) else ""
        pairs = value_range([each.pairs for each in alike])
        yield f"Δ{whose} is the difference from {against}, over {pairs} {'pair' if pairs == '1' else 'pairs'}."
    yield from correction_notes(comparisons)
    if unpaired := [
        f"{plural(each.dropped, 'unpaired run')} with {each.activation}" for each in comparisons if each.dropped
    ]:
        yield f"Δ excludes {join(unpaired)}, so it may not equal the difference of the scores."


def _on_overlap(observations: Sequence[Observation]) -> Iterator[str]:
    for task, of_task in grouped(observations, lambda each: each.task).items():
        if (overlap := max(each.overlap or 0 for each in of_task)) > MAX_OVERLAP_FRACTION:
            yield f"Up to {overlap:.0%} of {task} was in the training data."


def _on_controls(comparisons: Sequence[Comparison]) -> Iterator[str]:
    for each in comparisons:
        if each.role != "control" or not runs_of(each.observations):
            continue
        steps = run_of(each.observations).pretraining.summary.get("steps")
        note = f"{each.activation} is a control: {each.against}{f' after {plural(steps, "step")}' if steps else ''}."
        if each.has_verdict and each.verdict != "worse":
            note += " It is not significantly worse, so these tasks do not measure the quality of pre-training."
        yield note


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
