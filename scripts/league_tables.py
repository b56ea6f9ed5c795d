"""The league's differences, from results/record/league-long-runs.csv and the tests that its two studies state."""

from functools import cache

import pandas as pd
from study_tables import Pair, read_rows, stated, tested_together

from actbench.analysis.grids import GRID_SEED
from actbench.analysis.labels import MATCHED
from actbench.analysis.statistics import Difference

LEAGUE = "gpt-long"
NAMES = "model.activation.name"


def matched(name: str) -> str:
    """The label of a function at GELU's scale."""
    return f"{name} ({MATCHED})"


def checked_functions() -> list[str]:
    """The functions that are also compared with GELU at twice the width and with Muon."""
    return _functions(stated("league-long-checks")["experiments"][0])


@cache
def differences(model: str) -> dict[Pair, Difference]:
    """The stated differences in this model, each corrected within its family of tests."""
    study = stated("league-long" if model == LEAGUE else "league-long-checks")
    losses = _at_best_rates(model).pivot(index="seed", columns="activation", values="validation_loss")
    assert losses.notna().all(axis=None), f"a function lacks a seed in {model}"
    results: dict[Pair, Difference] = {}
    for pairs in _league_families(study) if model == LEAGUE else [_family_of_check(study)]:
        results |= {pair: finding.difference for pair, finding in tested_together(losses, pairs).items()}
    return results


def _functions(experiment: dict) -> list[str]:
    return [name for name in experiment["axes"][NAMES] if name != "gelu"]


def _stated_pairs(study: dict) -> list[Pair]:
    return [(pair["activation"], pair["against"]) for pair in study["comparisons"]]


def _league_families(study: dict) -> list[list[Pair]]:
    """As in the study's report: each claim alone, the other tests as written, and those at GELU's scale."""
    at_one_scale, at_both_scales = map(_functions, study["experiments"])
    claimed = [claim["activation"] for claim in study["claims"]]
    families = [[(name, "gelu")] for name in claimed]
    as_written = [(name, "gelu") for name in at_one_scale + at_both_scales if name not in claimed]
    families.append(as_written + _stated_pairs(study))
    families.append([(matched(name), "gelu") for name in at_both_scales])
    return families


def _family_of_check(study: dict) -> list[Pair]:
    return [(name, "gelu") for name in checked_functions()] + _stated_pairs(study)


@cache
def _at_best_rates(model: str) -> pd.DataFrame:
    """The model's paired runs, each at the rate that the tuning runs of its activation choose."""
    runs = read_rows("league-long-runs").query("model == @model")
    tuning, paired = runs[runs["seed"] == GRID_SEED], runs[runs["seed"] != GRID_SEED]
    best = {}
    for label in paired["activation"].unique():
        by_rate = tuning[tuning["activation"] == label].set_index("lr")["validation_loss"]
        best[label] = by_rate.idxmin()
        assert by_rate.index.min() < best[label] < by_rate.index.max(), f"{label}'s rate is at the end of its grid"
    return paired[paired["lr"] == paired["activation"].map(best)]
