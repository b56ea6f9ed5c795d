"""Reads the rows in docs/results/record/, tests their differences, and writes the tables on attention."""

from dataclasses import replace
from functools import cache
from pathlib import Path

import pandas as pd

from actbench.analysis.grids import GRID_SEED
from actbench.analysis.statistics import Difference, corrected, paired_difference
from actbench.analysis.task_means import Results
from actbench.analysis.verdicts import in_words
from actbench.config.reading.resolve import read_chain
from actbench.report.numbers import Rounded, difference_cell

Pair = tuple[str, str]  # the labels of an activation and of the one that it is compared with

RESULTS = Path(__file__).parents[1] / "docs" / "results" / "record"
ATTENTIONS = ("softmax", "based", "rebased")


def tables() -> dict[str, str]:
    """Each table without its first heading, by that heading."""
    return {"on recall": _recall(), "on text": _language()}


def read_rows(name: str) -> pd.DataFrame:
    """The rows of NAME.csv, as a copy that the caller may change."""
    return _parsed(name).copy()


@cache
def _parsed(name: str) -> pd.DataFrame:
    return pd.read_csv(RESULTS / f"{name}.csv", dtype={"train_size": str})


@cache
def stated(study: str) -> dict:
    """A shipped study's file, as data."""
    return read_chain(Path(study)).data


def by_seed(table: str, model: str, column: str = "validation_loss") -> pd.DataFrame:
    """A row for each seed but the tuning seed, and a column for each activation."""
    runs = read_rows(f"{table}-runs")
    runs = runs[(runs["model"] == model) & (runs["seed"] != GRID_SEED)]
    return runs.pivot(index="seed", columns="activation", values=column)


def results_of(follow_ups: pd.DataFrame, quantity: str = "score") -> Results:
    """The values of one model's follow-ups with one activation, as the analysis takes them. Scores are in percent."""
    rows = follow_ups if "seed" in follow_ups else follow_ups.assign(seed=0)  # an evaluation has none
    results: dict[str, dict[tuple[int, int], float]] = {}
    for (task, *seeds), value in rows.groupby(["task", "pretraining_seed", "seed"])[quantity].mean().items():
        results.setdefault(task, {})[tuple(seeds)] = 100 * value if quantity == "score" else value
    return results


def family(losses: pd.DataFrame, pairs: list[tuple[str, str]], margin: float | None = None) -> list[Difference]:
    """The difference of each activation to its partner, corrected as one family of tests.

    Without a margin, none is called level.
    """
    differences = corrected([paired_difference(dict(losses[name]), dict(losses[partner])) for name, partner in pairs])
    return [replace(difference, margin=margin) for difference in differences]


def tested_together(losses: pd.DataFrame, pairs: list[Pair], margin: float | None = None) -> dict[Pair, Difference]:
    """The differences of one family of tests, by their pairs."""
    return dict(zip(pairs, family(losses, pairs, margin), strict=True))


def tested_alone(losses: pd.DataFrame, name: str, partner: str, margin: float | None = None) -> Difference:
    """A difference that is corrected for no other test."""
    (difference,) = family(losses, [(name, partner)], margin)
    return difference


def changes_to_gelu(first: pd.DataFrame, second: pd.DataFrame, names: list[str]) -> dict[str, Difference]:
    """Each function's difference to GELU in the second setting minus that in the first, corrected together."""
    before, after = (losses.sub(losses["gelu"], axis="index") for losses in (first, second))
    changes = [paired_difference(dict(after[name]), dict(before[name])) for name in names]
    return dict(zip(names, corrected(changes), strict=True))


def markdown(headings: list[str], lines: list[list[str]]) -> str:
    """A table without its first heading, which stands in the page."""
    text = f"| {' | '.join(headings)} |\n|{'---|' * (1 + len(headings))}\n"
    return text + "".join(f"| {' | '.join(cells)} |\n" for cells in lines)


def verdict(difference: Difference) -> str:
    """The verdict in the manual's words."""
    return in_words(difference.loss_verdict)


def _pair_row(title: str, difference: Difference) -> str:
    return f"| {title} | {difference_cell(difference)} | {verdict(difference)} |\n"


def _pair_table(losses: pd.DataFrame, pairs: list[tuple[str, str]], margin: float | None = None) -> str:
    """A row for each pair, as one family of tests."""
    text = "| Δ loss [95 %] | verdict |\n|---|---:|---|\n"
    for (name, partner), difference in zip(pairs, family(losses, pairs, margin), strict=True):
        text += _pair_row(f"{name} minus {partner}", difference)
    return text


def _recall() -> str:
    percent = 100 * by_seed("rebased", "recall-nano", "validation_accuracy")
    rates = by_seed("rebased", "recall-nano", "lr")
    text = "| lr | mean accuracy, % | each seed's |\n|---|---:|---:|---|\n"
    for name in ATTENTIONS:
        of_seeds = ", ".join(f"{accuracy:.0f}" for accuracy in percent[name])
        text += f"| {name} | {rates[name].iloc[0]:g} | {percent[name].mean():.1f} | {of_seeds} |\n"
    return text


def _language() -> str:
    names = {"gelu": "softmax", "gelu (based attention)": "based", "gelu (rebased attention)": "rebased"}
    losses = by_seed("rebased", "language-pico").rename(columns=names)
    pairs = [("based", "softmax"), ("rebased", "softmax"), ("rebased", "based")]
    return _pair_table(losses, pairs)


def at_most(cell: str, digits: int) -> str:
    """A number or an interval with no more than so many decimals, for a table whose other cells have fewer."""
    if isinstance(cell, Rounded) and cell.digits > digits:
        return Rounded.of(cell.template, cell.numbers, cell.usual, digits, cell.sign)
    return cell
