"""The two tables of comparisons: the tests of any differences, and the main table of a paper."""

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from statistics import fmean, median
from typing import Any

from actbench.analysis.cohorts import grouped
from actbench.analysis.exchange import token_equivalent
from actbench.analysis.results import Results
from actbench.analysis.rows import Comparison, Setup, finished, values_by_seed
from actbench.analysis.statistics import MAX_SEEDS, seeds_needed
from actbench.report.answers import VERDICT, comparison_facts, no_verdict_notes
from actbench.report.numbers import (
    Bold,
    difference_cell,
    digits_for,
    fixed,
    join,
    mean_sd,
    millions,
    p_value,
    plural,
)
from actbench.report.quantities import WORDINGS, measured, wording_of
from actbench.report.tables.table import Table, number, text
from actbench.report.tokens import times, worth_facts

MIN_PAIRS_TO_PLAN = 3  # with two pairs, the true standard deviation may be 32 times the measured one


def differences_table(
    comparisons: Sequence[Comparison], name: str = "differences", difference: float | None = None, power: float = 0.8
) -> Table:
    """Returns a row for each comparison. With `difference`, it says how many seeds would detect one of that size."""
    digits = {}  # by metric, so that a column has one number of decimals
    for metric, alike in grouped(comparisons, lambda each: each.setup.metric).items():
        digits[metric] = digits_for([end for each in alike for end in each.interval or ()], wording_of(metric).digits)
    rows = []
    for each in comparisons:
        row = {**comparison_facts(each), "_difference": difference_cell(each, digits[each.setup.metric])}
        if difference is not None and each.sd and each.pairs >= MIN_PAIRS_TO_PLAN:
            seeds, fewest, most = seeds_needed(difference, each.sd, each.pairs, power)
            row["seeds_needed"] = {"difference": difference, "seeds": seeds, "low": fewest, "high": most}
        rows.append(row)
    # A column that would repeat one value is left out, so that the table fits a terminal.
    varying = [key for key in ("model", "result", "against", "pairs") if len({row[key] for row in rows}) > 1]
    columns = [text(key) for key in ("model", "result", "activation", "against") if key in ("activation", *varying)]
    columns += [number("pairs")] if "pairs" in varying else []
    columns += [number("Δ (95% CI)", "_difference"), number("p", show=p_value), VERDICT]
    notes = [*correction_notes(comparisons), *no_verdict_notes(comparisons), *_identical_notes(comparisons)]
    if difference is not None:
        columns.append(number(f"seeds for {difference:g}", "seeds_needed", _seeds_cell))
        notes.append(
            f"Seeds: the pairs that a new study needs to detect that difference with {power:.0%} power, in one test at "
            f"the 5% level. The range follows from the 95% CI of the sd, which needs {MIN_PAIRS_TO_PLAN} pairs. Adding "
            "seeds to these runs and testing again would raise the rate of false positives."
        )
    return Table.of(name, _title(comparisons), columns, rows, notes, detail=True)


def correction_notes(comparisons: Sequence[Comparison]) -> list[str]:
    n_tests = max((each.tests for each in comparisons), default=1)
    if n_tests == 1:
        return []
    note = f"The intervals and p-values have Holm's correction, for families of up to {n_tests} comparisons."
    if claimed := dict.fromkeys(each.activation for each in comparisons if each.is_preregistered):
        note += f" A pre-registered claim is a family of its own: {join(claimed)}."
    return [note]


def main_table(results: Results) -> Table:
    """Returns a row for each model and activation: its validation loss, and its difference from the baseline."""
    comparisons = [each for each in results.pretraining if each.role == "baseline"]
    rows = [
        row for setup in results.sides if setup.is_pretraining for row in _rows_of_model(setup, comparisons, results)
    ]
    columns = [
        text("model"),
        text("activation"),
        number("parameters", show=millions),
        number("seeds"),
        number("loss", "_loss"),
        number("Δ (95% CI)", "_difference"),
        VERDICT,
        number("LR", "lr", "{:.3g}".format),
        number("ms/step", "_milliseconds"),
    ]
    if any("accuracy_percent" in row for row in rows):
        columns.append(number("recalled, %", "accuracy_percent", fixed(1)))
    notes = [*correction_notes(comparisons), *no_verdict_notes(comparisons), *_identical_notes(comparisons)]
    others = [each for each in comparisons if each.against != results.baselines[each.setup]]
    notes += dict.fromkeys(f"Δ of {each.activation} is relative to {each.against}." for each in others)
    if devices := {row["effective_speed_up"]["device"] for row in rows if "effective_speed_up" in row}:
        columns.append(number("effective speed-up (95% CI)", "_speed_up"))
        notes.append(
            "The effective speed-up is the ratio of tokens that the baseline needs to reach the same loss, times the "
            f"ratio of throughputs. Those come from alternating steps on {join(sorted(devices))}. The column "
            "ms/step comes from the training runs, so it also varies with the machine's load."
        )
    title = "Mean validation loss in nats, with the best in bold, and its paired difference Δ from the baseline"
    return Table.of("main", title, columns, rows, notes)


def _rows_of_model(setup: Setup, comparisons: Sequence[Comparison], results: Results) -> list[dict[str, Any]]:
    by_label = {each.activation: each for each in comparisons if each.setup == setup}
    digits = digits_for([end for each in by_label.values() for end in each.interval or ()], WORDINGS["loss"].digits)
    runs = results.finished_runs(setup)
    has_one_machine = len({run.speed_conditions for of_label in runs.values() for run in of_label}) == 1
    rows = []
    for label, side in results.sides[setup].items():
        row: dict[str, Any] = {"model": setup.model, "activation": label, "seeds": len(finished(side))}
        if comparison := by_label.get(label):
            row |= comparison_facts(comparison) | {"_difference": difference_cell(comparison, digits)}
            if worth := token_equivalent(comparison, results.shorter):
                row["worth"] = worth_facts(worth)
            if speed_up := results.speed_up(comparison):
                row |= {"effective_speed_up": asdict(speed_up), "_speed_up": times(speed_up)}
        elif label == results.baselines[setup]:
            row["_difference"] = "baseline"
        if label in runs:
            first, summaries = runs[label][0], [run.summary for run in runs[label]]
            loss = mean_sd(values_by_seed(side).values())
            seconds = first.recipe.tokens_per_step / median(summary["tokens_per_second"] for summary in summaries)
            row |= {
                "parameters": first.info["model"]["parameters"],
                "validation_loss": loss["mean"],
                "validation_loss_sd": loss["sd"],
                "lr": first.recipe.optimizer.lr,
                "seconds_per_step": seconds,
                "peak_memory_bytes": fmean(summary["peak_memory_bytes"] for summary in summaries),
                "runs": [run.id for run in runs[label]],
                "_loss": fixed(digits)(loss["mean"]),
                "_milliseconds": fixed(1)(1000 * seconds) if has_one_machine else None,
            }
            if "validation_accuracy" in first.summary:
                row["accuracy_percent"] = 100 * fmean(summary["validation_accuracy"] for summary in summaries)
        rows.append(row)
    # A loss that something other than the activation may explain is never marked as the best.
    fair = [
        row
        for row in rows
        if "_loss" in row and (row["activation"] not in by_label or by_label[row["activation"]].is_fair)
    ]
    if len(fair) > 1:
        best = min(fair, key=lambda row: row["validation_loss"])["_loss"]
        for row in fair:
            row["_loss"] = Bold(best) if row["_loss"] == best else row["_loss"]
    return rows


def _title(comparisons: Sequence[Comparison]) -> str:
    """Names the baseline, model, number of pairs and metric if all rows share them, and the better direction."""
    models, baselines = {each.setup.model for each in comparisons}, {each.against for each in comparisons}
    title = "Differences" if any(each.test == "welch" for each in comparisons) else "Paired differences"
    if len(baselines) == 1:
        title += f" from {min(baselines)}"
    if len(models) == 1 and min(models):
        title += f" in {min(models)}"
    if len({each.pairs for each in comparisons}) == 1 and comparisons[0].pairs:
        title += f", {plural(comparisons[0].pairs, 'pair')}"
    if len({measured(each.setup) for each in comparisons}) != 1:
        return f"{title}: below zero is better for a loss (nats), above zero for a score (points)"
    setup = comparisons[0].setup
    unit = f" ({setup.metric.unit})" if setup.metric.unit else ""
    better = {"lower": "; below zero is better", "higher": "; above zero is better", None: ""}[setup.metric.better]
    return f"{title}: {measured(setup)}{unit}{better}"


def _identical_notes(comparisons: Sequence[Comparison]) -> list[str]:
    """Different computations would differ at least by rounding, so equal losses mean the same function."""
    notes = []
    for each in comparisons:
        if each.setup.is_pretraining and each.pairs and not any(each.by_seed.values()):
            notes.append(
                f"{each.activation} has exactly the same loss as {each.against} in every pair, so the two computed the "
                "same function. If it bounds its values, the bound was never reached."
            )
    return list(dict.fromkeys(notes))


def _seeds_cell(needed: Mapping[str, int | None]) -> str:
    """Formats the seeds needed with their 95% CI, as in "34 [14 to 262]". None means more than MAX_SEEDS."""

    def show(seeds: int | None) -> str:
        return f"> {MAX_SEEDS:,}" if seeds is None else f"{seeds:,}"

    if needed["low"] is None:
        return show(None)
    return f"{show(needed['seeds'])} [{show(needed['low'])} to {show(needed['high'])}]"
