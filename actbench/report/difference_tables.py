"""The tables of differences: how an activation's results differ from the baseline's, and how sure that is."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from typing import Any

from actbench.analysis.comparisons import Comparison, Family, of_one_pretraining
from actbench.analysis.statistics import ENOUGH_PAIRS, MOST_SEEDS, seeds_needed, smallest_visible
from actbench.analysis.tasks import OverTasks, how_counted, over_tasks
from actbench.report.numbers import LOSS_DIGITS, SCORE_DIGITS, digits_for, fixed, interval, p_value, plural
from actbench.report.numbers import with_interval as shown_with
from actbench.report.table import Column, Table, estimate, number, text
from actbench.report.tables import (
    ACTIVATION,
    MODEL,
    SCORE,
    TASK,
    evaluation_table,
    finetuning_table,
    grid_table,
    place,
    pretraining_table,
    transfer_table,
    validation_sets_table,
    zero_shot_table,
)

FEWEST_TO_PLAN = 3  # pairs: the true spread may be 32 times that of two
D_Z = (
    "d_z: the mean difference in standard deviations of the paired differences, after Hedges. p: paired t-test; "
    "permutation p: sign-flip test of the mean, in brackets the smallest p that this number of pairs allows."
)
BOOTSTRAP = "Δ has a t-interval. With 6 pairs or more, a studentised bootstrap interval is given too."
ONE_PRETRAINING = (
    "Of these pre-trained models alone: another pre-training may reverse a difference, so none of them is tested. "
    "Intervals are of the mean over fine-tuning seeds, paired t, and not corrected: of twenty, one misses by chance."
)
OVER_TASKS = (
    "IQM: the mean of the middle half of all scores. P: how often a run beats one of the baseline of another seed, on "
    "a task drawn at random. Only the last column's interval, paired t, is valid with few seeds."
)


def result_tables(family: Family, difference: float | None = None, power: float = 0.8) -> list[Table]:
    """All tables of results that have rows, each followed by its details. For the last two see `seeds_table`."""

    def details(comparisons: Sequence[Comparison], name: str, result: str) -> list[Table]:
        return [differences_table(family, comparisons, name, result), seeds_table(comparisons, difference, power)]

    tables = [
        pretraining_table(family),
        *details(family.pretraining, "pretraining", "validation loss"),
        validation_sets_table(family),
        finetuning_table(family),
        *details(family.finetuning, "finetuning", "score"),
        one_pretraining_table(family),
        grid_table(family),
        tasks_table(family),
        transfer_table(family),
        *details(family.transfer, "transfer", "score"),
        evaluation_table(family),
        *details(family.evaluation, "evaluation", "loss"),
        zero_shot_table(family),
        *details(family.zero_shot, "zero-shot", "score"),
        tasks_table(family, zero_shot=True),
        stated_differences(family),
    ]
    return [table for table in tables if table.rows]


def differences_table(family: Family, comparisons: Sequence[Comparison], name: str, result: str) -> Table:
    """A row for each paired difference to the baseline."""
    where = [text("text")] if name == "evaluation" else [TASK] if result == "score" else []
    better = ", in points; above zero is better" if result == "score" else "; below zero is better"
    kind = {"pretraining": "Pre-training", "finetuning": "Fine-tuning"}.get(name, name.capitalize())
    title = f"{kind}: paired difference of {result} to {family.baseline}{better}"
    rows = [_difference(comparison) for comparison in comparisons if comparison.difference]
    return _differences(family, f"{name}-differences", title, [MODEL, *where, ACTIVATION], rows)


def stated_differences(family: Family) -> Table:
    """A row for each model, task and text of the comparisons that a study states, or a row saying why not."""
    rows = []
    for stated, comparisons in family.stated:
        for comparison in comparisons:
            rows.append({**_difference(comparison), "against": comparison.against})
        if not comparisons:
            reason = "no model has finished runs of both, so called and neither its baseline"
            rows.append({**stated.model_dump(), "difference": None, "_pairs": reason, "runs": ()})
    title = "Stated comparisons: paired differences; below zero is better for a loss (nats), above for a score (points)"
    columns = [
        text("model"),
        text("of", lambda row: row.get("_task") or row.get("text") or ("model" in row and "pre-training") or None),
        text("difference", lambda row: f"{row['activation']} − {row['against']}"),
    ]
    return _differences(family, "stated-differences", title, columns, rows)


def one_pretraining_table(family: Family) -> Table:
    """A row for each comparison on a task, and each mean over tasks, of models with a single pre-training seed."""
    comparisons = of_one_pretraining(family)
    tuned = [comparison for comparison in comparisons if comparison.cohort.measure == "finetune"]
    means = over_tasks([comparison for comparison in tuned if not comparison.against], unit=dict)
    baselines = {mean.model: mean.label for mean in means if mean.mean_difference is None}
    rows = []
    for comparison in comparisons:
        against = comparison.partner.label if comparison.partner else None
        rows.append({**place(comparison), "against": against, "_of": (comparison.value, comparison.difference)})
    for mean in means:
        where = {"model": mean.model, "tasks": mean.tasks, "_task": f"mean of {len(mean.tasks)}"}
        against = baselines.get(mean.model) if mean.mean_difference else None
        values = {"activation": mean.label, "runs": mean.runs, "against": against}
        rows.append({**where, **values, "_of": (mean.mean, mean.mean_difference)})
    for row in rows:  # these differences are not tested
        value, difference = row["_of"]
        row["score_percent"] = {"mean": value.mean, "sd": value.sd, "finetuning_seeds": value.seeds}
        keys = ("mean", "sd", "interval_95", "pairs", "dropped")
        row["difference"] = difference and {key: getattr(difference, key) for key in keys}
    columns = [
        MODEL,
        TASK,
        ACTIVATION,
        text("against"),
        number("fine-tuning seeds", "score_percent.finetuning_seeds"),
        number("score", "score_percent", SCORE),
        estimate("Δ [95 %]", "difference", "mean", SCORE_DIGITS, "+"),
        text("pairs", "difference", _pairs),
    ]
    title = "One pre-trained model each: score in percent, mean ± sd over fine-tuning seeds; higher is better"
    notes = [ONE_PRETRAINING, *_counted(tuned, means), *_missing(tuned, means)]
    return Table.of("one-pretraining", title, columns, rows, notes)


def tasks_table(family: Family, *, zero_shot: bool = False) -> Table:
    """A row for each activation and model with several tasks: interquartile mean, P of improvement, mean."""
    comparisons = family.zero_shot if zero_shot else family.finetuning
    variants = over_tasks(comparisons)
    rows = [
        {
            "model": variant.model,
            "activation": variant.label,
            "tasks": variant.tasks,
            "pretraining_seeds": variant.seeds,
            "mean": asdict(variant.mean),
            "interquartile_mean": variant.middle._asdict(),
            "interquartile_difference": variant.difference and variant.difference._asdict(),
            "probability_of_improvement": variant.improvement and variant.improvement._asdict(),
            "mean_difference": mean and {"value": mean.mean, "interval_95": mean.interval_95},
            "runs": variant.runs,
        }
        for variant in variants
        for mean in [variant.mean_difference]
    ]
    columns = [
        MODEL,
        ACTIVATION,
        number("tasks", show=lambda tasks: str(len(tasks))),
        number("seeds", "mean.seeds"),
        number("mean", show=SCORE),
        estimate("IQM [95 %]", "interquartile_mean", "value", SCORE_DIGITS),
        estimate(f"Δ IQM to {family.baseline} [95 %]", "interquartile_difference", "value", SCORE_DIGITS, "+"),
        estimate(f"P(better than {family.baseline}) [95 %]", "probability_of_improvement", "value", 2),
        estimate(f"Δ mean over tasks to {family.baseline} [95 %]", "mean_difference", "value", SCORE_DIGITS, "+"),
    ]
    name, title = "zero-shot-over-tasks", "Zero-shot over all tasks: headline scores in percent; higher is better"
    notes = [OVER_TASKS]
    if not zero_shot:
        name, title = "over-tasks", "Fine-tuning over all tasks: one number a task, in percent; higher is better"
        notes = [f"{note} Mean ± sd over pre-training seeds." for note in _counted(comparisons, variants)] + notes
    if any(len(variant.seeds) < ENOUGH_PAIRS for variant in variants):
        notes.append(f"Bootstrap intervals over fewer than {ENOUGH_PAIRS} seeds are too narrow, and are not given.")
    return Table.of(name, title, columns, rows, [*notes, *_missing(comparisons, variants)], detail=True)


def seeds_table(comparisons: Sequence[Comparison], difference: float | None, power: float) -> Table:
    """The smallest difference that the seeds of each comparison of one kind show, and the seeds that one needs.

    `difference` is the one to see; None means each comparison's own. Comparisons without a spread are left out; one
    of fewer than FEWEST_TO_PLAN pairs has no number of seeds.
    """
    rows = []
    for comparison in comparisons:
        measured = comparison.difference
        if measured is None or measured.sd is None or measured.mean is None:
            continue
        sd, pairs = measured.sd, measured.pairs
        target = abs(measured.mean) if difference is None else difference
        visible = smallest_visible(sd, pairs, power) if pairs >= ENOUGH_PAIRS else None
        seeds = seeds_needed(target, sd, pairs, power) if pairs >= FEWEST_TO_PLAN else None
        rows.append(
            {
                **place(comparison),
                "pairs": pairs,
                "sd": sd,
                "power": power,
                "visible": visible and dict(zip(("difference", "low", "high"), visible, strict=True)),
                "seeds_needed": seeds
                and {"difference": target, **dict(zip(("seeds", "low", "high"), seeds, strict=True))},
                "runs": comparison.variant.ids,
            }
        )
    on_task, on_text = (any(getattr(c.cohort, kind) is not None for c in comparisons) for kind in ("task", "text"))
    digits = SCORE_DIGITS if on_task else LOSS_DIGITS

    def visible_range(visible: Mapping[str, float]) -> str:
        return "{} [{} to {}]".format(*map(fixed(digits_for(visible.values(), digits)), visible.values()))

    columns = [
        MODEL,
        *([TASK] if on_task else []),
        *([text("text")] if on_text else []),
        ACTIVATION,
        number("pairs"),
        number("sd of differences", "sd", lambda sd: fixed(digits_for([sd], digits))(sd)),
        number("visible with these", "visible", visible_range),
        number(
            "seeds for the measured one" if difference is None else f"seeds for {difference:g}",
            "seeds_needed",
            seeds_range,
        ),
    ]
    notes = [
        f"Visible: the smallest true difference that these seeds detect in {100 * power:g} % of studies. It and the "
        "number of seeds are for the paired t-test at 5 %, before correction for many comparisons. In brackets: what "
        f"the measured spread allows (95 %). Fewer than {ENOUGH_PAIRS} seeds show nothing, and are never enough; the "
        f"spread of fewer than {FEWEST_TO_PLAN} is too uncertain to plan with."
    ]
    if difference is None:
        notes.append("The measured difference is itself uncertain: it is better to name one that would matter.")
    title = f"How many seeds it takes to see a difference, in {'points' if on_task else 'nats'}"
    name = f"{comparisons[0].cohort.measure}-seeds" if comparisons else ""
    return Table.of(name, title, columns, rows, notes, detail=True)


def seeds_range(needed: Mapping[str, int | None]) -> str:
    """34 [14 to 262]: the seeds needed, and the range that the uncertain spread allows; None is beyond all tried."""
    seeds, low, high = (
        f"> {MOST_SEEDS:,}" if needed[key] is None else f"{needed[key]:,}" for key in ("seeds", "low", "high")
    )
    return low if needed["low"] is None else f"{seeds} [{low} to {high}]"


def _difference(comparison: Comparison) -> dict[str, Any]:
    """The row of a difference."""
    assert comparison.difference is not None
    return {**place(comparison), "difference": asdict(comparison.difference)}


def _pairs(difference: Mapping[str, Any]) -> str:
    """6, or 3 (too few seeds, 1 dropped)."""
    caution = difference.get("caution", "" if difference["interval_95"] else "no interval")
    dropped = f"{difference['dropped']} dropped" if difference["dropped"] else ""
    remarks = ", ".join(filter(None, (caution, dropped)))
    return f"{difference['pairs']} ({remarks})" if remarks else str(difference["pairs"])


def _digits(row: Mapping[str, Any]) -> int:
    return SCORE_DIGITS if "task" in row else LOSS_DIGITS


def _differences(
    family: Family, name: str, title: str, names: Sequence[Column], rows: Sequence[Mapping[str, Any]]
) -> Table:
    """A table of differences; its notes say where a second interval disagrees, and how many runs have no partner."""
    compared = [(row, row["difference"]) for row in rows if row["difference"]]
    resampled = any(difference["bootstrap_interval_95"] for _, difference in compared)

    def change(row: Mapping[str, Any]) -> str | None:
        difference = row["difference"]
        return difference and shown_with(difference["mean"], difference["interval_95"], _digits(row), "+")

    def bootstrap(row: Mapping[str, Any]) -> str | None:
        ends = row["difference"] and row["difference"]["bootstrap_interval_95"]
        return ends and interval(ends, _digits(row))

    def permutation(difference: Mapping[str, Any]) -> str:
        p = difference["permutation_p"]
        return "–" if p is None else f"{p_value(p)} ({p_value(difference['least_permutation_p'])})"

    columns = [
        *names,
        number("Δ [95 %]", change),
        *([number("bootstrap [95 %]", bootstrap)] if resampled else []),
        estimate("d_z [95 %]", "difference", "d_z", 2, "+", interval="d_z_interval_95"),
        number("p", "difference.p_value", p_value),
        number(f"p, Holm of {family.tested}" if family.tested else "p, Holm", "difference.holm_p", p_value),
        number("permutation p (least)", "difference", permutation),
        text("pairs", lambda row: _pairs(row["difference"]) if row["difference"] else row["_pairs"]),
    ]
    notes = [D_Z, *([BOOTSTRAP] if resampled else [])]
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


def _counted(comparisons: Sequence[Comparison], variants: Sequence[OverTasks]) -> list[str]:
    """For every model, its tasks and the score that represents each task."""
    notes = []
    for model in dict.fromkeys(variant.model for variant in variants):
        tasks = {
            str(comparison.cohort.task): comparison for comparison in comparisons if comparison.cohort.name == model
        }
        sets = {task: list(comparison.variant.first.summary["scores"]) for task, comparison in tasks.items()}
        names = ", ".join(place(comparison)["_task"] for comparison in tasks.values())
        notes.append(f"{model}: over {names}. {how_counted(sets)}")
    return notes


def _missing(comparisons: Sequence[Comparison], variants: Sequence[OverTasks]) -> list[str]:
    """Names the variants that have no seed with all tasks."""
    models = {variant.model for variant in variants}
    missing = {(c.cohort.name, c.variant.label) for c in comparisons if c.cohort.name in models}
    missing -= {(variant.model, variant.label) for variant in variants}
    names = ", ".join(f"{model} {label}" for model, label in sorted(missing))
    return [f"Left out, without a seed that was run on all tasks: {names}."] if missing else []
