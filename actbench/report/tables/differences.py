"""The tables of differences from the baseline: confidence intervals, tests, means over tasks and power analysis.

A cohort is a group of runs that may be compared with each other, and a variant is a cohort's runs with one activation.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict

from actbench.analysis import aggregates
from actbench.analysis.comparisons import Comparison, ComparisonSet, compare_finetuning_seeds
from actbench.analysis.statistics import ENOUGH_PAIRS, MAX_SEEDS, Difference, Spread, minimum_detectable, seeds_needed
from actbench.messages import ON_CONSTANT
from actbench.report.findings import no_verdict_notes
from actbench.report.numbers import (
    SCORE,
    difference_cell,
    digits_for,
    fixed,
    interval,
    join,
    p_value,
    plural,
    scale_of,
    significant,
    with_mark,
)
from actbench.report.quantities import WORDINGS, control_notes, measured
from actbench.report.sentences import VERDICT, verdict_facts
from actbench.report.tables import scores as score_tables
from actbench.report.tables.by_task import suite_tables
from actbench.report.tables.grids import grid_table
from actbench.report.tables.scores import (
    ACTIVATION,
    MARKED_SCORE,
    MEAN_SCORE,
    MODEL,
    PAIR,
    TASK,
    constant_mark,
    constant_notes,
    pair_of,
    row_of,
    task_name,
)
from actbench.report.tables.table import Column, Table, estimate, number, text

MIN_PAIRS_TO_PLAN = 3  # with two pairs, the true standard deviation may be 32 times the measured one
D_Z = (
    "d_z: the mean difference divided by the standard deviation of the paired differences, with Hedges' correction. p: "
    "paired t-test. Permutation p: sign-flip test of the mean; in brackets, the smallest p that is possible with these "
    "pairs."
)
HOLM = (
    "Holm: p after Holm's correction, with the number of comparisons in brackets. The 95% confidence interval of Δ is "
    "widened so that it excludes zero exactly when this p is at most 0.05. The joint coverage of these intervals may "
    "be below 95%. The other intervals are not widened."
)
NOT_FOUND = "no model has finished runs of both, or the tables above compare them"
BOOTSTRAP = "Δ has a t-interval. With 6 pairs or more, a studentised bootstrap interval is given too."
ONE_PRETRAINING = (
    "These differences hold only for these pre-trained models and are not tested: another pre-training seed may "
    "reverse them. Intervals are paired t-intervals over fine-tuning seeds, not corrected for multiple comparisons."
)
OVER_TASKS = (
    "IQM: interquartile mean of all scores. P: the probability that a run beats a baseline run with another seed on "
    "a random task. These intervals are not corrected. The table of scores by task has the significance test for the "
    "mean."
)


def result_tables(comparison_set: ComparisonSet, difference: float | None = None, power: float = 0.8) -> list[Table]:
    """Returns all non-empty tables of results, each followed by the tables that give its details.

    For `difference` and `power`, see `seeds_table`.
    """
    tables = []
    for _, of_kind in tables_by_kind(comparison_set, difference, power):
        tables += of_kind
    tables += [stated_differences(comparison_set), *suite_tables(comparison_set), further_differences(comparison_set)]
    return [table for table in tables if table.rows]


def tables_by_kind(
    comparison_set: ComparisonSet, difference: float | None = None, power: float = 0.8
) -> Iterator[tuple[Sequence[Comparison], list[Table]]]:
    """Yields the comparisons and tables of each kind of result, pre-training first. Tables may have no rows."""
    of_finetuning = [one_pretraining_table(comparison_set), grid_table(comparison_set), tasks_table(comparison_set)]
    for comparisons, results, others in (
        (
            comparison_set.pretraining,
            score_tables.pretraining_table(comparison_set),
            [score_tables.validation_sets_table(comparison_set)],
        ),
        (comparison_set.finetuning, score_tables.finetuning_table(comparison_set), of_finetuning),
        (comparison_set.transfer, score_tables.transfer_table(comparison_set), []),
        (comparison_set.evaluation, score_tables.evaluation_table(comparison_set), []),
        (
            comparison_set.zero_shot,
            score_tables.zero_shot_table(comparison_set),
            [tasks_table(comparison_set, zero_shot=True)],
        ),
    ):
        differences = differences_table(comparison_set, comparisons, results)
        yield comparisons, [results, differences, seeds_table(comparisons, difference, power), *others]


def differences_table(comparison_set: ComparisonSet, comparisons: Sequence[Comparison], results: Table) -> Table:
    """Returns a row for each paired difference from the baseline. The table's name and title follow `results`."""
    columns = _name_columns(comparisons)
    result = {"pretraining": "validation loss", "evaluation": "loss"}.get(results.name, "score")
    better = ", in points; above zero is better" if result == "score" else "; below zero is better"
    title = f"{results.title.partition(':')[0]}: paired difference of {result} to {comparison_set.baseline}{better}"
    compared = [comparison for comparison in comparisons if comparison.difference]
    return _differences(f"{results.name}-differences", title, columns, map(_difference_row, compared), compared)


def stated_differences(comparison_set: ComparisonSet) -> Table:
    """Returns a row for each planned comparison on each model, task and corpus.

    A planned comparison that could not be made gets a row that says why.
    """
    rows: list[dict[str, object]] = []
    compared: list[Comparison] = []
    for stated, comparisons in comparison_set.stated:
        compared += comparisons
        rows += map(_difference_row, comparisons)
        if not comparisons:
            pair = pair_of(stated.activation, stated.against)
            rows.append({**stated.model_dump(), "difference": None, **pair, "_pairs": NOT_FOUND})
    title = (
        "Planned comparisons: paired differences; below zero is better for a loss (nats), above for a score (points)"
    )
    columns = [text("model"), text("result", "_of"), text("difference", "_pair")]
    return _differences("stated-differences", title, columns, rows, compared)


def further_differences(comparison_set: ComparisonSet) -> Table:
    """Returns the paired differences in the other metrics: mean loss over corpora, bits per byte, and the analyses."""
    rows = []
    for comparison in comparison_set.further:
        cohort, finding = comparison.cohort, comparison.finding
        if finding:
            pair = pair_of(finding.question.variant, finding.question.against)
            rows.append({"measure": cohort.quantity, **_difference_row(comparison), **pair})
            rows[-1]["_of"] = measured(cohort.quantity, cohort.subject)
    names = [MODEL, text("result", "_of"), text("difference", "_pair")]
    tests = [number("Δ (95% CI)", "_change"), number("p, Holm (tests)", "_holm"), VERDICT]
    notes = [HOLM, *control_notes(comparison_set.further), *no_verdict_notes(comparison_set.further)]
    title = "Other metrics: paired differences"
    return Table.of("further-differences", title, names + tests, rows, notes, detail=True)


def one_pretraining_table(comparison_set: ComparisonSet) -> Table:
    """Returns the scores of models that have only one pre-training seed: on each task, and averaged over tasks."""
    comparisons = compare_finetuning_seeds(comparison_set)
    tuned = [comparison for comparison in comparisons if comparison.cohort.measure == "finetune"]
    means = aggregates.over_tasks([comparison for comparison in tuned if not comparison.stated], aggregate=dict)
    baselines = {mean.model: mean.label for mean in means if mean.baseline is None}

    def untested(against: str | None, value: Spread, difference: Difference | None) -> dict[str, object]:
        """The cells of a row without p-values. Keys that begin with "_" hold formatted text for a column."""
        keys = ("mean", "sd", "interval_95", "pairs", "dropped")
        return {
            "against": against if difference else None,
            "score_percent": {"mean": value.mean, "sd": value.sd, "finetuning_seeds": value.seeds},
            "difference": difference and {key: getattr(difference, key) for key in keys},
            "_pairs": difference and _format_pairs(difference, "" if difference.interval_95 else "no interval"),
        }

    rows = []
    for comparison in comparisons:
        against = comparison.partner.label if comparison.partner else None
        cells = untested(against, comparison.value, comparison.difference)
        rows.append({**row_of(comparison), **cells, "_mark": constant_mark(comparison.variant)})
    for mean in means:
        row: dict[str, object] = {"model": mean.model, "tasks": mean.tasks, "activation": mean.label, "runs": mean.runs}
        row |= untested(mean.against or baselines.get(mean.model), mean.mean, mean.mean_difference)
        parts = [each.variant for each in tuned if set(each.variant.ids) & set(mean.runs)]
        marks = [constant_mark(part) for part in parts if part.label == mean.label]
        rows.append({**row, "_task": f"mean of {len(mean.tasks)}", "_mark": max(marks, default="")})
    columns = [
        MODEL,
        TASK,
        ACTIVATION,
        text("against"),
        number("fine-tuning seeds", "score_percent.finetuning_seeds"),
        MARKED_SCORE,
        estimate("Δ (95% CI)", "difference", "mean", SCORE.digits, "+"),
        text("pairs", "_pairs"),
    ]
    title = "One pre-trained model each: score in percent, mean ± sd over fine-tuning seeds; higher is better"
    notes = [ONE_PRETRAINING, *_task_notes(tuned, means), *_missing(tuned, means)]
    notes += constant_notes(comparison.variant for comparison in comparisons)
    return Table.of("one-pretraining", title, columns, rows, notes)


def tasks_table(comparison_set: ComparisonSet, *, zero_shot: bool = False) -> Table:
    """Returns a row for each activation and suite of tasks: mean, interquartile mean and probability of improvement."""
    comparisons = comparison_set.zero_shot if zero_shot else comparison_set.finetuning
    variants = aggregates.over_tasks(comparisons)
    rows = []
    for variant in variants:
        scores, baseline, mean = variant.scores, variant.baseline, variant.mean_difference
        iqm_difference = improvement = None
        if baseline is not None:
            iqm_difference = aggregates.interquartile_difference(scores, baseline)._asdict()
            improvement = aggregates.probability_of_improvement(scores, baseline)._asdict()
        rows.append(
            {
                "model": variant.model,
                "activation": variant.label,
                "tasks": variant.tasks,
                "pretraining_seeds": variant.seeds,
                "mean": asdict(variant.mean),
                "interquartile_mean": aggregates.interquartile_mean(scores)._asdict(),
                "interquartile_difference": iqm_difference,
                "probability_of_improvement": improvement,
                "mean_difference": mean and {"value": mean.mean, "interval_95": mean.interval_95},
                "runs": variant.runs,
                **pair_of(variant.label, variant.against),
            }
        )
    columns = [
        MODEL,
        PAIR,
        number("tasks", lambda row: len(row["tasks"])),
        number("seeds", "mean.seeds"),
        number("mean", show=MEAN_SCORE.show),
        estimate("IQM (95% CI)", "interquartile_mean", "value", SCORE.digits),
        estimate(
            f"Δ IQM to {comparison_set.baseline} (95% CI)", "interquartile_difference", "value", SCORE.digits, "+"
        ),
        estimate(f"P(better than {comparison_set.baseline}) (95% CI)", "probability_of_improvement", "value", 2),
    ]
    name, title = "zero-shot-over-tasks", "Zero-shot over all tasks: headline scores in percent; higher is better"
    notes = [OVER_TASKS]
    if not zero_shot:
        name, title = "over-tasks", "Fine-tuning over all tasks: one number per task, in percent; higher is better"
        notes = [f"{note} Mean ± sd over pre-training seeds." for note in _task_notes(comparisons, variants)] + notes
    if constant := sorted({each.variant.label for each in comparisons if constant_mark(each.variant)}):
        notes.append(f"With {join(constant)}, at least one run predicts the same answer for every example of a task.")
    if any(len(variant.seeds) < ENOUGH_PAIRS for variant in variants):
        notes.append(f"Bootstrap intervals over fewer than {ENOUGH_PAIRS} seeds are too narrow, and are not given.")
    return Table.of(name, title, columns, rows, [*notes, *_missing(comparisons, variants)], detail=True)


def seeds_table(comparisons: Sequence[Comparison], difference: float | None, power: float) -> Table:
    """Returns the power analysis of each comparison: the minimum detectable difference, and the seeds needed.

    `difference` is the effect size to detect; None means the measured difference. Comparisons without a standard
    deviation are left out. With fewer than MIN_PAIRS_TO_PLAN pairs, the number of seeds is not estimated.
    """
    rows = []
    for comparison in comparisons:
        measured = comparison.difference
        if measured is None or measured.sd is None or measured.mean is None:
            continue
        sd, pairs = measured.sd, measured.pairs
        target = abs(measured.mean) if difference is None else difference
        row = {**row_of(comparison), "pairs": pairs, "sd": sd, "power": power, "visible": None, "seeds_needed": None}
        if pairs >= ENOUGH_PAIRS:
            detectable, smallest, largest = minimum_detectable(sd, pairs, power)
            row["visible"] = {"difference": detectable, "low": smallest, "high": largest}
        if pairs >= MIN_PAIRS_TO_PLAN:
            seeds, fewest, most = seeds_needed(target, sd, pairs, power)
            row["seeds_needed"] = {"difference": target, "seeds": seeds, "low": fewest, "high": most}
        rows.append(row | pair_of(comparison.variant.label, comparison.against))
    scale = scale_of(comparisons[0].cohort.task if comparisons else None)

    def detectable_range(detectable: Mapping[str, float]) -> str:
        show = fixed(digits_for(detectable.values(), scale.digits))
        return f"{show(detectable['difference'])} [{show(detectable['low'])} to {show(detectable['high'])}]"

    target_name = "the measured Δ" if difference is None else f"{difference:g}"
    columns = [
        *_name_columns(comparisons),
        number("pairs"),
        number("sd of differences", "sd", lambda sd: significant(sd, scale.digits)),
        number("minimum detectable", "visible", detectable_range),
        number(f"seeds for {target_name}", "seeds_needed", _format_seeds),
    ]
    notes = [
        f"Minimum detectable: the true difference that this number of seeds detects with {100 * power:g}% power. This "
        "and the seeds needed assume a paired t-test at the 5% level, without correction for multiple comparisons. "
        "The ranges in brackets follow from the 95% confidence interval of the sd. A verdict needs at least "
        f"{ENOUGH_PAIRS} seeds, and an estimate of the seeds needed at least {MIN_PAIRS_TO_PLAN} pairs.",
        "Use these numbers to plan a new study on new seeds. Adding seeds to this study and testing again raises the "
        "false-positive rate above 5%, and so does repeating a study until it has a verdict.",
    ]
    if difference is None:
        notes.append(
            "The measured difference is itself uncertain. It is better to plan for a difference that would matter."
        )
    title = f"Power analysis: seeds needed to detect a difference, in {scale.unit}"
    name = f"{comparisons[0].cohort.measure}-seeds" if comparisons else ""
    return Table.of(name, title, columns, rows, notes, detail=True)


def _format_seeds(needed: Mapping[str, int | None]) -> str:
    """Formats the seeds needed with their 95% CI, as in "34 [14 to 262]". None means more than MAX_SEEDS."""

    def show(seeds: int | None) -> str:
        return f"> {MAX_SEEDS:,}" if seeds is None else f"{seeds:,}"

    if needed["low"] is None:
        return show(None)
    return f"{show(needed['seeds'])} [{show(needed['low'])} to {show(needed['high'])}]"


def _name_columns(comparisons: Sequence[Comparison]) -> list[Column]:
    """Returns the leading columns that identify a comparison: model, task or corpus, and activation."""
    columns = [MODEL]
    if any(comparison.cohort.task is not None for comparison in comparisons):
        columns.append(TASK)
    if any(comparison.cohort.text is not None for comparison in comparisons):
        columns.append(text("corpus", "_text"))
    return [*columns, PAIR]


def _format_pairs(difference: Difference, caution: str) -> str:
    """Formats the number of pairs, as in "6" or "3 (too few seeds, 1 dropped)"."""
    remarks = [caution] if caution else []
    if difference.dropped:
        remarks.append(f"{difference.dropped} dropped")
    return f"{difference.pairs} ({', '.join(remarks)})" if remarks else str(difference.pairs)


def _difference_row(comparison: Comparison) -> dict[str, object]:
    """Returns the row of a comparison that has a difference."""
    assert comparison.finding is not None
    difference = comparison.finding.difference
    digits = WORDINGS[comparison.cohort.quantity].scale.digits
    row = {**row_of(comparison), "difference": asdict(difference), **verdict_facts(comparison.finding)}
    row |= pair_of(comparison.variant.label, comparison.against)
    row["_of"] = _subject(comparison) or "pre-training"
    row["_change"] = with_mark(difference_cell(difference, digits), _constant_mark(comparison))
    row["_pairs"] = _format_pairs(difference, difference.withheld or difference.caution)
    if difference.bootstrap_interval_95 is not None:
        row["_bootstrap"] = interval(difference.bootstrap_interval_95, digits)
    if difference.holm_p is not None:
        row["_holm"] = f"{p_value(difference.holm_p)} ({difference.tests})"
    if difference.permutation_p is not None and difference.least_permutation_p is not None:
        row["_permutation"] = f"{p_value(difference.permutation_p)} ({p_value(difference.least_permutation_p)})"
    return row


def _constant_mark(comparison: Comparison) -> str:
    """Returns the dagger if a run on either side of a score difference predicts a constant answer, else ""."""
    if comparison.cohort.quantity != "score":
        return ""
    return max(constant_mark(variant) for variant in (comparison.variant, comparison.partner) if variant)


def _subject(comparison: Comparison) -> str | None:
    """Returns the name of the task or the evaluation corpus; None for pre-training."""
    return task_name(comparison) if comparison.cohort.task else comparison.cohort.text_label or None


def _differences(
    name: str, title: str, names: Sequence[Column], rows: Iterable[Mapping[str, object]], compared: Sequence[Comparison]
) -> Table:
    """Returns a table of differences. A note says how many unpaired runs were excluded."""
    differences = [comparison.difference for comparison in compared if comparison.difference]
    columns = [*names, number("Δ (95% CI)", "_change")]
    notes = [HOLM, D_Z]
    if any(difference.bootstrap_interval_95 for difference in differences):
        columns.append(number("bootstrap (95% CI)", "_bootstrap"))
        notes.append(BOOTSTRAP)
    columns += [
        estimate("d_z (95% CI)", "difference", "d_z", 2, "+", interval="d_z_interval_95"),
        number("p", "difference.p_value", p_value),
        number("p, Holm (tests)", "_holm"),
        number("permutation p (min)", "_permutation"),
        text("pairs", "_pairs"),
    ]
    if any(map(_constant_mark, compared)):
        notes.append(ON_CONSTANT)
    dropped = sum(difference.dropped for difference in differences)
    if dropped:
        notes.append(f"The differences exclude {plural(dropped, 'run')} without a paired run of the same seed.")
    return Table.of(name, title, columns, rows, notes, detail=True)


def _task_notes(comparisons: Sequence[Comparison], variants: Sequence[aggregates.TaskScores]) -> list[str]:
    """Returns one note per model. The note lists the model's tasks, and says which score represents each task."""
    notes = []
    of_suite = aggregates.by_suite(comparisons)
    for model in dict.fromkeys(variant.model for variant in variants):
        by_task = {str(comparison.cohort.task): comparison for comparison in of_suite[model]}
        sets = {task: list(comparison.variant.first.scores) for task, comparison in by_task.items()}
        notes.append(f"{model}: over {', '.join(map(task_name, by_task.values()))}. {aggregates.how_counted(sets)}")
    return notes


def _missing(comparisons: Sequence[Comparison], variants: Sequence[aggregates.TaskScores]) -> list[str]:
    """Returns a note that names the variants for which no seed was run on all tasks, if there are any."""
    models = {variant.model for variant in variants}
    of_suite = aggregates.by_suite(comparisons)
    missing = {(model, comparison.variant.label) for model in models for comparison in of_suite[model]}
    missing -= {(variant.model, variant.label) for variant in variants}
    names = ", ".join(f"{model} {label}" for model, label in sorted(missing))
    return [f"Left out, because no seed was run on all tasks: {names}."] if missing else []
