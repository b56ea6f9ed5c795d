"""The tables of single studies in the manual, from the rows that collect.py has put into results/."""

from dataclasses import replace
from pathlib import Path

import pandas as pd

from actbench.analysis.exchange import Worth, in_tokens
from actbench.analysis.grids import GRID_SEED
from actbench.analysis.statistics import MARGIN, Difference, corrected, paired_difference
from actbench.analysis.verdicts import in_words
from actbench.config.placement import activation_in_label
from actbench.report.numbers import fixed

RESULTS = Path(__file__).parents[1] / "docs" / "results"
BESIDE_RAF = ["poly_relu", "poly_norm", "swiglu", "relu2"]  # in the study league-bert
FULL_STEPS, SHORTER_STEPS = 800, 533  # the budgets of the study exchange
CHECKED_STEPS = {"raf": 715, "poly_norm": 709}  # those of exchange-check
DEEP_PAIRS = [("raf", "gelu"), ("poly_norm", "gelu"), ("swiglu", "gelu"), ("poly_norm", "swiglu")]  # of league-deep
ATTENTIONS = ("softmax", "based", "rebased")


def tables() -> dict[str, str]:
    """Each table without its first heading, by that heading."""
    return {
        "in `femto/bert-local`": _to_gelu("league-bert", "bert-femto-local", [["raf"], BESIDE_RAF]),
        "in `nano/bert-local`": _to_gelu("raft-local", "bert-nano-local", [["raf"]]),
        "with six layers": _deep(),
        "after 800 steps": _worth(),
        "on recall": _recall(),
        "on text": _language(),
    }


def by_seed(table: str, model: str, column: str = "validation_loss") -> pd.DataFrame:
    """A row for each seed but the tuning seed, and a column for each activation."""
    runs = pd.read_csv(RESULTS / f"{table}-runs.csv")
    runs = runs[(runs["model"] == model) & (runs["seed"] != GRID_SEED)]
    return runs.pivot(index="seed", columns="activation", values=column)


def family(losses: pd.DataFrame, pairs: list[tuple[str, str]], margin: float | None = None) -> list[Difference]:
    """The difference of each activation to its partner, corrected as one family of tests.

    Without a margin, none is called level.
    """
    differences = corrected([paired_difference(dict(losses[name]), dict(losses[partner])) for name, partner in pairs])
    return [replace(difference, margin=margin) for difference in differences]


def tested_alone(losses: pd.DataFrame, name: str, partner: str, margin: float | None = None) -> Difference:
    """A difference that is corrected for no other test."""
    (difference,) = family(losses, [(name, partner)], margin)
    return difference


def changes_to_gelu(first: pd.DataFrame, second: pd.DataFrame, names: list[str]) -> dict[str, Difference]:
    """Each function's difference to GELU in the second setting minus that in the first, corrected together."""
    before, after = (losses.sub(losses["gelu"], axis="index") for losses in (first, second))
    changes = [paired_difference(dict(after[name]), dict(before[name])) for name in names]
    return dict(zip(names, corrected(changes), strict=True))


def difference_cell(difference: Difference, digits: int = 3) -> str:
    """A difference with its interval. An end that rounds to zero keeps its sign."""
    assert difference.mean is not None and difference.interval is not None
    mean, low, high = map(fixed(digits, "+"), (difference.mean, *difference.interval))
    return f"{mean} [{low}, {high}]"


def worth_cell(worth: Worth) -> str:
    """How many more tokens the baseline needs, in percent, with the interval."""
    assert worth.ratio and worth.at_least and worth.at_most
    ratio, low, high = (fixed(0)(100 * (value - 1)) for value in (worth.ratio, worth.at_least, worth.at_most))
    return f"{ratio} [{low}, {high}]"


def verdict(difference: Difference) -> str:
    """The verdict in the manual's words."""
    return in_words(difference.loss_verdict)


def verdict_cell(difference: Difference) -> str:
    """`difference_cell`, followed by the verdict."""
    return f"{difference_cell(difference)} {verdict(difference)}"


def _to_gelu(table: str, model: str, families: list[list[str]]) -> str:
    """Each function at its own best rate, the lowest loss first. `families` are the tests as the study states them."""
    losses = by_seed(table, model).rename(columns=activation_in_label)
    rates = by_seed(table, model, "lr").rename(columns=activation_in_label).iloc[0]
    cells = {"gelu": " | "}
    for names in families:
        for name, difference in zip(names, family(losses, [(name, "gelu") for name in names], MARGIN), strict=True):
            cells[name] = f"{difference_cell(difference)} | {verdict(difference)}"
    text = "| lr | loss | minus GELU's [95 %] | verdict |\n|---|---:|---:|---:|---|\n"
    for name, loss in losses.mean().sort_values().items():
        text += f"| {name} | {rates[name]:g} | {loss:.3f} | {cells[name]} |\n"
    return text


def _pair_row(title: str, difference: Difference) -> str:
    return f"| {title} | {difference_cell(difference)} | {verdict(difference)} |\n"


def _pair_table(losses: pd.DataFrame, pairs: list[tuple[str, str]], margin: float | None = None) -> str:
    """A row for each pair, as one family of tests."""
    text = "| Δ loss [95 %] | verdict |\n|---|---:|---|\n"
    for (name, partner), difference in zip(pairs, family(losses, pairs, margin), strict=True):
        text += _pair_row(f"{name} minus {partner}", difference)
    return text


def _deep() -> str:
    first_study = _pair_table(by_seed("league-deep", "gpt-deep"), DEEP_PAIRS, MARGIN)
    (second_test,) = family(by_seed("league-deep-raf", "gpt-deep"), [("raf", "gelu")], MARGIN)
    return first_study + _pair_row("raf minus gelu, on ten new seeds", second_test)


def _worth() -> str:
    full, shorter = by_seed("exchange", "gpt-femto"), by_seed("exchange", "gpt-femto-shorter")
    costs = shorter["gelu"] - full["gelu"]
    pairs = [(name, "gelu") for name in CHECKED_STEPS]
    checks = family(by_seed("exchange-check", "gpt-femto"), pairs)
    text = "| loss minus GELU's | more tokens, in % | steps in the check | loss then, minus GELU's after 800 |\n"
    text += "|---|---:|---:|---:|---:|\n"
    for (name, steps), difference, check in zip(CHECKED_STEPS.items(), family(full, pairs), checks, strict=True):
        worth = in_tokens(list(full["gelu"] - full[name]), list(costs), FULL_STEPS / SHORTER_STEPS, difference)
        cells = [name, difference_cell(difference), worth_cell(worth), str(steps), difference_cell(check)]
        text += f"| {' | '.join(cells)} |\n"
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
