"""The rows with which `make reproduce` ends, made by its own code from results/findings-*.csv."""

from pathlib import Path

import pandas as pd
import study_tables
from raft_tables import learned_curves

from actbench.analysis.claims import Claim, Finding, on_difference, on_shapes
from actbench.analysis.layer_shapes import layer_effect
from actbench.report.claims import ClaimRow, claim_row
from actbench.report.short_runs import Training
from actbench.study import Study, load_study

STUDY = "findings"


def rows() -> list[ClaimRow]:
    """A row for each claim, in the study's order."""
    study = load_study(Path(STUDY)).study
    return [claim_row(claim, [_finding(claim, study)], [_training(claim)]) for claim in study.claims]


def _finding(claim: Claim, study: Study) -> Finding:
    assert claim.model is not None and not claim.margin
    if claim.about == "shapes":
        return on_shapes(claim.model, layer_effect(learned_curves(STUDY, claim.model)))
    losses = study_tables.by_seed(STUDY, claim.model)
    difference = study_tables.tested_alone(losses, claim.activation, claim.against or study.baseline_of(claim.model))
    return on_difference(claim, claim.model, difference, (difference.p_value, difference.interval))


def _training(claim: Claim) -> Training:
    runs = pd.read_csv(study_tables.RESULTS / f"{STUDY}-runs.csv")
    run = runs[(runs["model"] == claim.model) & (runs["activation"] == claim.activation)].iloc[0]
    return Training(int(run["parameters"]), int(run["steps"]))
