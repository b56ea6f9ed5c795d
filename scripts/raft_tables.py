"""The table on whether RAF's gain in a BERT persists, and the learned functions for the test of their shapes."""

from typing import NamedTuple

import numpy as np
import pandas as pd
from costs import counts_of
from study_tables import by_seed, capped_cell, changes_to_gelu, tested_alone, verdict

from actbench.analysis.rows import Comparison
from actbench.report.numbers import difference_cell


class Lengths(NamedTuple):
    """A study that trains femto/bert-local, with the overrides `changes`, for two numbers of steps.

    `steps` maps the name of each model to its steps, with the shorter training first.
    """

    study: str
    steps: dict[str, int]
    changes: tuple[str, ...] = ()

    def changes_of(self, model: str) -> list[str]:
        return [*self.changes, f"budget.steps={self.steps[model]}"]

    def change_with_length(self) -> Comparison:
        """Returns RAF's difference from GELU in the long runs minus that in the short runs, paired by seed."""
        short, long = (by_seed(self.study, model) for model in self.steps)
        return changes_to_gelu(short, long, ["raf"])["raf"]


LONG = "bert-femto-long"
BY_WIDTH = {
    64: Lengths("raft-length", {"bert-femto-local": 600, LONG: 4200}),
    32: Lengths("raft-narrow", {"bert-narrow": 1300, "bert-narrow-long": 5200}, ("model.d_model=32", "model.d_ff=128")),
}


def tables() -> dict[str, str]:
    """Returns the Markdown of each table after its first header cell, keyed by that cell."""
    head = "| steps | tokens per parameter | GELU's loss | RAF minus GELU (95% CI) | verdict |\n"
    rows = "".join(_rows(width, lengths) for width, lengths in BY_WIDTH.items())
    return {"BERT's width": f"{head}|---:|---:|---:|---:|---:|---|\n{rows}"}


def _rows(width: int, lengths: Lengths) -> str:
    text = ""
    for model, steps in lengths.steps.items():
        losses = by_seed(lengths.study, model)
        counts = counts_of("femto/bert-local", *lengths.changes_of(model))
        tokens_per_parameter = float(f"{counts['tokens'] / counts['parameters']:.2g}")
        comparison = tested_alone(losses, "raf", "gelu")
        cells = [str(width), f"{steps:,}", f"{tokens_per_parameter:g}", f"{losses['gelu'].mean():.3f}"]
        text += f"| {' | '.join([*cells, difference_cell(comparison), verdict(comparison)])} |\n"
    return text + f"| {width} | long minus short | | | {capped_cell(lengths.change_with_length(), 3)} | |\n"


def as_array(curves: pd.DataFrame) -> np.ndarray:
    """Returns the learned functions of a model as an array (S, L, P): S seeds, L layers, P points."""
    values = curves.sort_values(["pretraining_seed", "slot"]).loc[:, "-3.0":].to_numpy()
    return values.reshape(curves["pretraining_seed"].nunique(), curves["slot"].nunique(), -1)
