"""The tables of the study raft-length: whether RAF's gain in a BERT lasts, and whether its shapes differ by layer."""

import numpy as np
import pandas as pd
from costs import counts_of
from study_tables import RESULTS, by_seed, changes_to_gelu, difference_cell, tested_alone, verdict

from actbench.analysis.grids import GRID_SEED
from actbench.analysis.statistics import Difference

SHORT, LONG = "bert-femto-local", "bert-femto-long"
STEPS = {SHORT: 600, LONG: 4200}


def tables() -> dict[str, str]:
    """Each table without its first heading, by that heading."""
    return {"steps of `femto/bert-local`": _length()}


def _length() -> str:
    losses = {model: by_seed("raft-length", model) for model in STEPS}
    text = "| tokens a parameter | GELU's loss | RAF minus GELU [95 %] | verdict |\n|---:|---:|---:|---:|---|\n"
    for model, steps in STEPS.items():
        counts = counts_of("femto/bert-local", f"budget.steps={steps}")
        difference = tested_alone(losses[model], "raf", "gelu")
        cells = [f"{steps:,}", f"{counts['tokens'] / counts['parameters']:.2g}", f"{losses[model]['gelu'].mean():.3f}"]
        text += f"| {' | '.join([*cells, difference_cell(difference), verdict(difference)])} |\n"
    return text + f"| the change | | | {difference_cell(change_with_length())} | |\n"


def change_with_length() -> Difference:
    """RAF's difference to GELU in the long runs minus that in the short ones, paired by seed."""
    return changes_to_gelu(by_seed("raft-length", SHORT), by_seed("raft-length", LONG), ["raf"])["raf"]


def learned_curves(study: str, model: str) -> np.ndarray:
    """The functions of a model's layers at P points, for S seeds and L layers: (S, L, P)."""
    rows = pd.read_csv(RESULTS / f"{study}-curves.csv")
    rows = rows[(rows["model"] == model) & (rows["slot"] != "pooler") & (rows["pretraining_seed"] != GRID_SEED)]
    values = rows.sort_values(["pretraining_seed", "slot"]).loc[:, "-3.0":].to_numpy()
    return values.reshape(rows["pretraining_seed"].nunique(), rows["slot"].nunique(), -1)
