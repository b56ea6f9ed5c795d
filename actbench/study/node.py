"""The pre-training runs of a study: those that it names, those that a grid chooses, and the baseline's shorter ones."""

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
    """One pre-training run, or a published checkpoint, and its follow-ups. A grid's tuning run is a plain node too.

    A plain node has one plan. The subclasses wait for tuning runs, which choose their plan.
    """

    plans: tuple[Plan | ImportPlan, ...]
    follow_ups: tuple[FollowUp, ...]

    @property
    def tuning_runs(self) -> tuple[Path, ...]:
        """The runs that must end before its plan is known."""
        return ()

    @property
    def best(self) -> int | None:
        """The point that they have chosen; None until they have."""
        return 0

    @property
    def shortens(self) -> "Node | None":
        """The node whose run it repeats on a smaller budget."""
        return None

    @property
    def all_plans(self) -> tuple[Plan | ImportPlan, ...]:
        """Every plan that it may train."""
        return self.plans

    @property
    def plan(self) -> Plan | ImportPlan:
        """The run's plan; the first point's plan while tuning runs are pending."""
        return self.plans[self.best or 0]

    @property
    def run(self) -> Run:
        """The run as it is now."""
        return Run(self.plan.folder)

    def has_run(self, run_id: str) -> bool:
        """Whether that is its run at any point of its grid."""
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
    """A run at the best point of a grid or, by the plan `at_vertex`, between its rates."""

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
    """A run whose learning rate is extrapolated from those that grids have chosen for its `smaller` models."""

    smaller: tuple[TunedNode, ...]
    has_rate: bool = False  # until then, its plan has the grid's first learning rate

    @property
    def tuning_runs(self) -> tuple[Path, ...]:
        return tuple(folder for node in self.smaller for folder in node.tuning_runs)

    @property
    def best(self) -> int | None:
        return 0 if self.has_rate else None


@dataclass(frozen=True)
class ShorterNode(Node):
    """The run of the node `full` on a smaller budget. It has a plan for each of that node's, and follows its choice."""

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
