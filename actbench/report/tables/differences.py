"""The tables of differences to the baseline: intervals, tests, aggregates over tasks, and the seeds needed."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict
from typing import Any

from actbench.analysis import aggregates
from actbench.analysis.comparisons import Comparison, Family, compare_finetuning_seeds
from actbench.analysis.statistics import ENOUGH_PAIRS, MAX_SEEDS, Difference, Spread, minimum_detectable, seeds_needed
from actbench.report.numbers import (
    SCORE,
    digits_for,
    fixed,
    interval,
    p_value,
    plural,
    scale_of,
    significant,
    with_interval,
)
from actbench.report.tables import scores as score_tables
from actbench.report.tables.scores import ACTIVATION, MEAN_SCORE, MODEL, TASK, row_of, task_name
from actbench.report.tables.table import Column, Table, estimate, number, text

MIN_PAIRS_TO_PLAN = 3  # with two pairs, the true standard deviation may be 32 times the measured one
D_Z = (
    "d_z: the mean difference in standard deviations of the paired differences, with Hedges' correction. "
    "p: paired t-test; permutation p: sign-flip test of the mean, in brackets the smallest p that these pairs allow."
)
HOLM = (
    "Holm: corrected for the number of comparisons in brackets. The interval of Δ is corrected too, so it excludes "
    "zero exactly if that p is at most 0.05. The other intervals are not corrected."
)
NOT_FOUND = "no model has finished runs of both, or one of them is the baseline"
BOOTSTRAP = "Δ has a t-interval. With 6 pairs or more, a studentised bootstrap interval is given too."
ONE_PRETRAINING = (
    "These differences hold only for these pre-trained models and are not tested: another pre-training seed may "
    "reverse them. Intervals are paired t-intervals over fine-tuning seeds, not corrected for multiple comparisons."
)
OVER_TASKS = (
    "IQM: interquartile mean of all scores. P: the probability that a run beats a baseline run with another seed on "
    "a random task. Only the last column's paired t-interval is valid with few seeds."
)


def result_tables(family: Family, difference: float | None = None, power: float = 0.8) -> list[Table]:
    """All non-empty result tables, each followed by its details. `difference` and `power` go to `seeds_table`."""
    of_kinds = [table for _, of_kind in tables_by_kind(family, difference, power) for table in of_kind]
    return [table for table in (*of_kinds, stated_differences(family)) if table.rows]


def tables_by_kind(
    family: Family, difference: float | None = None, power: float = 0.8
) -> Iterator[tuple[Sequence[Comparison], list[Table]]]:
    """Yields the comparisons and tables of each kind of result, pre-training first. Tables may have no rows."""
    of_finetuning = [one_pretraining_table(family), score_tables.grid_table(family), tasks_table(family)]
    for comparisons, results, others in (
        (family.pretraining, score_tables.pretraining_table(family), [score_tables.validation_sets_table(family)]),
        (family.finetuning, score_tables.finetuning_table(family), of_finetuning),
        (family.transfer, score_tables.transfer_table(family), []),
        (family.evaluation, score_tables.evaluation_table(family), []),
        (family.zero_shot, score_tables.zero_shot_table(family), [tasks_table(family, zero_shot=True)]),
    ):
        differences = differences_table(family, comparisons, results)
        yield comparisons, [results, differences, seeds_table(comparisons, difference, power), *others]


def differences_table(family: Family, comparisons: Sequence[Comparison], results: Table) -> Table:
    """A row for each paired difference to the baseline; it is named after the table of these `results`."""
    columns = _name_columns(comparisons)
    result = {"pretraining": "validation loss", "evaluation": "loss"}.get(results.name, "score")
    better = ", in points; above zero is better" if result == "score" else "; below zero is better"
    title = f"{results.title.partition(':')[0]}: paired difference of {result} to {family.baseline}{better}"
    rows = [{**row_of(c), "difference": asdict(c.difference)} for c in comparisons if c.difference]
    return _differences(f"{results.name}-differences", title, columns, rows)


def stated_differences(family: Family) -> Table:
    """A row for each model, task and text of the comparisons that a study states, or a row saying why not."""
    rows = []
    for stated, comparisons in family.stated:
        rows += [
            {**row_of(c), "difference": asdict(c.difference), "against": c.partner.label}
            for c in comparisons
            if c.difference and c.partner
        ] or [{**stated.model_dump(), "difference": None}]
    title = "Stated comparisons: paired differences; below zero is better for a loss (nats), above for a score (points)"
    columns = [
        text("model"),
        text("of", lambda row: row.get("_task") or row.get("text") or ("model" in row and "pre-training") or None),
        text("difference", lambda row: f"{row['activation']} − {row['against']}"),
    ]
    return _differences("stated-differences", title, columns, rows)


def one_pretraining_table(family: Family) -> Table:
    """A row for each comparison on a task, and each mean over tasks, of models with a single pre-training seed."""
    comparisons = compare_finetuning_seeds(family)
    tuned = [comparison for comparison in comparisons if comparison.cohort.measure == "finetune"]
    means = aggregates.over_tasks([comparison for comparison in tuned if not comparison.stated], aggregate=dict)
    baselines = {mean.model: mean.label for mean in means if mean.baseline is None}

    def untested(against: str | None, value: Spread, difference: Difference | None) -> dict[str, Any]:
        keys = ("mean", "sd", "interval_95", "pairs", "dropped")
        return {
            "against": against if difference else None,
            "score_percent": {"mean": value.mean, "sd": value.sd, "finetuning_seeds": value.seeds},
            "difference": difference and {key: getattr(difference, key) for key in keys},
        }

    rows = [row_of(c) | untested(c.partner.label if c.partner else None, c.value, c.difference) for c in comparisons]
    for mean in means:
        row = {"model": mean.model, "tasks": mean.tasks, "activation": mean.label, "runs": mean.runs}
        row |= untested(baselines.get(mean.model), mean.mean, mean.mean_difference)
        rows.append({**row, "_task": f"mean of {len(mean.tasks)}"})
    columns = [
        MODEL,
        TASK,
        ACTIVATION,
        text("against"),
        number("fine-tuning seeds", "score_percent.finetuning_seeds"),
        MEAN_SCORE,
        estimate("Δ [95 %]", "difference", "mean", SCORE.digits, "+"),
        text("pairs", "difference", _format_pairs),
    ]
    title = "One pre-trained model each: score in percent, mean ± sd over fine-tuning seeds; higher is better"
    notes = [ONE_PRETRAINING, *_task_notes(tuned, means), *_missing(tuned, means)]
    return Table.of("one-pretraining", title, columns, rows, notes)


def tasks_table(family: Family, *, zero_shot: bool = False) -> Table:
    """A row for each activation and model with several tasks: interquartile mean, P of improvement, mean."""
    comparisons = family.zero_shot if zero_shot else family.finetuning
    variants, rows = aggregates.over_tasks(comparisons), []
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
            }
        )
    columns = [
        MODEL,
        ACTIVATION,
        number("tasks", lambda row: len(row["tasks"])),
        number("seeds", "mean.seeds"),
        number("mean", show=MEAN_SCORE.show),
        estimate("IQM [95 %]", "interquartile_mean", "value", SCORE.digits),
        estimate(f"Δ IQM to {family.baseline} [95 %]", "interquartile_difference", "value", SCORE.digits, "+"),
        estimate(f"P(better than {family.baseline}) [95 %]", "probability_of_improvement", "value", 2),
        estimate(f"Δ mean over tasks to {family.baseline} [95 %]", "mean_difference", "value", SCORE.digits, "+"),
    ]
    name, title = "zero-shot-over-tasks", "Zero-shot over all tasks: headline scores in percent; higher is better"
    notes = [OVER_TASKS]
    if not zero_shot:
        name, title = "over-tasks", "Fine-tuning over all tasks: one number per task, in percent; higher is better"
        notes = [f"{note} Mean ± sd over pre-training seeds." for note in _task_notes(comparisons, variants)] + notes
    if any(len(variant.seeds) < ENOUGH_PAIRS for variant in variants):
        notes.append(f"Bootstrap intervals over fewer than {ENOUGH_PAIRS} seeds are too narrow, and are not given.")
    return Table.of(name, title, columns, rows, [*notes, *_missing(comparisons, variants)], detail=True)


def seeds_table(comparisons: Sequence[Comparison], difference: float | None, power: float) -> Table:
    """For each comparison of one kind, the smallest detectable difference and the seeds that a difference needs.

    `difference` is the one to detect; None means the measured one. Comparisons without a standard deviation are left
    out; one of fewer than MIN_PAIRS_TO_PLAN pairs has no number of seeds.
    """
    rows = []
    for comparison in comparisons:
        measured = comparison.difference
        if measured is None or measured.sd is None or measured.mean is None:
            continue
        sd, pairs = measured.sd, measured.pairs
        target = abs(measured.mean) if difference is None else difference
        detectable = minimum_detectable(sd, pairs, power) if pairs >= ENOUGH_PAIRS else None
        seeds = seeds_needed(target, sd, pairs, power) if pairs >= MIN_PAIRS_TO_PLAN else None
        rows.append(
            {
                **row_of(comparison),
                "pairs": pairs,
                "sd": sd,
                "power": power,
                "visible": detectable and dict(zip(("difference", "low", "high"), detectable, strict=True)),
                "seeds_needed": seeds
                and {"difference": target, **dict(zip(("seeds", "low", "high"), seeds, strict=True))},
            }
        )
    scale = scale_of(comparisons[0].cohort.task if comparisons else None)

    def detectable_range(detectable: Mapping[str, float]) -> str:
        return "{} [{} to {}]".format(*map(fixed(digits_for(detectable.values(), scale.digits)), detectable.values()))

    target_name = "the measured one" if difference is None else f"{difference:g}"
    columns = [
        *_name_columns(comparisons),
        number("pairs"),
        number("sd of differences", "sd", lambda sd: significant(sd, scale.digits)),
        number("minimum detectable", "visible", detectable_range),
        number(f"seeds for {target_name}", "seeds_needed", _format_seeds),
    ]
    notes = [
        f"Minimum detectable: the true difference that these seeds detect in {100 * power:g} % of studies. It and the "
        "number of seeds are for the paired t-test at 5 %, before correction for many comparisons. Brackets follow "
        f"from the 95 % interval of the sd. A conclusion needs at least {ENOUGH_PAIRS} seeds, and an estimate of the "
        f"seeds needed at least {MIN_PAIRS_TO_PLAN} pairs."
    ]
    if difference is None:
        notes.append("The measured difference is itself uncertain: it is better to name one that would matter.")
    title = f"How many seeds it takes to see a difference, in {scale.unit}"
    name = f"{comparisons[0].cohort.measure}-seeds" if comparisons else ""
    return Table.of(name, title, columns, rows, notes, detail=True)


def _format_seeds(needed: Mapping[str, int | None]) -> str:
    """Formats the seeds needed with their 95 % interval, as in "34 [14 to 262]". None means above MAX_SEEDS."""
    seeds, low, high = (
        f"> {MAX_SEEDS:,}" if needed[key] is None else f"{needed[key]:,}" for key in ("seeds", "low", "high")
    )
    return low if needed["low"] is None else f"{seeds} [{low} to {high}]"


def _name_columns(comparisons: Sequence[Comparison]) -> list[Column]:
    """The columns that identify comparisons of one kind."""
    on_task, on_text = (any(getattr(c.cohort, key) is not None for c in comparisons) for key in ("task", "text"))
    return [MODEL, *([TASK] if on_task else []), *([text("text")] if on_text else []), ACTIVATION]


def _format_pairs(difference: Mapping[str, Any]) -> str:
    """Formats the number of pairs, as in "6" or "3 (too few seeds, 1 dropped)"."""
    caution = difference.get("caution", "" if difference["interval_95"] else "no interval")
    dropped = f"{difference['dropped']} dropped" if difference["dropped"] else ""
    remarks = ", ".join(filter(None, (caution, dropped)))
    return f"{difference['pairs']} ({remarks})" if remarks else str(difference["pairs"])


def _differences(name: str, title: str, names: Sequence[Column], rows: Sequence[Mapping[str, Any]]) -> Table:
    """A table of differences; its notes say where the bootstrap disagrees, and how many runs have no partner."""
    compared = [(row, row["difference"]) for row in rows if row["difference"]]
    resampled = any(difference["bootstrap_interval_95"] for _, difference in compared)

    def change(row: Mapping[str, Any]) -> str | None:
        difference, digits = row["difference"], scale_of(row.get("task")).digits
        return difference and with_interval(difference["mean"], difference["interval"], digits, "+")

    def bootstrap(row: Mapping[str, Any]) -> str | None:
        ends = row["difference"] and row["difference"]["bootstrap_interval_95"]
        return ends and interval(ends, scale_of(row.get("task")).digits)

    def holm(difference: Mapping[str, Any]) -> str:
        p = difference["holm_p"]
        return "–" if p is None else f"{p_value(p)} ({difference['tests']})"

    def permutation(difference: Mapping[str, Any]) -> str:
        p = difference["permutation_p"]
        return "–" if p is None else f"{p_value(p)} ({p_value(difference['least_permutation_p'])})"

    columns = [
        *names,
        number("Δ [95 %]", change),
        *([number("bootstrap [95 %]", bootstrap)] if resampled else []),
        estimate("d_z [95 %]", "difference", "d_z", 2, "+", interval="d_z_interval_95"),
        number("p", "difference.p_value", p_value),
        number("p, Holm (of)", "difference", holm),
        number("permutation p (least)", "difference", permutation),
        text("pairs", lambda row: _format_pairs(row["difference"]) if row["difference"] else NOT_FOUND),
    ]
    notes = [HOLM, D_Z, *([BOOTSTRAP] if resampled else [])]
    for row, difference in compared:
        t, studentised = difference["interval_95"], difference["bootstrap_interval_95"]
        if studentised and (t[0] <= 0 <= t[1]) != (studentised[0] <= 0 <= studentised[1]):
            where = ", ".join(row[key] for key in ("model", "_task", "text", "activation") if key in row)
            against = f" against {row['against']}" if "against" in row else ""
            notes.append(
                f"{where}{against}: skewed? The studentised bootstrap, {bootstrap(row)}, disagrees on including zero."
            )
    if dropped := sum(difference["dropped"] for _, difference in compared):
        notes.append(f"{plural(dropped, 'run')} without a partner of the same seed left out of a difference.")
    return Table.of(name, title, columns, rows, notes, detail=True)


def _task_notes(comparisons: Sequence[Comparison], variants: Sequence[aggregates.TaskScores]) -> list[str]:
    """For every model, its tasks and the score that represents each task."""
    notes = []
    for model in dict.fromkeys(variant.model for variant in variants):
        by_task = {str(c.cohort.task): c for c in comparisons if c.cohort.name == model}
        sets = {task: list(comparison.variant.first.summary["scores"]) for task, comparison in by_task.items()}
        notes.append(f"{model}: over {', '.join(map(task_name, by_task.values()))}. {aggregates.how_counted(sets)}")
    return notes


def _missing(comparisons: Sequence[Comparison], variants: Sequence[aggregates.TaskScores]) -> list[str]:
    """Names the variants that have no seed with all tasks."""
    models = {variant.model for variant in variants}
    missing = {(c.cohort.name, c.variant.label) for c in comparisons if c.cohort.name in models}
    missing -= {(variant.model, variant.label) for variant in variants}
    names = ", ".join(f"{model} {label}" for model, label in sorted(missing))
    return [f"Left out, without a seed that was run on all tasks: {names}."] if missing else []
