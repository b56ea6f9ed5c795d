"""Two measurements that `try` shows beside the loss: active neurons (CETT) and max activation.

A *unit* is a hidden neuron of a feed-forward block, and a *slot* is an activation site, such as one layer.
"""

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

FOLDER = "units"  # holds the analyses inside the trial's folder, so that they are not listed among the user's runs
NEEDED = "Neurons needed per token, if zeroing the rest may raise perplexity by 1%"


class Units(NamedTuple):
    """An activation's share of active neurons and its max activation, averaged over seeds.

    `percent_needed` is the share of active neurons (CETT, at +1% perplexity), and `width` the number of neurons in a
    feed-forward block. `largest_input` is the max activation, at the down projection's input. `largest_arguments` are
    the largest magnitudes of the activation function's own inputs, over all layers and seeds.
    """

    percent_needed: float
    width: float
    largest_input: float
    largest_arguments: list[float]
    equals_baseline: bool  # for all inputs up to `largest_arguments`, as when a gate's clamp is never reached

    def __str__(self) -> str:
        return f"{self.percent_needed:.0f}% ({self.percent_needed * self.width / 100:.0f} of {self.width:.0f})"


def measure_units(results: Sequence[Result], folder: Path) -> dict[str, Units]:
    """Measures the runs of these results, and returns the means by label. Skips models that cannot be measured."""
    measured = {}
    baseline = next((result for result in results if result.is_baseline), None)
    for result in results:
        sequences = max(1, BATCH_TOKENS // result.recipe.batch.length)
        runs = result.variant.runs.values()
        try:
            with muted():
                plans = [plan_analysis(run, "units", None, folder / FOLDER, sequences) for run in runs]
                analyses = list(evaluate(plans))
        except BadInput, RunFailed:  # a custom block, or no validation data; the verdict does not need this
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
    """Whether two trained models' gated activations agree in every layer, for gates and values within `limits`."""
    if len(limits) != 2:
        return False
    with muted():
        first, second = (activation_slots(load(result.variant.first).eval()).values() for result in results)
    generator = torch.Generator().manual_seed(0)
    for activation, other in zip(first, second, strict=False):
        if not other.gated or activation.block_width != other.block_width:
            return False
        shape = (2, results[0].recipe.batch.length, activation.block_width or 1)
        inputs = [limit * (2 * torch.rand(shape, generator=generator) - 1) for limit in limits]
        if not torch.allclose(activation(*map(torch.clone, inputs)), other(*inputs), atol=1e-5):
            return False
    return True


def units_lines(measured: dict[str, Units], baseline: str) -> list[str]:
    """Returns a line for each activation that compares its measurements with the baseline's."""
    if baseline not in measured:
        return []
    lines = []
    for label, units in measured.items():
        if label != baseline:
            active = f"{label} {units}, {baseline} {measured[baseline]}"
            largest = f"{label} {units.largest_input:.1f}, {baseline} {measured[baseline].largest_input:.1f}"
            lines.append(f"{NEEDED}: {active}. Max activation: {largest}.")
            if units.equals_baseline:
                inputs = f"In the trained models, {label}'s inputs stay within ±{max(units.largest_arguments):.1f}"
                lines.append(f"{inputs}. In that range it equals {baseline}, so a bound beyond it is never reached.")
    return lines
