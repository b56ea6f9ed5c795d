"""The ranking of activations: the pre-registered comparisons of the studies league-long and league-long-checks."""

from functools import cache

import pandas as pd
from study_tables import Pair, read_rows, read_study, tested_together

from actbench.analysis.grids import GRID_SEED
from actbench.analysis.labels import MATCHED
from actbench.analysis.rows import Comparison

RANKED_MODEL = "gpt-long"
NAMES = "model.activation.name"


def matched(name: str) -> str:
    """Returns the label of the scale-matched activation."""
    return f"{name} ({MATCHED})"


def checked_functions() -> list[str]:
    """Returns the activations that are also compared with GELU at twice the width, and with Muon."""
    return _functions(read_study("league-long-checks")["experiments"][0])


@cache
def differences(model: str) -> dict[Pair, Comparison]:
    """Returns the pre-registered differences in this model, each Holm-corrected within its family of comparisons."""
    study = read_study("league-long" if model == RANKED_MODEL else "league-long-checks")
    losses = _at_best_lr(model).pivot(index="seed", columns="activation", values="validation_loss")
    assert losses.notna().all(axis=None), f"an activation lacks a seed in {model}"
    results: dict[Pair, Comparison] = {}
    for pairs in _ranking_families(study) if model == RANKED_MODEL else [_family_of_check(study)]:
        results |= tested_together(losses, pairs)
    return results


def _functions(experiment: dict) -> list[str]:
    return [name for name in experiment["axes"][NAMES] if name != "gelu"]


def _stated_pairs(study: dict) -> list[Pair]:
    return [(pair["activation"], pair["against"]) for pair in study["comparisons"]]


def _ranking_families(study: dict) -> list[list[Pair]]:
    """Returns the report's families: one per claim, one for the other unscaled pairs, one for the scale-matched."""
    at_one_scale, at_both_scales = map(_functions, study["experiments"])
    claimed = [claim["activation"] for claim in study["claims"]]
    families = [[(name, "gelu")] for name in claimed]
    unscaled = [(name, "gelu") for name in at_one_scale + at_both_scales if name not in claimed]
    families.append(unscaled + _stated_pairs(study))
    families.append([(matched(name), "gelu") for name in at_both_scales])
    return families


def _family_of_check(study: dict) -> list[Pair]:
    return [(name, "gelu") for name in checked_functions()] + _stated_pairs(study)


@cache
def _at_best_lr(model: str) -> pd.DataFrame:
    """Returns the model's paired runs, at the learning rate that was best for their activation on the tuning seed."""
    runs = read_rows("league-long-runs").query("model == @model")
    tuning, paired = runs[runs["seed"] == GRID_SEED], runs[runs["seed"] != GRID_SEED]
    best = {}
    for label in paired["activation"].unique():
        by_lr = tuning[tuning["activation"] == label].set_index("lr")["validation_loss"]
        best[label] = by_lr.idxmin()
        assert by_lr.index.min() < best[label] < by_lr.index.max(), f"{label}: best learning rate at the grid's edge"
    return paired[paired["lr"] == paired["activation"].map(best)]
