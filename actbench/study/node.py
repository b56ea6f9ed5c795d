"""The pre-training runs of a study: listed in its file, chosen by a grid search, or shorter runs of the baseline."""

from dataclasses import dataclass, field
from pathlib import Path

from actbench.config.placement import short_name
from actbench.store import Run
from actbench.study.follow_ups import FollowUp
from actbench.study.grid import Grid, Search
from actbench.study.tasks import AnyPlan


@dataclass(frozen=True)
class Node:
    """A node of a study's job graph: one pre-training run or published checkpoint, with its downstream jobs.

    A plan is a resolved run configuration with its output folder. While the node waits for tuning runs, its plan is a
    stand-in with other learning rates. `Graph.extended` replaces it. A tuning run is a Node too.
    """

    plan: AnyPlan
    follow_ups: tuple[FollowUp, ...] = ()

    @property
    def searches(self) -> tuple[Search, ...]:
        """The grid searches that decide the node's plan."""
        return ()

    @property
    def tuning_runs(self) -> tuple[Path, ...]:
        """The folders of those searches' runs, as far as they are named."""
        return tuple(plan.folder for search in self.searches for plan in search.tried)

    @property
    def is_waiting(self) -> bool:
        """Whether the tuning runs have yet to decide the node's plan."""
        return any(search.lrs is None for search in self.searches)

    @property
    def shortens(self) -> Node | None:
        """The full-length node, if this node is a copy of it with a smaller budget."""
        return None

    @property
    def run(self) -> Run:
        """The node's run, in its current state."""
        return Run(self.plan.folder)

    @property
    def activation(self) -> str:
        return short_name(self.plan.recipe.model.activation_name)

    @property
    def model(self) -> str:
        return self.plan.recipe.name

    @property
    def parameters(self) -> int:
        return self.plan.model["parameters"]


@dataclass(frozen=True, kw_only=True)
class TunedNode(Node):
    """A run with the settings that a grid search chooses. `points` are the grid's points with the run's own seed."""

    points: tuple[AnyPlan, ...]
    grid: Grid
    search: Search = field(default_factory=Search)

    @property
    def searches(self) -> tuple[Search, ...]:
        return (self.search,)


@dataclass(frozen=True, kw_only=True)
class ExtrapolatedNode(Node):
    """A run whose learning rates are extrapolated from the tuned learning rates of the `smaller` models."""

    smaller: tuple[TunedNode, ...]

    @property
    def searches(self) -> tuple[Search, ...]:
        return tuple(node.search for node in self.smaller)


@dataclass(frozen=True, kw_only=True)
class ShorterNode(Node):
    """The run of the node `full`, repeated with a smaller budget."""

    full: Node

    @property
    def searches(self) -> tuple[Search, ...]:
        return self.full.searches

    @property
    def shortens(self) -> Node:
        return self.full
