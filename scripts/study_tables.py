"""Helpers that read the CSV files in docs/results/record/ and test differences, and the tables of attention.md."""

from collections.abc import Mapping, Sequence
from functools import cache
from pathlib import Path

import pandas as pd

from actbench.analysis.compare import compare
from actbench.analysis.estimates import Estimate
from actbench.analysis.grids import GRID_SEED
from actbench.analysis.rows import LOSS, Comparison, Metric, Observation, Setup
from actbench.analysis.verdicts import MARGIN, in_words
from actbench.config.reading.resolve import read_chain
from actbench.report.numbers import difference_cell, digits_for, fixed
from actbench.report.tables.by_task import task_table

Scores = Mapping[str, Mapping[tuple[int, int], float]]  # by task, and then by (pre-training seed, fine-tuning seed)
Pair = tuple[str, str]  # the labels of an activation and of its baseline

RESULTS = Path(__file__).parents[1] / "docs" / "results" / "record"
ATTENTIONS = ("softmax", "based", "rebased")


def tables() -> dict[str, str]:
    """Returns the Markdown of each table after its first header cell, keyed by that cell."""
    return {"on recall": _recall(), "on text": _language()}


def read_rows(name: str) -> pd.DataFrame:
    """The rows of NAME.csv, as a copy that the caller may change."""
    return _parsed(name).copy()


@cache
def _parsed(name: str) -> pd.DataFrame:
    return pd.read_csv(RESULTS / f"{name}.csv", dtype={"train_size": str})


@cache
def read_study(study: str) -> dict:
    """Returns the parsed YAML file of a built-in study."""
    return read_chain(Path(study)).data


def by_seed(table: str, model: str, column: str = "validation_loss") -> pd.DataFrame:
    """Returns one model's `column`, with a row for each seed except the tuning seed, and a column per activation."""
    runs = read_rows(f"{table}-runs")
    runs = runs[(runs["model"] == model) & (runs["seed"] != GRID_SEED)]
    return runs.pivot(index="seed", columns="activation", values=column)


def results_of(follow_ups: pd.DataFrame, quantity: str = "score") -> Scores:
    """Converts the rows of downstream jobs, for one model and one activation, to `Scores`. Scores are in percent."""
    rows = follow_ups if "seed" in follow_ups else follow_ups.assign(seed=0)  # an evaluation has no seed of its own
    results: dict[str, dict[tuple[int, int], float]] = {}
    for (task, *seeds), value in rows.groupby(["task", "pretraining_seed", "seed"])[quantity].mean().items():
        results.setdefault(task, {})[tuple(seeds)] = 100 * value if quantity == "score" else value
    return results


def observed(label: str, scores: Scores, setup: Setup) -> list[Observation]:
    """Returns the observations of one activation, all of whose runs have finished."""
    observations = []
    for task, values in scores.items():
        for (seed, repeat), value in values.items():
            observations.append(
                Observation(setup=setup, activation=label, seed=seed, repeat=repeat, task=task, value=value)
            )
    return observations


def comparisons_on(
    results: Mapping[str, Scores],
    pairs: Sequence[Pair],
    metric: Metric = LOSS,
    margin: float = MARGIN,
    control: Comparison | None = None,
) -> dict[Pair, Comparison]:
    """Compares each pair of labels by the mean over their tasks, Holm-corrected as one family, as a study does."""
    observations, planned = [], []
    for pair in pairs:
        tasks = tuple(dict.fromkeys(task for label in pair for task in results[label]))
        setup = Setup(" minus ".join(pair), metric, tasks=tasks)
        observations += [each for label in pair for each in observed(label, results[label], setup)]
        planned.append(Comparison(setup, *pair, control=control))
    return dict(zip(pairs, compare(observations, planned, margin), strict=True))


def comparison_on_tasks(treatment: Scores, baseline: Scores, tasks: Sequence[str], metric: Metric = LOSS) -> Comparison:
    """Returns the comparison on the mean over these tasks, without correction for multiple comparisons."""
    sides = {"treatment": treatment, "baseline": baseline}
    results = {label: {task: side.get(task, {}) for task in tasks} for label, side in sides.items()}
    return comparisons_on(results, [("treatment", "baseline")], metric)["treatment", "baseline"]


def comparison_by_seed(treatment: Mapping[int, float], baseline: Mapping[int, float]) -> Comparison:
    """Returns the comparison for one value per seed, without correction for multiple comparisons."""
    first, second = ({"": {(seed, 0): value for seed, value in side.items()}} for side in (treatment, baseline))
    return comparison_on_tasks(first, second, [""])


def tested_together(losses: pd.DataFrame, pairs: list[Pair], margin: float = MARGIN) -> dict[Pair, Comparison]:
    """Applies `comparisons_on` to a table with a row for each seed, and a column for each label."""
    results = {label: {"": {(seed, 0): loss for seed, loss in losses[label].dropna().items()}} for label in losses}
    return comparisons_on(results, pairs, margin=margin)


def tested_alone(losses: pd.DataFrame, name: str, baseline: str) -> Comparison:
    """Returns the comparison for one pair of columns, without correction for multiple comparisons."""
    return tested_together(losses, [(name, baseline)])[name, baseline]


def markdown(headings: list[str], lines: list[list[str]]) -> str:
    """Returns a Markdown table without its first header cell, which the page supplies."""
    text = f"| {' | '.join(headings)} |\n|{'---|' * (1 + len(headings))}\n"
    return text + "".join(f"| {' | '.join(cells)} |\n" for cells in lines)


def scores_table(
    metric: Metric, headings: Mapping[str, str], rows: Mapping[str, Scores], comparisons: Sequence[Comparison]
) -> str:
    """Returns a table of scores by task as a study's report has it, without its first header cell."""
    sides = {label: observed(label, scores, Setup("", metric)) for label, scores in rows.items()}
    table = task_table(metric, headings, sides, comparisons, has_mean=len(headings) > 1)
    return table.to_markdown().partition("| activation ")[2]


def verdict(comparison: Comparison) -> str:
    """Returns the verdict as the manual words it."""
    return in_words(comparison.verdict, comparison.is_below_margin)


def _pair_table(losses: pd.DataFrame, pairs: list[Pair]) -> str:
    """Returns a table with a row for each pair, Holm-corrected as one family."""
    text = "| Δ loss (95% CI) | verdict |\n|---|---:|---|\n"
    for (name, baseline), comparison in tested_together(losses, pairs).items():
        text += f"| {name} minus {baseline} | {difference_cell(comparison)} | {verdict(comparison)} |\n"
    return text


def _recall() -> str:
    percent = 100 * by_seed("rebased", "recall-nano", "validation_accuracy")
    learning_rates = by_seed("rebased", "recall-nano", "lr")
    text = "| learning rate | mean accuracy, % | accuracy per seed, % |\n|---|---:|---:|---|\n"
    for name in ATTENTIONS:
        of_seeds = ", ".join(f"{accuracy:.0f}" for accuracy in percent[name])
        text += f"| {name} | {learning_rates[name].iloc[0]:g} | {percent[name].mean():.1f} | {of_seeds} |\n"
    return text


def _language() -> str:
    names = {"gelu": "softmax", "gelu (based attention)": "based", "gelu (rebased attention)": "rebased"}
    losses = by_seed("rebased", "language-pico").rename(columns=names)
    pairs = [("based", "softmax"), ("rebased", "softmax"), ("rebased", "based")]
    return _pair_table(losses, pairs)


def capped_cell(estimate: Comparison | Estimate, digits: int) -> str:
    """Formats a difference and its interval with `digits` decimals, or with one more if an end would look like zero."""
    interval = estimate.interval if isinstance(estimate, Comparison) else estimate.interval()
    assert estimate.mean is not None
    show = fixed(min(digits_for(interval or [estimate.mean], digits), digits + 1), "+")
    return show(estimate.mean) + (f" [{show(interval[0])}, {show(interval[1])}]" if interval else "")
