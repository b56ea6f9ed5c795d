"""The test of a measure: can it tell the baseline from its control, the same model with less training?

Two activations differ by far less than those two do. So a measure that fails gives no verdict on activations.
"""

from typing import NamedTuple

from actbench.analysis.quantities import BETTER, Quantity
from actbench.analysis.statistics import Difference
from actbench.analysis.verdicts import Policy


class ControlTest(NamedTuple):
    """The control `model` minus the baseline, paired by seed and tested alone."""

    model: str
    quantity: Quantity
    difference: Difference

    @property
    def is_passed(self) -> bool:
        """Whether the control is significantly worse or, where no direction is better, different."""
        verdict = self.difference.verdict(Policy(better=BETTER.get(self.quantity)))
        return verdict in ("worse", "lower", "higher")
