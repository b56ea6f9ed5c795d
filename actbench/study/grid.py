"""Grid search: chooses the best point of a grid from its tuning runs, which use a separate seed."""

from dataclasses import dataclass, replace
from pathlib import Path

from actbench.analysis.learning_rates import vertex_lr
from actbench.store import Run


@dataclass(frozen=True)
class Grid:
    """A grid's points: the folder of each point's tuning run, and its learning rate.

    `extensions` is the number of learning rates that may still be added. If `interpolates` is set, the chosen learning
    rate may lie between two points.
    """

    tuning_runs: tuple[Path, ...]
    lrs: tuple[float, ...]
    extensions: int = 0
    interpolates: bool = False

    @property
    def best(self) -> int | None:
        """The index of the point with the lowest validation loss; None until every run has finished or diverged."""
        runs = list(map(Run, self.tuning_runs))
        losses = {point: run.summary["validation_loss"] for point, run in enumerate(runs) if run.is_finished}
        ended = all(point in losses or run.diverged for point, run in enumerate(runs))
        return min(losses, key=lambda point: losses[point]) if ended and losses else None

    def next_lr(self) -> float | None:
        """Returns the next learning rate to add, one step beyond the best, if the best is at an end of the grid.

        Returns None if the grid needs no extension, or if `extensions` is used up. If every tuning run has diverged,
        the lowest learning rate counts as the best.
        """
        if not self.extensions:
            return None
        lrs = sorted(set(self.lrs))
        if self.best is not None:
            best = self.lrs[self.best]
        elif all(Run(folder).diverged for folder in self.tuning_runs):
            best = lrs[0]
        else:
            return None
        if lrs[0] < best < lrs[-1]:
            return None
        neighbour = lrs[1] if best == lrs[0] else lrs[-2]
        return float(f"{best * best / neighbour:.3g}")

    def with_point(self, lr: float, tuning_run: Path) -> Grid:
        """Returns the grid with one more learning rate, which uses up one extension."""
        tuning_runs = (*self.tuning_runs, tuning_run)
        return replace(self, tuning_runs=tuning_runs, lrs=(*self.lrs, lr), extensions=self.extensions - 1)

    def vertex(self) -> float | None:
        """Returns the interpolated learning rate; None without `interpolates`, or until the tuning runs have ended."""
        if not self.interpolates or self.best is None:
            return None
        losses = {}
        for lr, run in zip(self.lrs, map(Run, self.tuning_runs), strict=True):
            losses[lr] = run.summary["validation_loss"] if run.is_finished else None
        return vertex_lr(losses)
