"""The tables of single studies in results.md, from the rows that collect.py has put into results/."""

from pathlib import Path

import pandas as pd

from actbench.analysis.grids import GRID_SEED
from actbench.analysis.statistics import Difference, corrected, paired_difference
from actbench.report.numbers import with_interval

RESULTS = Path(__file__).parent / "results"
RAF_VARIANTS = {  # by their labels in the study raft-coefficients
    "raf (lr=0.005, schedule=constant)": "as in the recipe: a constant rate, clipped with the weights",
    "raf (lr=0.005)": "with a rate that decays",
    "raf (clip_apart=True, lr=0.005, schedule=constant)": "clipped apart",
    "raf (outside=linear, range=[-8.0, 8.0])": "fitted to GELU on [−8, 8] instead of [−3, 3]",
    "raf (lr=0.005, schedule=constant, unfreeze_after=300)": "frozen for the first 300 of 900 steps",
    "raf (frozen=True, lr=0.005, schedule=constant)": "frozen",
}
ATTENTIONS = ("softmax", "based", "rebased")


def tables() -> dict[str, str]:
    """Each table without its first heading, by that heading."""
    return {
        "RAFT's claim in": _raft_claims(),
        "RAF in `nano/bert`": _raf_variants(),
        "on recall": _recall(),
        "on text": _language(),
    }


def _by_seed(table: str, model: str, column: str = "validation_loss") -> pd.DataFrame:
    """A row for each seed but the tuning seed, and a column for each activation."""
    runs = pd.read_csv(RESULTS / f"{table}-runs.csv")
    runs = runs[(runs["model"] == model) & (runs["seed"] != GRID_SEED)]
    return runs.pivot(index="seed", columns="activation", values=column)


def _family(losses: pd.DataFrame, pairs: list[tuple[str, str]]) -> list[Difference]:
    """The difference of each activation to its partner, corrected as one family of tests."""
    return corrected([paired_difference(dict(losses[name]), dict(losses[partner])) for name, partner in pairs])


def loss_cell(difference: Difference) -> str:
    """A difference in nats, with its interval."""
    return with_interval(difference.mean, difference.interval, 3, "+")


def _raft_claims() -> str:
    """Each study has stated the claim in advance, so each is tested alone."""
    studies = [
        ("`nano/bert`", "raft-claim", _by_seed("raft-claim", "bert-nano"), "raf"),
        ("the same, trained as in RAFT's code", "raft", _by_seed("raft-nano", "raft-bert-nano"), "raf (pooler raf)"),
    ]
    text = "| study | seeds | GELU's loss | RAF minus GELU [95 %] | verdict |\n|---|---|---|---:|---:|---|\n"
    for title, study, losses, raf in studies:
        (difference,) = _family(losses, [(raf, "gelu")])
        seeds = f"{losses.index.min()} to {losses.index.max()}"
        cells = [
            title,
            f"`{study}`",
            seeds,
            f"{losses['gelu'].mean():.3f}",
            loss_cell(difference),
            difference.loss_verdict,
        ]
        text += f"| {' | '.join(cells)} |\n"
    return text


def _raf_variants() -> str:
    losses = _by_seed("raft-coefficients", "bert-nano")
    text = "| Δ loss to GELU [95 %, uncorrected] |\n|---|---:|\n"
    for label, title in RAF_VARIANTS.items():
        (difference,) = _family(losses, [(label, "gelu")])
        text += f"| {title} | {loss_cell(difference)} |\n"
    return text


def _recall() -> str:
    percent = 100 * _by_seed("rebased", "recall-nano", "validation_accuracy")
    rates = _by_seed("rebased", "recall-nano", "lr")
    text = "| lr | mean accuracy, % | each seed's |\n|---|---:|---:|---|\n"
    for name in ATTENTIONS:
        of_seeds = ", ".join(f"{accuracy:.0f}" for accuracy in percent[name])
        text += f"| {name} | {rates[name].iloc[0]:g} | {percent[name].mean():.1f} | {of_seeds} |\n"
    return text


def _language() -> str:
    names = {"gelu": "softmax", "gelu (based attention)": "based", "gelu (rebased attention)": "rebased"}
    losses = _by_seed("rebased", "language-pico").rename(columns=names)
    pairs = [("based", "softmax"), ("rebased", "softmax"), ("rebased", "based")]
    text = "| Δ loss [95 %] | verdict |\n|---|---:|---|\n"
    for (name, partner), difference in zip(pairs, _family(losses, pairs), strict=True):
        text += f"| {name} minus {partner} | {loss_cell(difference)} | {difference.loss_verdict} |\n"
    return text
