"""The two measures that `try` shows beside the loss: units needed, and the largest input of a down projection."""

from collections.abc import Sequence
from pathlib import Path
from statistics import fmean
from typing import NamedTuple

from actbench.analysis.quantities import values_of
from actbench.errors import BadInput, RunFailed
from actbench.evaluation.evaluate import evaluate
from actbench.evaluation.inspection.measurements import BATCH_TOKENS, plan_analysis
from actbench.messages import muted
from actbench.store import FINDINGS
from actbench.store.findings import UnitsFindings
from actbench.trial.results.result import Result

FOLDER = "units"  # of the analyses, within the trial's own: they are no runs that the user has asked for


class Units(NamedTuple):
    """Means over an activation's seeds. `width` is the number of units in a block."""

    percent_needed: float
    width: float
    largest_input: float

    def __str__(self) -> str:
        return f"{self.percent_needed:.0f} % ({self.percent_needed * self.width / 100:.0f} of {self.width:.0f})"


def measure_units(results: Sequence[Result], folder: Path) -> dict[str, Units]:
    """Measures these rows' runs, and returns the means by label. A model without such units is left out."""
    measured = {}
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
        slots = analyses[0].read(FINDINGS, UnitsFindings)["slots"].values()
        measured[result.label] = Units(
            percent_needed=fmean(each["units_needed"] for each in values),
            width=fmean(slot["units"] for slot in slots),
            largest_input=fmean(each["largest_input"] for each in values),
        )
    return measured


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
    return lines
