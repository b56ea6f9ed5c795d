"""The main table of a paper: a row for each activation, and a group of columns for each model."""

import math
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from actbench.analysis.cohorts import Cohort, grouped
from actbench.analysis.comparisons import Comparison, ComparisonSet
from actbench.analysis.suites import GLUE, GLUE_TASKS, Suite
from actbench.analysis.verdicts import SIGNIFICANT
from actbench.report.findings import no_verdict_notes
from actbench.report.numbers import NOTHING, Bold, digits_of_width, fixed, join, millions, plural, value_range
from actbench.report.sentences import verdict_facts
from actbench.report.spelling import task_title
from actbench.report.tables.scores import constant_mark, constant_notes, marked_task_titles, task_marks
from actbench.report.tables.table import Column, Row, Table, text

TITLE = "Validation loss in nats, and its paired difference Δ from the baseline"
NO_RESULT = "no result"
NOTE = (
    "Values are means over seeds, and the best is bold. * marks a significant difference (paired t-test, Holm's "
    "correction within each model); the 95% confidence intervals agree with that test. Time per step is the median "
    "during training, and is shown only if all runs had the same hardware and compilation."
)


def main_table(comparison_set: ComparisonSet, tuned: Collection[str] = ()) -> Table:
    """Returns the main table. `tuned` are the names of the recipes whose learning rate was tuned.

    In CSV and JSON, the table has a row for each model and activation.
    """
    long_runs = [each for each in comparison_set.pretraining if not each.is_short_run]
    by_model = grouped(long_runs, lambda each: each.cohort)
    by_model = {model: rows for model, rows in by_model.items() if len(rows) > 1} or by_model
    columns, exported, notes = [text("activation")], [], [f"{NOTE} {_seeds(by_model)}".strip()]
    cells: dict[str, dict[tuple[str, str], str]] = {}  # by activation, and then by model and heading
    runs: dict[str, list[str]] = {}
    for model, comparisons in by_model.items():
        on_tasks = _means_over_tasks(comparison_set, model)
        records = [_record(comparison, on_tasks) for comparison in comparisons]
        for heading, shown in _columns(comparisons, records, on_tasks, has_tuned_lr=model.runs[0].recipe.name in tuned):
            columns.append(Column(heading, True, _cell_at(model.name, heading), str, group=_heading(model)))
            for record, cell in zip(records, shown, strict=True):
                cells.setdefault(record["activation"], {})[model.name, heading] = cell
        for record in records:
            runs.setdefault(record["activation"], []).extend(record["runs"])
            exported.append(Row((), {key: value for key, value in record.items() if key != "runs"}, record["runs"]))
        for label in sorted(model.unfinished):
            cells.setdefault(label, {})[model.name, "loss"] = NO_RESULT
            runs.setdefault(label, [])
            notes.append(f"{NO_RESULT.capitalize()}: all runs have failed or are unfinished.")
        notes += _notes(comparison_set, comparisons, on_tasks)
    rows = [{"activation": label, "_cells": of_row, "runs": runs[label]} for label, of_row in cells.items()]
    notes += no_verdict_notes([each for comparisons in by_model.values() for each in comparisons])
    return replace(Table.of("main", TITLE, columns, rows, dict.fromkeys(notes)), exported=tuple(exported))


def _seeds(by_model: Mapping[Cohort, Sequence[Comparison]]) -> str:
    """Says how many seeds each model has, as in "bert and gpt: 6 seeds"."""
    counts = grouped(by_model, lambda model: value_range([each.value.seeds for each in by_model[model]]))
    return " ".join(
        f"{join(model.name for model in models)}: {count} {'seed' if count == '1' else 'seeds'}."
        for count, models in counts.items()
    )


def _cell_at(model: str, heading: str) -> Callable[[Mapping[str, Any]], str | None]:
    return lambda row: row["_cells"].get((model, heading))


def _heading(model: Cohort) -> str:
    return f"{model.name} ({millions(model.parameters)})"


def _means_over_tasks(comparison_set: ComparisonSet, model: Cohort) -> dict[Suite, dict[str, Comparison]]:
    """Returns the comparisons of the model's mean scores, keyed by suite of tasks and then by activation label."""
    by_suite = {}
    for suite in comparison_set.suites:
        if suite.model_hash == model.model_hash and suite.quantity == "score":
            tested = suite if len(suite.tasks) > 1 else suite.parts[suite.tasks[0]]
            against_baseline = [
                each for each in comparison_set.with_derived if each.cohort is tested and not each.stated
            ]
            if against_baseline:
                by_suite[suite] = {each.variant.label: each for each in against_baseline}
    return by_suite


def _record(comparison: Comparison, on_tasks: Mapping[Suite, Mapping[str, Comparison]]) -> dict[str, Any]:
    variant, finding = comparison.variant, comparison.finding
    scored = {suite: by_label[variant.label] for suite, by_label in on_tasks.items() if variant.label in by_label}
    record = {
        "model": comparison.cohort.name,
        "activation": variant.label,
        "seeds": comparison.value.seeds,
        "validation_loss": comparison.value.mean,
        "lr": variant.first.recipe.optimizer.lr,
        "seconds_per_step": variant.first.recipe.tokens_per_step / variant.tokens_per_second,
        "mean_score_percent": {suite.heading: each.value.mean for suite, each in scored.items()},
        "runs": (*variant.ids, *(run for each in scored.values() for run in each.variant.ids)),
    }
    if finding is not None:
        difference = {"mean": finding.difference.mean, "interval": finding.difference.interval}
        record |= {"against": finding.question.against, "difference": difference, **verdict_facts(finding)}
    return record


def _columns(
    comparisons: Sequence[Comparison],
    records: Sequence[Mapping[str, Any]],
    on_tasks: Mapping[Suite, Mapping[str, Comparison]],
    *,
    has_tuned_lr: bool,
) -> Iterator[tuple[str, list[str]]]:
    """Yields the heading and the cells of each column of one model."""
    digits = _digits(comparisons, usual=3)
    losses = [record["validation_loss"] for record in records]
    is_fair = [not (each.difference and each.difference.withheld) for each in comparisons]
    fair_losses = [loss if fair else None for loss, fair in zip(losses, is_fair, strict=True)]
    marked = _with_best(fair_losses, fixed(digits), min)
    yield "loss", [fixed(digits)(loss) if cell == NOTHING else cell for loss, cell in zip(losses, marked, strict=True)]
    if any(comparison.finding for comparison in comparisons):
        yield "Δ (95% CI)", [_difference(comparison, digits) for comparison in comparisons]
    yield "tuned LR" if has_tuned_lr else "LR", [f"{record['lr']:.3g}" for record in records]
    if len({run.speed_conditions for each in comparisons for run in each.variant.runs.values()}) == 1:
        milliseconds = [1000 * record["seconds_per_step"] for record in records]
        decimals = max(0, 2 - math.floor(math.log10(min(milliseconds))))  # three significant digits
        yield "ms/step", list(map(fixed(decimals), milliseconds))
    for suite, by_label in on_tasks.items():
        scored = [by_label.get(record["activation"]) for record in records]
        show = fixed(_digits(list(by_label.values()), usual=1))
        means = _with_best([each.value.mean if each else None for each in scored], show, max)
        marks = [constant_mark(each.variant) if each else "" for each in scored]
        cells = [type(mean)(mean + mark) for mean, mark in zip(means, marks, strict=True)]  # a Bold cell stays Bold
        yield _name(suite, on_tasks), cells


def _digits(comparisons: Sequence[Comparison], usual: int) -> int:
    intervals = [each.difference.interval for each in comparisons if each.difference and each.difference.interval]
    return digits_of_width(min(high - low for low, high in intervals)) if intervals else usual


def _with_best(values: Sequence[float | None], show: Callable[[float], str], best: Callable[..., float]) -> list[str]:
    """Formats the values. Every value that rounds to the same text as the best is bold."""
    known = [value for value in values if value is not None]
    cells = [NOTHING if value is None else show(value) for value in values]
    return [Bold(cell) if len(known) > 1 and cell == show(best(known)) else cell for cell in cells]


def _difference(comparison: Comparison, digits: int) -> str:
    finding, show = comparison.finding, fixed(digits, "+")
    if finding is None:
        return "baseline" if comparison.is_baseline else NOTHING
    mean, interval = finding.difference.mean, finding.difference.interval
    if mean is None or finding.difference.withheld:
        return "no verdict"
    ends = f" [{show(interval[0])}, {show(interval[1])}]" if interval else ""
    return show(mean) + ("*" if finding.verdict in SIGNIFICANT else "") + ends


def _name(suite: Suite, suites: Mapping[Suite, object]) -> str:
    """Returns a suite's column heading, as in "GLUE subset %".

    If the model has several suites of the same kind, the heading includes the settings that distinguish them.
    """
    is_unique = [each.task for each in suites].count(suite.task) == 1
    short = suite.key._replace(train_size=None, item_limit=None, settings=()).heading
    if len(suite.tasks) == 1:
        short = task_title(suite.tasks[0])
    elif suite.task == GLUE and _is_part_of_glue(suite):
        short += " subset"
    return f"{short if is_unique else suite.heading} %"


def _is_part_of_glue(suite: Suite) -> bool:
    """Whether the suite lacks some of GLUE's tasks or examples. WNLI may be missing, as is common in papers."""
    has_all_rows = not any("subset" in task_marks(part.runs[0]) for part in suite.parts.values())
    return not (has_all_rows and suite.key.train_size is None and set(GLUE_TASKS) <= {*suite.tasks, "wnli"})


def _notes(
    comparison_set: ComparisonSet, comparisons: Sequence[Comparison], on_tasks: Mapping[Suite, Mapping[str, Comparison]]
) -> Iterator[str]:
    sentences = [f"Δ of {each.variant.label} is relative to {each.against}." for each in comparisons if each.against]
    if claimed := [each.variant.label for each in comparisons if comparison_set.claim_of(each)]:
        sentences.append(f"The hypothesis on {join(claimed)} was pre-registered, and is tested without correction.")
    for suite in on_tasks:
        tasks = marked_task_titles(suite)
        size = suite.key.train_size
        examples = f", fine-tuned on {plural(size, 'example')}" if isinstance(size, int) else ""
        sentences.append(f"{_name(suite, on_tasks)} is the mean score on {join(tasks)}{examples}.")
    if sentences:
        yield f"{comparisons[0].cohort.name}: {' '.join(sentences)}"
    yield from constant_notes(each.variant for by_label in on_tasks.values() for each in by_label.values())
