"""The two measures that `try` shows beside the loss: units needed, and the largest input of a down projection."""

from collections.abc import Sequence
from pathlib import Path
from statistics import fmean
from typing import NamedTuple

import torch

from actbench.analysis.quantities import values_of
from actbench.errors import BadInput, RunFailed
from actbench.evaluation.evaluate import evaluate
from actbench.evaluation.inspection.measurements import BATCH_TOKENS, plan_analysis
from actbench.evaluation.load import load
from actbench.messages import muted
from actbench.nn.build import activation_slots
from actbench.store import FINDINGS
from actbench.store.findings import UnitsFindings
from actbench.trial.results.result import Result

FOLDER = "units"  # of the analyses, within the trial's own: they are no runs that the user has asked for


class Units(NamedTuple):
    """Means over an activation's seeds. `width` is the number of units in a block.

    `largest_arguments` are the largest magnitudes of the activation's own inputs, in any layer and seed.
    """

    percent_needed: float
    width: float
    largest_input: float
    largest_arguments: list[float]
    equals_baseline: bool  # on such inputs, as a gate does whose bounds are never reached

    def __str__(self) -> str:
        return f"{self.percent_needed:.0f} % ({self.percent_needed * self.width / 100:.0f} of {self.width:.0f})"


def measure_units(results: Sequence[Result], folder: Path) -> dict[str, Units]:
    """Measures these rows' runs, and returns the means by label. A model without such units is left out."""
    measured = {}
    baseline = next((result for result in results if result.is_baseline), None)
    for result in results:
        sequences = max(1, BATCH_TOKENS // result.recipe.batch.length)
        runs = result.variant.runs.values()
        try:
            with muted():
                plans = [plan_analysis(run, "units", None, folder / FOLDER, sequences) for run in runs]
                analyses = list(evaluate(plans))
        except (BadInput, RunFailed):  # a whole block, or no held-out text; the verdict does not depend on this
            continue
        values = [values_of(analysis) for analysis in analyses]
        slots = [slot for analysis in analyses for slot in analysis.read(FINDINGS, UnitsFindings)["slots"].values()]
        limits = [max(each) for each in zip(*(slot["largest_arguments"] for slot in slots), strict=False)]
        measured[result.label] = Units(
            percent_needed=fmean(each["units_needed"] for each in values),
            width=fmean(slot["units"] for slot in slots),
            largest_input=fmean(each["largest_input"] for each in values),
            largest_arguments=limits,
            equals_baseline=baseline is not None and _are_equal_within(limits, result, baseline),
        )
    return measured


@torch.no_grad()
def _are_equal_within(limits: Sequence[float], *results: Result) -> bool:
    """Whether two trained models have the same gate in each layer, on gates and values up to these magnitudes."""
    if len(limits) != 2:
        return False
    with muted():
        first, second = (activation_slots(load(result.variant.first).eval()).values() for result in results)
    generator = torch.Generator().manual_seed(0)
    for mine, theirs in zip(first, second, strict=False):
        if not theirs.gated or mine.block_width != theirs.block_width:
            return False
        shape = (2, results[0].recipe.batch.length, mine.block_width or 1)
        inputs = [limit * (2 * torch.rand(shape, generator=generator) - 1) for limit in limits]
        if not torch.allclose(mine(*map(torch.clone, inputs)), theirs(*inputs), atol=1e-5):
            return False
    return True


def units_lines(measured: dict[str, Units], baseline: str) -> list[str]:
    """A line for each activation, beside the baseline."""
    if baseline not in measured:
        return []
    lines = []
    for label, units in measured.items():
        if label != baseline:
            needed = f"{label} needs {units} of its units, {baseline} {measured[baseline]}"
            largest = f"{units.largest_input:.1f} against {measured[baseline].largest_input:.1f}"
            lines.append(f"{needed}; largest input {largest}.")
            if units.equals_baseline:
                inputs = f"In the trained models, its inputs stay within ±{max(units.largest_arguments):.1f}"
                lines.append(f"{inputs}. There {label} equals {baseline}: a bound beyond that is never reached.")
    return lines
