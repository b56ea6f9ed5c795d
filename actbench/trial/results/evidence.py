"""The documented import path of `Evidence`, the base class of a trial's rows."""

from actbench.analysis.trials import Evidence, Failures

__all__ = ["Evidence", "Failures"]
