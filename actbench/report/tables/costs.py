"""The tables of training cost: each activation's speed and memory, and when it reaches the baseline's final loss."""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace

from actbench.analysis.baselines import Baseline, baseline_in
from actbench.analysis.cohorts import Cohort, Variant, grouped
from actbench.analysis.comparisons import Comparison, ComparisonSet
from actbench.analysis.labels import label
from actbench.analysis.speedups import LossKind, Speedup, cohort_speedups, losses_at_equal_time
from actbench.errors import BadInput
from actbench.report.caveats import machine_caveats
from actbench.report.numbers import LOSS, MeanSd, count, duration, fixed, join, mean_sd, plural, with_interval
from actbench.report.tables.scores import ACTIVATION, MODEL, row_of
from actbench.report.tables.table import Table, number, text
from actbench.store import Run

UNITS = {"tokens": "tokens", "seconds": "seconds", "flops": "FLOPs"}
COST = (
    "Speed is the median over runs; memory and time are means. "
    "They were measured during the runs, which may have shared the machine, so they do not show which activation is "
    "faster; actbench bench measures that. Memory is the process's peak on a CPU, and torch's peak on a GPU. FLOPs "
    "count only matrix multiplications."
)
EQUAL_TIME = (
    "Equal time is the training time of the model's fastest activation. A slower activation has not finished its "
    "schedule by then, and its validation loss is interpolated. For a verdict at equal time, train with budget.minutes."
)
NOT_LOGGED = (
    "No loss logged yet: one run of the pair had not logged a loss at equal cost, so that difference excludes the pair."
)
AT_MOST = (
    "At most: some runs never reach that loss, or the baseline had already reached it at its first logged step. The "
    "ratio is an upper bound."
)
AT_LEAST = "At least: some runs had already reached that loss at their first logged step. The ratio is a lower bound."
UNBOUNDED = (
    "Unbounded: some pairs give only an upper bound on the ratio. Others give only a lower bound, because they had "
    "already reached that loss at their first logged step."
)


def cost_table(comparison_set: ComparisonSet) -> Table:
    """Returns a row for each activation and model, with the speed, memory and time of its pre-training runs."""
    rows = []
    for cohort, comparisons in grouped(comparison_set.pretraining, lambda comparison: comparison.cohort).items():
        try:
            seconds, losses = losses_at_equal_time(cohort)
        except BadInput:  # a damaged log; the table of speed-ups reports it
            seconds, losses = 0.0, {}
        for comparison in comparisons:
            at_equal_time = {"seconds": seconds, "validation_loss": losses.get(comparison.variant)}
            row = _cost_row(comparison, cohort.find_variant(comparison_set.baseline_of(cohort)))
            rows.append({**row, "at_equal_time": at_equal_time})
    columns = [
        MODEL,
        ACTIVATION,
        number("runs", "run_count"),
        number("tokens/s", "tokens_per_second.median", fixed(0)),
        number("peak memory (MB)", "peak_memory_bytes.mean", lambda value: fixed(0)(value / 1e6)),
        number(f"memory × {comparison_set.baseline}", "memory_ratio", fixed(3)),
        number("FLOPs per token", "flops_per_token", count),
        number("time per run", "seconds.mean", duration),
        number("loss at equal time", "at_equal_time.validation_loss", fixed(LOSS.digits)),
    ]
    return Table.of("cost", "Speed and memory of pre-training", columns, rows, [COST, EQUAL_TIME])


def _cost_row(comparison: Comparison, baseline: Variant | None) -> dict[str, object]:
    variant = comparison.variant
    speeds = [summary["tokens_per_second"] for summary in variant.summaries]
    return {
        **row_of(comparison),
        "run_count": len(variant.runs),
        "tokens_per_second": {**mean_sd(speeds), "median": variant.tokens_per_second},
        "speed_ratio": variant.tokens_per_second / baseline.tokens_per_second if baseline else None,
        "peak_memory_bytes": _memory(variant),
        "memory_ratio": _memory(variant)["mean"] / _memory(baseline)["mean"] if baseline else None,
        "flops_per_token": float(variant.first.info["model"]["flops_per_token"]),
        "seconds": mean_sd(summary["seconds"] for summary in variant.summaries),
    }


def _memory(variant: Variant) -> MeanSd:
    return mean_sd(summary["peak_memory_bytes"] for summary in variant.summaries)


def speedups_of_report(models: Sequence[Cohort], baseline: Baseline) -> Table:
    """Returns the table of speed-ups for all models that have a baseline run. The table may have no rows."""
    speedups: list[Speedup] = []
    unread = []
    for cohort in models:
        try:
            speedups += cohort_speedups(cohort, baseline_in(cohort, baseline))
        except BadInput as error:  # if a run is damaged, only its model is left out
            unread.append(f"Left out: {cohort.name}: {error}.")
    table = speedup_table(speedups, with_intervals=False)  # the report has corrected intervals elsewhere
    return replace(table, notes=(*table.notes, *unread), detail=True)


def speedup_table(
    speedups: Sequence[Speedup], kind: LossKind = "validation", runs: Sequence[Run] = (), with_intervals: bool = True
) -> Table:
    """Returns a row for each activation, model and kind of cost (tokens, seconds or FLOPs).

    The notes give caveats, and list the pre-training runs in `runs` that are not part of any pair.
    """
    baseline = " or ".join(dict.fromkeys(speedup.baseline.label for speedup in speedups))
    loss = "validation loss" if kind == "validation" else "smoothed training loss"
    difference = number(f"Δ loss to {baseline} at equal cost (95% CI)", "_difference")
    if not with_intervals:
        difference = number(f"Δ loss to {baseline} at equal cost", "loss_difference.mean", fixed(LOSS.digits, "+"))
    columns = [
        MODEL,
        ACTIVATION,
        text("cost", "spent", show=UNITS.__getitem__),
        number("pairs", "_pairs"),
        difference,
        number("reach its final loss", lambda row: f"{row['reached']} of {row['pairs']}"),
        number("crossing ratio (95% CI)", "_ratio"),
    ]
    notes = [
        f"Based on the {loss}, paired by seed. Equal cost: the highest cost that both runs of a pair reached. "
        f"Crossing ratio (PolyCom's speed-up): the cost at which {baseline} reaches its final loss and stays there, "
        "divided by the cost at which the activation does; geometric mean over seeds. Above 1 is faster. Confidence "
        "intervals are not corrected for multiple comparisons.",
        "A crossing is interpolated between logged losses, before the learning-rate schedule has ended. It therefore "
        "does not show how much shorter training could be, or which activation saves time. FLOPs count only matrix "
        "multiplications.",
        *machine_caveats(dict.fromkeys(speedup.cohort for speedup in speedups)),
        *_left_out(runs, speedups),
        *dict.fromkeys(f"{each.variant.label} has no ratio: {each.withheld}." for each in speedups if each.withheld),
    ]
    title = f"Crossing of loss curves: when each activation reaches {baseline}'s final loss"
    # Wall-clock time depends on the machine's other load, so those rows are only in the CSV and JSON.
    shown = [speedup for speedup in speedups if speedup.spent != "seconds" and not speedup.withheld]
    if with_intervals and any(speedup.difference.pairs < len(speedup.crossings) for speedup in shown):
        notes.append(NOT_LOGGED)
    if any(speedup.at_most is not None for speedup in shown):
        notes.append(AT_MOST)
    if any(speedup.at_least is not None for speedup in shown):
        notes.append(AT_LEAST)
    if any((speedup.ratio, speedup.at_most, speedup.at_least) == (None, None, None) for speedup in shown):
        notes.append(UNBOUNDED)
    table = Table.of("speedups", title, columns, map(_speedup_row, speedups), notes)
    return replace(
        table, rows=tuple(row for row in table.rows if row.values["spent"] != "seconds"), exported=table.rows
    )


def _left_out(runs: Sequence[Run], speedups: Sequence[Speedup]) -> Iterator[str]:
    paired = set()
    for speedup in speedups:
        for seed in speedup.crossings:
            paired |= {speedup.variant.runs[seed, 0].id, speedup.baseline.runs[seed, 0].id}
    others = [run for run in runs if run.measure == "pretrain" and run.id not in paired]
    for status, group in grouped(others, lambda run: run.status).items():
        names = Counter(f"{run.recipe.name} {label(run)}" for run in group)
        why = "not in a pair (other settings or seeds, or a newer run)" if status == "finished" else status
        yield f"Left out, {why}: {join(f'{name} ({n})' for name, n in names.items())}."


def _ratio(speedup: Speedup) -> str:
    if speedup.withheld:
        return "none"
    if speedup.at_most is not None:
        return f"at most {speedup.at_most:.3f}"
    if speedup.at_least is not None:
        return f"at least {speedup.at_least:.3f}"
    return "unbounded" if speedup.ratio is None else with_interval(speedup.ratio, speedup.interval, 3)


def _speedup_row(speedup: Speedup) -> dict[str, object]:
    pairs, difference = len(speedup.crossings), speedup.difference
    shown = with_interval(difference.mean, difference.interval_95, LOSS.digits, "+")
    if difference.pairs < pairs:
        remark = f"no loss logged yet in {pairs - difference.pairs} of {plural(pairs, 'pair')}"
        if difference.pairs and difference.caution not in ("", speedup.caution):
            remark += f", {difference.caution}"
        shown += f" ({remark})"

    def spent(exact: bool) -> dict[str, float | None]:
        by_seed = {}
        for seed, crossing in speedup.crossings.items():
            by_seed[str(seed)] = crossing.spent if crossing and crossing.exact == exact else None
        return by_seed

    return {
        "model": speedup.cohort.name,
        "activation": speedup.variant.label,
        "baseline": speedup.baseline.label,
        "spent": speedup.spent,
        "pairs": pairs,
        "loss_difference": {"mean": difference.mean, "interval_95": difference.interval_95, "pairs": difference.pairs},
        "reached": speedup.reached,
        "speedup": {
            "ratio": speedup.ratio,
            "interval_95": speedup.interval,
            "bootstrap_interval_95": speedup.bootstrap,
            "at_most": speedup.at_most,
            "at_least": speedup.at_least,
        },
        "spent_on_arrival": spent(exact=True),
        "spent_on_arrival_at_most": spent(exact=False),
        "runs": (*speedup.variant.ids, *speedup.baseline.ids),
        "_pairs": f"{pairs} ({speedup.caution})" if speedup.caution else str(pairs),
        "_difference": shown,
        "_ratio": _ratio(speedup),
    }
