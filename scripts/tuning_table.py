"""The check of tuned rates in statistics.md."""

import pandas as pd
from study_tables import RESULTS, difference_cell

from actbench.analysis.grids import GRID_SEED
from actbench.analysis.statistics import paired_difference


def tables() -> dict[str, str]:
    """Each table without its first heading, by that heading."""
    return {"ReLU² trains at": _tuned_rates()}


def _tuned_rates() -> str:
    """One function against itself, tuned on two grids: the runs of benchmarks/vertex.py."""
    runs = pd.read_csv(RESULTS / "vertex-runs.csv", index_col="seed").drop(GRID_SEED)
    text = "| rate, first grid | second grid | second minus first [95 %] |\n|---|---:|---:|---:|\n"
    for choice, title in {"best": "the grid's best rate", "vertex": "the vertex"}.items():
        chosen = runs[runs["choice"] == choice]
        usual, shifted = (chosen[chosen["grid"] == grid] for grid in ("usual", "shifted"))
        difference = paired_difference(dict(shifted["validation_loss"]), dict(usual["validation_loss"]))
        text += f"| {title} | {usual['lr'].iloc[0]:g} | {shifted['lr'].iloc[0]:g} | {difference_cell(difference)} |\n"
    return text
