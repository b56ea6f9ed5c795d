"""A sanity check of a metric: does it distinguish the baseline from a control (the same model, trained less)?

Two activations differ by far less than a model and its control do. So a metric that fails this check gives no verdict
on activations.
"""

from typing import NamedTuple

from actbench.analysis.quantities import BETTER, Quantity
from actbench.analysis.statistics import Difference
from actbench.analysis.verdicts import Policy


class ControlTest(NamedTuple):
    """A paired test of the control's result minus the baseline's, without correction for multiple comparisons.

    `model` is the control's recipe name.
    """

    model: str
    quantity: Quantity
    difference: Difference

    @property
    def is_passed(self) -> bool:
        """Whether the control is significantly worse or, if the metric has no better direction, just different."""
        verdict = self.difference.verdict(Policy(better=BETTER.get(self.quantity)))
        return verdict in ("worse", "lower", "higher")
