"""The choice among the points of a grid, which its tuning runs make on a separate seed."""

from dataclasses import dataclass, replace
from pathlib import Path

from actbench.analysis.rates import vertex_rate
from actbench.store import Run


@dataclass(frozen=True)
class Grid:
    """The folder of each point's tuning run, and its learning rate.

    `extensions` is the number of rates that may still be added. A grid that `interpolates` chooses between its rates.
    """

    tuning_runs: tuple[Path, ...]
    rates: tuple[float, ...]
    extensions: int = 0
    interpolates: bool = False

    @property
    def best(self) -> int | None:
        """The point whose tuning run has the lowest validation loss; None until all have one or have diverged."""
        runs = list(map(Run, self.tuning_runs))
        losses = {point: run.summary["validation_loss"] for point, run in enumerate(runs) if run.manifest is not None}
        ended = all(point in losses or run.diverged for point, run in enumerate(runs))
        return min(losses, key=lambda point: losses[point]) if ended and losses else None

    def next_rate(self) -> float | None:
        """The learning rate to add: a step beyond the best, if that is the lowest or the highest.

        Where every tuning run has diverged, the lowest counts as the best.
        """
        if not self.extensions:
            return None
        rates = sorted(set(self.rates))
        if self.best is not None:
            best = self.rates[self.best]
        elif all(Run(folder).diverged for folder in self.tuning_runs):
            best = rates[0]
        else:
            return None
        if rates[0] < best < rates[-1]:
            return None
        neighbour = rates[1] if best == rates[0] else rates[-2]
        return float(f"{best * best / neighbour:.3g}")

    def with_point(self, rate: float, tuning_run: Path) -> "Grid":
        """The grid after one of its extensions."""
        tuning_runs = (*self.tuning_runs, tuning_run)
        return replace(self, tuning_runs=tuning_runs, rates=(*self.rates, rate), extensions=self.extensions - 1)

    def vertex(self) -> float | None:
        """The rate that a grid which `interpolates` chooses, once its tuning runs have ended."""
        if not self.interpolates or self.best is None:
            return None
        losses = {}
        for rate, run in zip(self.rates, map(Run, self.tuning_runs), strict=True):
            losses[rate] = run.summary["validation_loss"] if run.manifest else None
        return vertex_rate(losses)
