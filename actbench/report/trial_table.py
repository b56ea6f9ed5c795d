"""The answer of `actbench try`: a small table for each model, with a verdict on each activation."""

from __future__ import annotations

from collections.abc import Sequence
from statistics import median
from typing import Any

from actbench.analysis.cohorts import grouped
from actbench.analysis.comparisons import Comparison, compare
from actbench.analysis.speedups import of_cohort
from actbench.analysis.statistics import Difference, seeds_needed
from actbench.report.numbers import count, fixed, join, plural, with_interval
from actbench.report.table import Table, number, text
from actbench.report.words import loss_verdict
from actbench.store import Run

DIGITS = 3


def results(runs: Sequence[Run], baseline: str) -> list[dict[str, Any]]:
    """A row for each model and activation, from the runs that are finished, as JSON data."""
    family = compare(runs, baseline)
    rows = []
    for of_model in grouped(family.pretraining, lambda comparison: comparison.cohort.name).values():
        speedups = of_cohort(of_model[0].cohort, baseline)
        sooner = {speedup.variant.label: speedup.ratio for speedup in speedups if speedup.spent == "tokens"}
        rows += [_row(comparison, sooner.get(comparison.variant.label), family.tested) for comparison in of_model]
    return rows


def _row(comparison: Comparison, times_fewer_tokens: float | None, tests: int) -> dict[str, Any]:
    variant, difference = comparison.variant, comparison.difference
    row: dict[str, Any] = {
        "model": comparison.cohort.name,
        "activation": variant.label,
        "loss": comparison.value.mean,
        "seeds": comparison.value.seeds,
        **{key: variant.first.summary.get(key) for key in ("tokens", "unigram_loss")},
        "parameters": variant.first.info["model"]["parameters"],
        "tokens_per_second": median(run.summary["tokens_per_second"] for run in variant.runs.values()),
        "runs": variant.ids,
    }
    if difference is None or difference.mean is None:
        return {**row, "verdict": "baseline" if comparison.is_baseline else "no pair"}
    row |= {"difference": difference.mean, "interval": difference.interval_95, "pairs": difference.pairs}
    return {**row, "times_fewer_tokens": times_fewer_tokens, "verdict": _verdict(difference, tests)}


def _verdict(difference: Difference, tests: int) -> str:
    assert difference.mean is not None
    if (verdict := loss_verdict(difference)) != "not shown" or not difference.sd:
        return verdict
    seeds = seeds_needed(difference.mean, difference.sd, difference.pairs, tests=tests)[0]
    return "not shown" if seeds is None else f"not shown; needs about {seeds} seeds"


def tables(rows: Sequence[dict[str, Any]], baseline: str, failed: Sequence[str] = ()) -> list[Table]:
    """The rows of `results` as a table for each model. The last one explains the columns."""
    columns = (
        text("activation"),
        number("loss", show=fixed(DIGITS)),
        number("Δ loss [95 %]", "_difference"),
        number("tokens/s", "_speed"),
        number(f"to {baseline}'s loss", "_sooner"),
        text("verdict"),
    )
    made = []
    for model, of_model in grouped(rows, lambda row: row["model"]).items():
        first = of_model[0]
        size = f"{count(first['parameters'])} parameters, {count(first['tokens'])} tokens"
        speed = first["tokens_per_second"] if first["verdict"] == "baseline" else None
        cells = [{**row, **_cells(row, speed)} for row in of_model]
        for row in cells:
            if "pairs" in row and not row["pairs"] == row["seeds"] == first["seeds"]:  # means of other seeds
                row.update(loss=None, verdict=f"{row['verdict']} ({plural(row['pairs'], 'pair')})")
        notes = _notes(rows, baseline, failed) if model == rows[-1]["model"] else []
        made.append(Table.of("try", f"{model}: {size}, {plural(first['seeds'], 'seed')}", columns, cells, notes))
    return made


def _notes(rows: Sequence[dict[str, Any]], baseline: str, failed: Sequence[str]) -> list[str]:
    unigram = rows[0]["unigram_loss"]
    notes = [
        "Loss: on held-out text, in nats a token."
        + (f" Word frequencies alone give {unigram:.2f}." if unigram else ""),
        f"Δ loss: the mean difference to {baseline} with the same seed, and its interval. Below 0 is better.",
        f"To {baseline}'s loss: the tokens that it took to reach {baseline}'s last loss, if it did with every seed.",
        "All had one learning rate. With each at its own best, the order may differ.",
    ]
    if any(row["verdict"].startswith("not shown") for row in rows):
        notes.append("Not shown: it may be chance, given how many comparisons there are.")
    if failed:
        notes.append(f"Failed and left out: {join(failed)}.")
    return notes


def _cells(row: dict[str, Any], baseline_speed: float | None) -> dict[str, str | None]:
    if "difference" not in row or not baseline_speed:
        return {"_speed": f"{row['tokens_per_second']:,.0f}"}
    ratio = row["times_fewer_tokens"]
    return {
        "_difference": with_interval(row["difference"], row["interval"], DIGITS, "+"),
        "_speed": f"{row['tokens_per_second'] / baseline_speed:.2f}x",
        "_sooner": None if ratio is None else f"{100 / ratio:.0f} % of tokens",
    }
