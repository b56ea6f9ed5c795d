"""The output of `actbench try`: a small table for each model, with a verdict on each activation."""

from collections.abc import Mapping, Sequence
from statistics import median
from typing import Any

from actbench.analysis.cohorts import grouped
from actbench.analysis.comparisons import Comparison, compare
from actbench.analysis.speedups import Speedup, token_speedups
from actbench.analysis.statistics import seeds_needed
from actbench.report.findings import loss_verdict
from actbench.report.numbers import count, fixed, join, plural, with_interval
from actbench.report.table import Table, number, text
from actbench.store import Run

DIGITS = 3


def results(runs: Sequence[Run], baseline: str) -> list[dict[str, Any]]:
    """A row for each model and activation, from the runs that are finished, as JSON data."""
    family = compare(runs, baseline)
    rows = []
    for cohort, comparisons in grouped(family.pretraining, lambda comparison: comparison.cohort).items():
        speedups = token_speedups(cohort, baseline)
        rows += [_row(comparison, speedups.get(comparison.variant), family.tested) for comparison in comparisons]
    return rows


def _row(comparison: Comparison, speedup: Speedup | None, tests: int) -> dict[str, Any]:
    variant, difference = comparison.variant, comparison.difference
    row: dict[str, Any] = {
        "model": comparison.cohort.name,
        "activation": variant.label,
        "loss": comparison.value.mean,
        "seeds": comparison.value.seeds,
        **{key: variant.first.summary.get(key) for key in ("tokens", "unigram_loss")},
        "parameters": variant.first.info["model"]["parameters"],
        "tokens_per_second": median(variant.summary_values("tokens_per_second")),
        "runs": variant.ids,
    }
    if difference is None or difference.mean is None:
        return {**row, "verdict": "baseline" if comparison.is_baseline else "no pair"}
    verdict = loss_verdict(difference)
    if verdict == "not shown" and difference.sd:
        seeds = seeds_needed(difference.mean, difference.sd, difference.pairs, tests=tests)[0]
        verdict += "" if seeds is None else f"; needs about {seeds} seeds"
    row |= {"difference": difference.mean, "interval": difference.interval_95, "pairs": difference.pairs}
    return {**row, "times_fewer_tokens": speedup and speedup.ratio, "verdict": verdict}


def tables(rows: Sequence[dict[str, Any]], baseline: str, failed: Sequence[str] = ()) -> list[Table]:
    """The rows of `results` as a table for each model. The last one explains the columns."""
    return [
        _table(of_model, baseline, _notes(rows, baseline, failed) if model == rows[-1]["model"] else [])
        for model, of_model in grouped(rows, lambda row: row["model"]).items()
    ]


def _table(rows: Sequence[dict[str, Any]], baseline: str, notes: Sequence[str]) -> Table:
    """One model's table. Its first row is the baseline's if any row has a difference."""
    first = rows[0]

    def speed(row: Mapping[str, Any]) -> str:
        tokens = row["tokens_per_second"]
        return f"{tokens / first['tokens_per_second']:.2f}x" if "difference" in row else f"{tokens:,.0f}"

    def comparable(row: dict[str, Any]) -> dict[str, Any]:
        """Hides the mean loss if its seeds differ from the baseline's."""
        if "pairs" not in row or row["pairs"] == row["seeds"] == first["seeds"]:
            return row
        return {**row, "loss": None, "verdict": f"{row['verdict']} ({plural(row['pairs'], 'pair')})"}

    columns = (
        text("activation"),
        number("loss", show=fixed(DIGITS)),
        number("Δ loss [95 %]", lambda row: with_interval(row.get("difference"), row.get("interval"), DIGITS, "+")),
        number("tokens/s", speed),
        number(f"to {baseline}'s loss", "times_fewer_tokens", lambda ratio: f"{100 / ratio:.0f} % of tokens"),
        text("verdict"),
    )
    size = f"{count(first['parameters'])} parameters, {count(first['tokens'])} tokens, {plural(first['seeds'], 'seed')}"
    return Table.of("try", f"{first['model']}: {size}", columns, map(comparable, rows), notes)


def _notes(rows: Sequence[dict[str, Any]], baseline: str, failed: Sequence[str]) -> list[str]:
    unigram = rows[0]["unigram_loss"]
    notes = [
        "Loss: on held-out text, in nats per token."
        + (f" Word frequencies alone give {unigram:.2f}." if unigram else ""),
        f"Δ loss: the mean difference to {baseline} with the same seed, and its interval. Below 0 is better.",
        f"To {baseline}'s loss: the tokens that it took to reach {baseline}'s last loss, if it did with every seed.",
        "All activations used the same learning rate. Tuning it for each may change their order.",
    ]
    if any(row["verdict"].startswith("not shown") for row in rows):
        notes.append("Not shown: it may be chance, given how many comparisons there are.")
    if failed:
        notes.append(f"Failed and left out: {join(failed)}.")
    return notes
