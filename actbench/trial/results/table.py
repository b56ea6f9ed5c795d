"""The tables of `actbench try`: each activation's unscaled and scale-matched difference, with a verdict."""

from collections.abc import Sequence

from actbench.activations.base import UNSCALED
from actbench.analysis.cohorts import grouped
from actbench.report.numbers import count, difference_cell, join, plural
from actbench.report.tables.table import Table, number, text
from actbench.trial.results.result import Result

DIGITS = 3
OPTIMIZERS = {"adamw": "AdamW", "muon": "Muon"}
SHORT_RUN_WORDS = {"better": "ahead so far", "worse": "behind so far", "runs failed": "runs failed"}
WRITTEN, MATCHED = "unscaled", "scale-matched"
RESULT_COLUMNS = (number(f"Δ {WRITTEN}", WRITTEN), number(f"Δ {MATCHED}", MATCHED), text("verdict"))


def tables(results: Sequence[Result], baseline: str, margin: float, failed: Sequence[str] = ()) -> list[Table]:
    """Returns a table for each model. The notes beneath the last table explain the columns."""
    by_model = grouped(results, lambda result: result.model)
    columns = (text("activation"), *RESULT_COLUMNS)
    model_tables = []
    for model, of_model in by_model.items():
        notes = []
        if model == results[-1].model:
            notes += [*_notes(results, baseline, margin, failed), "All activations had the same learning rate."]
        rows = [_row(result, baseline) for result in of_model if not result.is_baseline]
        model_tables.append(Table.of("try", _title(of_model[0]), columns, rows, notes))
    return model_tables


def thorough_tables(results: Sequence[Result], baseline: str, margin: float, failed: Sequence[str] = ()) -> list[Table]:
    """Returns one table for all settings of `--thorough`, grouped by activation."""
    rows = []
    compared = [result for result in results if not result.is_baseline]
    for of_activation in grouped(compared, lambda result: result.text).values():
        rows.append({"setting": f"{of_activation[0].label}:", WRITTEN: "", MATCHED: "", "verdict": ""})
        rows += [{**_row(result, baseline), "setting": result.setting} for result in of_activation]
    columns = (text("setting"), *RESULT_COLUMNS)
    tuning = "In every setting, each activation's learning rate was tuned on a separate seed. The report lists them."
    notes = [*_notes(results, baseline, margin, failed), tuning]
    return [Table.of("try", f"The base setting is {_title(results[0])}", columns, rows, notes)]


def lengths_tables(results: Sequence[Result], baseline: str, margin: float, failed: Sequence[str] = ()) -> list[Table]:
    """Returns one table for the short and the long runs, grouped by activation. Only long runs get verdicts."""
    short_setting = results[0].setting
    rows = []
    compared = [result for result in results if not result.is_baseline]
    for of_activation in grouped(compared, lambda result: result.text).values():
        rows.append({"length": f"{of_activation[-1].label}:", WRITTEN: "", MATCHED: "", "verdict": ""})
        for result in of_activation:
            row = {**_row(result, baseline), "length": "long runs"}
            if result.setting == short_setting:
                row |= {"length": "short runs", "verdict": SHORT_RUN_WORDS.get(result.written_verdict, "")}
            rows.append(row)
    columns = (text("length"), *RESULT_COLUMNS)
    firsts = [of_setting[0] for of_setting in grouped(results, lambda result: result.setting).values()]
    lengths = join(f"{each.recipe.total_steps:,} steps {each.setting}" for each in firsts)
    scale = "Scale-matched runs are normally trained only after a significant difference in the long runs."
    notes = [f"Each model trains for {lengths}, at the same learning rate. {scale}"]
    return [Table.of("try", _title(firsts[-1]), columns, rows, [*notes, *_notes(results, baseline, margin, failed)])]


def short_runs_in_words(results: Sequence[Result], baseline: str) -> list[str]:
    """Returns a line on each activation's short runs, and a caveat that they give no verdict."""
    compared = [result for result in results if not result.is_baseline and not result.failures]
    lines = [f"short runs: {each.label} minus {baseline} is {difference_cell(each.as_written)}" for each in compared]
    return [*lines, "early differences often fade or change sign, so the verdict comes from the long runs"]


def row_in_words(result: Result, baseline: str) -> str:
    """Formats a result as one line."""
    row = _row(result, baseline)
    return f"{result.label} {row[WRITTEN]} {WRITTEN}, {row[MATCHED]} {MATCHED}: {row['verdict']}"


def _title(first: Result) -> str:
    run = first.variant.first
    size = f"{count(run.info['model']['parameters'])} parameters, {count(run.summary['tokens'])} training tokens"
    training = f"{OPTIMIZERS[first.recipe.optimizer.kind]}, {plural(first.loss.seeds, 'seed')}"
    return f"{first.model}: {size}, {training}; {first.label}'s validation loss is {first.loss.mean:.3f}"


def _row(result: Result, baseline: str) -> dict[str, str]:
    matched = difference_cell(result.at_matched_scale)
    if result.is_baseline_in_disguise:
        matched = "same as baseline"
    elif result.is_unchanged_by_matching:
        matched = "same as unscaled"
    elif not result.is_scale_tested:
        matched = "not run"
    verdict = result.verdict(baseline)
    differences = (result.as_written, result.at_matched_scale)
    incomplete = [difference.pairs for difference in differences if difference and difference.dropped]
    if incomplete:
        verdict += f" ({plural(min(incomplete), 'pair')})"
    return {
        "activation": result.label,
        WRITTEN: difference_cell(result.as_written),
        MATCHED: matched,
        "verdict": verdict,
    }


def _notes(results: Sequence[Result], baseline: str, margin: float, failed: Sequence[str]) -> list[str]:
    unigram = results[0].variant.first.summary.get("unigram_loss")
    notes = [
        f"Δ is the validation loss minus {baseline}'s, paired by seed, in nats per token. Negative is better. Brackets "
        "give the 95% confidence interval (CI), adjusted for multiple comparisons (Holm)."
        + (f" For comparison, a unigram model has a loss of {unigram:.2f}." if unigram else ""),
        "Unscaled: the function f as you gave it. Scale-matched: c f(kx), with k and c chosen to match GELU's "
        f"nonlinearity and output RMS at initialisation{_constants(results)}.",
        f"Equivalent: the CI includes 0 and lies within the margin of ±{margin:g}. "
        "Inconclusive: the CI includes 0 and extends beyond the margin.",
        "Losses are compared at equal training tokens. To measure the time per step, use actbench bench step.",
    ]
    caveats = {result.label: result.caveat for result in results if result.caveat}
    notes += [f"{label}: {caveat}." for label, caveat in caveats.items()]
    if failed:
        notes.append(f"Failed and left out: {join(failed)}.")
    return notes


def _constants(results: Sequence[Result]) -> str:
    """Formats the scale-matching constants in the first model, as in " (silu: c = 0.579, k = 1.72)"."""
    scaled = [result for result in results if result.model == results[0].model and result.scale != UNSCALED]
    constants = [f"{result.label}: c = {result.scale.output:.3g}, k = {result.scale.input:.3g}" for result in scaled]
    return f" ({'; '.join(constants)})" if constants else ""
