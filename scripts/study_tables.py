"""Helpers that read the CSV files in docs/results/record/ and test differences, and the tables of attention.md."""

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


def results_of(follow_ups: pd.DataFrame, quantity: str = "score") -> Results:
    """Converts the rows of downstream jobs, for one model and one activation, to `Results`. Scores are in percent."""
    rows = follow_ups if "seed" in follow_ups else follow_ups.assign(seed=0)  # an evaluation has no seed of its own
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
    """Returns the finding for each pair of labels, Holm-corrected as one family, as in a study's report."""
    observations = [each for label in results for each in observed(label, results[label], metric)]
    questions = [Question(*pair, obstacle=obstacle) for pair in pairs]
    return dict(zip(pairs, compare(observations, questions, Policy(margin=margin)), strict=True))


def finding_on_tasks(treatment: Results, baseline: Results, tasks: Sequence[str], metric: Metric = LOSS) -> Finding:
    """Returns the finding on the mean over these tasks, without correction for multiple comparisons."""
    sides = {"treatment": treatment, "baseline": baseline}
    results = {label: {task: side.get(task, {}) for task in tasks} for label, side in sides.items()}
    return findings_on(results, [("treatment", "baseline")], metric)["treatment", "baseline"]


def finding_by_seed(treatment: Mapping[int, float], baseline: Mapping[int, float]) -> Finding:
    """Returns the finding for one value per seed, without correction for multiple comparisons."""
    first, second = ({"": {(seed, 0): value for seed, value in side.items()}} for side in (treatment, baseline))
    return finding_on_tasks(first, second, [""])


def tested_together(losses: pd.DataFrame, pairs: list[Pair], margin: float = MARGIN) -> dict[Pair, Finding]:
    """Applies `findings_on` to a table with a row for each seed, and a column for each label."""
    results = {label: {"": {(seed, 0): loss for seed, loss in losses[label].dropna().items()}} for label in losses}
    return findings_on(results, pairs, margin=margin)


def tested_alone(losses: pd.DataFrame, name: str, baseline: str) -> Finding:
    """Returns the finding for one pair of columns, without correction for multiple comparisons."""
    return tested_together(losses, [(name, baseline)])[name, baseline]


def changes_to_gelu(first: pd.DataFrame, second: pd.DataFrame, names: list[str]) -> dict[str, Difference]:
    """Returns how each activation's difference from GELU changes from `first` to `second`, Holm-corrected."""
    before, after = (losses.sub(losses["gelu"], axis="index") for losses in (first, second))
    both = after.add_suffix(" after").join(before.add_suffix(" before"))
    findings = tested_together(both, [(f"{name} after", f"{name} before") for name in names])
    return {name: finding.difference for name, finding in zip(names, findings.values(), strict=True)}


def markdown(headings: list[str], lines: list[list[str]]) -> str:
    """Returns a Markdown table without its first header cell, which the page supplies."""
    text = f"| {' | '.join(headings)} |\n|{'---|' * (1 + len(headings))}\n"
    return text + "".join(f"| {' | '.join(cells)} |\n" for cells in lines)


def verdict(finding: Finding) -> str:
    """Returns the verdict as the manual words it."""
    return in_words(finding.verdict, finding.is_below_margin)


def _pair_table(losses: pd.DataFrame, pairs: list[Pair]) -> str:
    """Returns a table with a row for each pair, Holm-corrected as one family."""
    text = "| Δ loss (95% CI) | verdict |\n|---|---:|---|\n"
    for (name, baseline), finding in tested_together(losses, pairs).items():
        text += f"| {name} minus {baseline} | {difference_cell(finding.difference)} | {verdict(finding)} |\n"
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


def at_most(cell: str, digits: int) -> str:
    """Rounds a formatted number or interval to at most `digits` decimals, to match the table's other cells."""
    if isinstance(cell, Rounded) and cell.digits > digits:
        return Rounded.of(cell.template, cell.numbers, cell.usual, digits, cell.sign)
    return cell
