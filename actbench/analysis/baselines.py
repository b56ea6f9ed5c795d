"""Chooses each model's baseline. The models of one study may have different baselines."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from actbench.analysis.cohorts import grouped
from actbench.config.placement import short_name
from actbench.store import Run

USUAL = ("gelu", "swiglu")


@dataclass(frozen=True)
class Baselines:
    """The default baseline (`usual`), and the baselines of individual models by recipe name."""

    usual: str
    by_model: Mapping[str, str]

    def __str__(self) -> str:
        """Returns the generic word for headings that cover all models."""
        return "baseline"


Baseline = str | Baselines


def baseline_of(run: Run, baseline: Baseline) -> str:
    return baseline if isinstance(baseline, str) else baseline.by_model.get(run.recipe.name, baseline.usual)


def default_baseline(runs: Sequence[Run]) -> Baseline:
    """Returns the baseline to use if the user names none.

    For each model with several activations, it is GELU if present, else SwiGLU, else the activation trained first.
    """
    by_model = {}
    oldest_first = sorted(runs, key=lambda run: (run.info["created"], run.id))
    for model, of_model in grouped(oldest_first, lambda run: run.recipe.name).items():
        names = list(dict.fromkeys(short_name(run.activation) for run in of_model))
        if len(names) > 1:
            by_model[model] = next((name for name in USUAL if name in names), names[0])
    names = list(dict.fromkeys(by_model.values())) or [USUAL[0]]
    return names[0] if len(names) == 1 else Baselines(USUAL[0], by_model)
