"""The rows with which `make reproduce` ends, made by its own code from results/findings-*.csv."""

from pathlib import Path

import study_tables
from collected import Collected
from raft_tables import learned_curves

from actbench.analysis.claims import Claim, Finding, on_shapes
from actbench.analysis.layer_shapes import layer_effect
from actbench.report.claims import ClaimRow, claim_row

STUDY = "findings"


def rows() -> list[ClaimRow]:
    """A row for each claim, in the study's order."""
    runs = Collected(Path(STUDY), study_tables.RESULTS)
    return [claim_row(claim, [_finding(claim, runs)], [runs.training(claim)]) for claim in runs.study.claims]


def _finding(claim: Claim, runs: Collected) -> Finding:
    assert claim.model is not None
    if claim.about == "shapes":
        return on_shapes(claim.model, layer_effect(learned_curves(STUDY, claim.model)))
    return runs.finding(claim)
