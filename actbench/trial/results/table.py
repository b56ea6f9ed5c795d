"""The tables of `actbench try`: each activation as it is written and at GELU's scale, with a verdict."""

from collections.abc import Sequence

from actbench.activations.base import UNSCALED
from actbench.analysis.cohorts import grouped
from actbench.report.numbers import count, difference_cell, join, plural
from actbench.report.tables.table import Table, number, text
from actbench.trial.results.result import Result

DIGITS = 3
OPTIMIZERS = {"adamw": "AdamW", "muon": "Muon"}
AT_FIRST_LOOK = {"better": "ahead so far", "worse": "behind so far", "runs failed": "runs failed"}
WRITTEN, MATCHED = "as written", "at GELU's scale"


def tables(results: Sequence[Result], baseline: str, margin: float, failed: Sequence[str] = ()) -> list[Table]:
    """A table for each model. The last one explains the columns."""
    by_model = grouped(results, lambda result: result.model)
    columns = (text("activation"), number(WRITTEN), number(MATCHED), text("verdict"))
    made = []
    for model, of_model in by_model.items():
        notes = []
        if model == results[-1].model:
            notes += [*_notes(results, baseline, margin, failed), "All activations had the same learning rate."]
        rows = [_row(result, baseline) for result in of_model if not result.is_baseline]
        made.append(Table.of("try", _title(of_model[0]), columns, rows, notes))
    return made


def thorough_tables(results: Sequence[Result], baseline: str, margin: float, failed: Sequence[str] = ()) -> list[Table]:
    """One table for all settings of a thorough trial, by activation."""
    rows = []
    compared = [result for result in results if not result.is_baseline]
    for of_activation in grouped(compared, lambda result: result.text).values():
        rows.append({"setting": f"{of_activation[0].label}:", WRITTEN: "", MATCHED: "", "verdict": ""})
        rows += [{**_row(result, baseline), "setting": result.setting} for result in of_activation]
    columns = (text("setting"), number(WRITTEN), number(MATCHED), text("verdict"))
    rates = "In every setting each activation's learning rate was tuned with another seed. The report lists the rates."
    notes = [*_notes(results, baseline, margin, failed), rates]
    return [Table.of("try", f"Starting from {_title(results[0])}", columns, rows, notes)]


def lengths_tables(results: Sequence[Result], baseline: str, margin: float, failed: Sequence[str] = ()) -> list[Table]:
    """One table for the first look and the long runs, by activation. Only the long runs have verdicts."""
    first_look = results[0].setting
    rows = []
    compared = [result for result in results if not result.is_baseline]
    for of_activation in grouped(compared, lambda result: result.text).values():
        rows.append({"length": f"{of_activation[-1].label}:", WRITTEN: "", MATCHED: "", "verdict": ""})
        for result in of_activation:
            row = {**_row(result, baseline), "length": "long runs"}
            if result.setting == first_look:
                row |= {"length": "first look", "verdict": AT_FIRST_LOOK.get(result.written_verdict, "")}
            rows.append(row)
    columns = (text("length"), number(WRITTEN), number(MATCHED), text("verdict"))
    firsts = [of_setting[0] for of_setting in grouped(results, lambda result: result.setting).values()]
    lengths = join(f"{each.recipe.total_steps:,} steps {each.setting}" for each in firsts)
    scale = "GELU's scale is trained only where a difference needs explaining."
    notes = [f"Each model trains for {lengths}, at one learning rate. {scale}"]
    return [Table.of("try", _title(firsts[-1]), columns, rows, [*notes, *_notes(results, baseline, margin, failed)])]


def first_look_in_words(results: Sequence[Result], baseline: str) -> list[str]:
    """A line for each activation's short runs, and one on what they mean."""
    compared = [result for result in results if not result.is_baseline and not result.failures]
    lines = [f"first look: {each.label} minus {baseline} is {difference_cell(each.as_written)}" for each in compared]
    return [*lines, "a first look shows who starts fast, and signs often turn: the long runs give the verdict"]


def row_in_words(result: Result, baseline: str) -> str:
    """A result on one line."""
    row = _row(result, baseline)
    return f"{result.label} {row[WRITTEN]} {WRITTEN}, {row[MATCHED]} {MATCHED}: {row['verdict']}"


def _title(first: Result) -> str:
    run = first.variant.first
    size = f"{count(run.info['model']['parameters'])} parameters, {count(run.summary['tokens'])} tokens"
    training = f"{OPTIMIZERS[first.recipe.optimizer.kind]}, {plural(first.loss.seeds, 'seed')}"
    return f"{first.model}: {size}, {training}; {first.label}'s loss is {first.loss.mean:.3f}"


def _row(result: Result, baseline: str) -> dict[str, str]:
    matched = difference_cell(result.at_matched_scale)
    if result.is_baseline_in_disguise:
        matched = "the same function"
    elif result.is_unchanged_by_matching:
        matched = "the same runs"
    elif not result.is_scale_tested:
        matched = "not trained"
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
        f"Each number is the held-out loss minus {baseline}'s with the same seed, in nats per token, with a 95 % "
        "interval that is widened to agree with Holm's test of all rows. Below 0 is better."
        + (f" Word frequencies alone give a loss of {unigram:.2f}." if unigram else ""),
        f"At GELU's scale: f became c f(kx), as nonlinear and as large as GELU at the start{_constants(results)}.",
        f"Equivalent: the interval includes 0, and lies within the margin of ±{margin:g}. Inconclusive: it is wider.",
        "This compares losses at equal tokens: actbench bench step measures what a step costs.",
    ]
    caveats = {result.label: result.caveat for result in results if result.caveat}
    notes += [f"{label}: {caveat}." for label, caveat in caveats.items()]
    if failed:
        notes.append(f"Failed and left out: {join(failed)}.")
    return notes


def _constants(results: Sequence[Result]) -> str:
    """The constants of the first model, as in " (silu: c = 0.579, k = 1.72)"."""
    scaled = [result for result in results if result.model == results[0].model and result.scale != UNSCALED]
    constants = [f"{result.label}: c = {result.scale.output:.3g}, k = {result.scale.input:.3g}" for result in scaled]
    return f" ({'; '.join(constants)})" if constants else ""
