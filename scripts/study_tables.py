"""Reads the rows in docs/results/record/, tests their differences, and writes the tables on attention."""

from collections.abc import Mapping, Sequence
from functools import cache
from pathlib import Path

import pandas as pd

from actbench.analysis.findings import Finding, Question, compare
from actbench.analysis.grids import GRID_SEED
from actbench.analysis.observations import LOSS, Metric, Obstacle, observed
from actbench.analysis.statistics import Difference
from actbench.analysis.task_means import Results
from actbench.analysis.verdicts import MARGIN, Policy, in_words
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


def findings_on(
    results: Mapping[str, Results],
    pairs: Sequence[Pair],
    metric: Metric = LOSS,
    margin: float = MARGIN,
    obstacle: Obstacle | None = None,
) -> dict[Pair, Finding]:
    """The findings on these pairs of labels, corrected as one family of tests, as a study's report has them."""
    observations = [each for label in results for each in observed(label, results[label], metric)]
    questions = [Question(*pair, obstacle=obstacle) for pair in pairs]
    return dict(zip(pairs, compare(observations, questions, Policy(margin=margin)), strict=True))


def finding_on_tasks(treatment: Results, baseline: Results, tasks: Sequence[str], metric: Metric = LOSS) -> Finding:
    """The finding on the mean over these tasks, corrected for no other test."""
    sides = {"treatment": treatment, "baseline": baseline}
    results = {label: {task: side.get(task, {}) for task in tasks} for label, side in sides.items()}
    return findings_on(results, [("treatment", "baseline")], metric)["treatment", "baseline"]


def finding_by_seed(treatment: Mapping[int, float], baseline: Mapping[int, float]) -> Finding:
    """Likewise for one value per seed."""
    first, second = ({"": {(seed, 0): value for seed, value in side.items()}} for side in (treatment, baseline))
    return finding_on_tasks(first, second, [""])


def tested_together(losses: pd.DataFrame, pairs: list[Pair], margin: float = MARGIN) -> dict[Pair, Finding]:
    """`findings_on` a table with a row for each seed, and a column for each label."""
    results = {label: {"": {(seed, 0): loss for seed, loss in losses[label].dropna().items()}} for label in losses}
    return findings_on(results, pairs, margin=margin)


def tested_alone(losses: pd.DataFrame, name: str, partner: str) -> Finding:
    """A finding that is corrected for no other test."""
    return tested_together(losses, [(name, partner)])[name, partner]


def changes_to_gelu(first: pd.DataFrame, second: pd.DataFrame, names: list[str]) -> dict[str, Difference]:
    """Each function's difference to GELU in the second setting minus that in the first, corrected together."""
    before, after = (losses.sub(losses["gelu"], axis="index") for losses in (first, second))
    both = after.add_suffix(" after").join(before.add_suffix(" before"))
    findings = tested_together(both, [(f"{name} after", f"{name} before") for name in names])
    return {name: finding.difference for name, finding in zip(names, findings.values(), strict=True)}


def markdown(headings: list[str], lines: list[list[str]]) -> str:
    """A table without its first heading, which stands in the page."""
    text = f"| {' | '.join(headings)} |\n|{'---|' * (1 + len(headings))}\n"
    return text + "".join(f"| {' | '.join(cells)} |\n" for cells in lines)


def verdict(finding: Finding) -> str:
    """The verdict in the manual's words."""
    return in_words(finding.verdict, finding.is_below_margin)


def _pair_table(losses: pd.DataFrame, pairs: list[Pair]) -> str:
    """A row for each pair, as one family of tests."""
    text = "| Δ loss [95 %] | verdict |\n|---|---:|---|\n"
    for (name, partner), finding in tested_together(losses, pairs).items():
        text += f"| {name} minus {partner} | {difference_cell(finding.difference)} | {verdict(finding)} |\n"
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
