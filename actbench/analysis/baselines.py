"""The baseline of each model, in a study whose models do not all have the same."""

from collections.abc import Mapping
from dataclasses import dataclass

from actbench.analysis.cohorts import Cohort


@dataclass(frozen=True)
class Baselines:
    """The usual baseline, and the exceptions by their recipe's name."""

    usual: str
    by_model: Mapping[str, str]

    def __str__(self) -> str:
        """Names them in a heading that is about all models."""
        return "baseline"


Baseline = str | Baselines


def baseline_in(cohort: Cohort, baseline: Baseline) -> str:
    """Returns the name or label of the cohort's baseline."""
    if isinstance(baseline, str):
        return baseline
    return baseline.by_model.get(cohort.variants[0].first.recipe.name, baseline.usual)
