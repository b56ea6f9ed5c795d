"""The pre-training runs of a study: listed in its file, chosen by a grid search, or shorter runs of the baseline."""

from dataclasses import dataclass
from pathlib import Path

from actbench.config.placement import short_name
from actbench.store import Run
from actbench.study.follow_ups import FollowUp
from actbench.study.grid import Grid
from actbench.training.hf.import_model import ImportPlan
from actbench.training.plan import Plan


@dataclass(frozen=True)
class Node:
    """A node of a study's job graph: one pre-training run or published checkpoint, with its downstream jobs.

    A plan is a resolved run configuration with its output folder. The base class has a single plan. In the subclasses,
    `plans` has one for each grid point, and tuning runs choose among them. A tuning run is a Node too.
    """

    plans: tuple[Plan | ImportPlan, ...]
    follow_ups: tuple[FollowUp, ...]

    @property
    def tuning_runs(self) -> tuple[Path, ...]:
        """The folders of the tuning runs that must end before the node's plan is known."""
        return ()

    @property
    def best(self) -> int | None:
        """The index of the chosen plan; None while the tuning runs have not decided it."""
        return 0

    @property
    def shortens(self) -> Node | None:
        """The full-length node, if this node is a copy of it with a smaller budget."""
        return None

    @property
    def all_plans(self) -> tuple[Plan | ImportPlan, ...]:
        """Every plan that the node may end up training."""
        return self.plans

    @property
    def plan(self) -> Plan | ImportPlan:
        """The run's plan. While tuning runs are pending, this is the plan of the first grid point."""
        return self.plans[self.best or 0]

    @property
    def run(self) -> Run:
        """The node's run, in its current state."""
        return Run(self.plan.folder)

    def has_run(self, run_id: str) -> bool:
        """Whether `run_id` belongs to one of the node's candidate plans."""
        return any(plan.folder.name == run_id for plan in self.all_plans)

    @property
    def activation(self) -> str:
        return short_name(self.plans[0].recipe.model.activation_name)

    @property
    def model(self) -> str:
        return self.plans[0].recipe.name

    @property
    def parameters(self) -> int:
        return self.plans[0].model["parameters"]


@dataclass(frozen=True)
class TunedNode(Node):
    """A run at the best point of a grid or, if `at_vertex` is set, at an interpolated learning rate."""

    grid: Grid
    at_vertex: Plan | ImportPlan | None = None

    @property
    def tuning_runs(self) -> tuple[Path, ...]:
        return self.grid.tuning_runs

    @property
    def best(self) -> int | None:
        return self.grid.best

    @property
    def all_plans(self) -> tuple[Plan | ImportPlan, ...]:
        return self.plans if self.at_vertex is None else (*self.plans, self.at_vertex)

    @property
    def plan(self) -> Plan | ImportPlan:
        return self.at_vertex or super().plan


@dataclass(frozen=True)
class ExtrapolatedNode(Node):
    """A run whose learning rate is extrapolated from the tuned learning rates of the `smaller` models."""

    smaller: tuple[TunedNode, ...]
    has_lr: bool = False  # while False, the plan has the grid's first learning rate as a placeholder

    @property
    def tuning_runs(self) -> tuple[Path, ...]:
        return tuple(folder for node in self.smaller for folder in node.tuning_runs)

    @property
    def best(self) -> int | None:
        return 0 if self.has_lr else None


@dataclass(frozen=True)
class ShorterNode(Node):
    """The run of the node `full`, repeated with a smaller budget.

    It has one plan for each plan of `full`, and uses the grid point that `full` uses.
    """

    full: Node

    @property
    def tuning_runs(self) -> tuple[Path, ...]:
        return self.full.tuning_runs

    @property
    def best(self) -> int | None:
        return self.full.best

    @property
    def shortens(self) -> Node:
        return self.full

    @property
    def plan(self) -> Plan | ImportPlan:
        folders = [plan.folder for plan in self.full.all_plans]
        return self.plans[folders.index(self.full.plan.folder)]
