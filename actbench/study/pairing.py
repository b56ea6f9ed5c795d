"""Ensures that the runs which a study still has to train can be paired with its finished runs.

The runs of a pair must share their device and precision. The recipe alone does not guarantee that, because `auto`
depends on the machine.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import combinations

from actbench.analysis.cohorts import grouped
from actbench.analysis.labels import activation_label
from actbench.analysis.verdicts import FEWEST_SEEDS
from actbench.config import Recipe
from actbench.errors import BadInput, Problem
from actbench.messages import log
from actbench.store import Run
from actbench.study.follow_ups import FollowUp
from actbench.study.graph import Graph
from actbench.study.node import Node
from actbench.study.sketch import Sketch
from actbench.study.tasks import Task
from actbench.training.plan import Plan


def check_device(graph: Graph) -> None:
    """Raises BadInput if a model's remaining runs would train on another type of device than its finished runs."""
    plans = [plan for plan in _plans(graph) if plan.recipe.hardware.device == "auto"]
    compared = [plan for plan in plans if plan.folder.name not in graph.tuning_ids]
    for (model, _), model_plans in grouped(
        compared, lambda plan: (plan.recipe.name, plan.recipe.model.d_model)
    ).items():
        runs = [Run(plan.folder) for plan in model_plans]
        used = {run.info["hardware"]["device"] for run in runs if run.is_finished}
        here = model_plans[0].hardware.device
        if not used or here in used or all(run.is_finished or run.diverged for run in runs):
            continue
        there = min(used)
        message = f"{model} has finished runs from {there}, which cannot be paired with new runs on {here}"
        can_hide_gpu = (there, here) == ("cpu", "cuda")
        resume = "CUDA_VISIBLE_DEVICES=-1 continues on the CPU" if can_hide_gpu else "continue on that machine"
        raise BadInput(Problem(message, hint=f"{resume}; --set hardware.device={here} trains all runs again here"))


def warn_of_few_seeds(graph: Graph) -> None:
    """Warns if no model of the study has enough pairs for a verdict."""
    recipes = [plan.recipe for plan in _plans(graph) if plan.folder.name not in graph.tuning_ids]
    if not recipes:
        log.warning("too few seeds for any verdict: a published model was pre-trained only once")
        return
    models = list(grouped(recipes, lambda recipe: recipe.name).values())
    # Without a second activation, a study may still compare ways to train or fine-tune the first.
    n_pairs = max(map(_n_pairs, models)) or len({recipe.seed for recipe in recipes})
    if n_pairs < FEWEST_SEEDS:
        problem = f"a verdict needs {FEWEST_SEEDS} paired pre-training seeds, and the study has {n_pairs}"
        log.warning(f"too few seeds for any verdict: {problem} (list more under axes.seed)")


def _n_pairs(recipes: Sequence[Recipe]) -> int:
    """Returns the largest number of seeds that any two activations of a model share."""
    by_label = grouped(recipes, lambda recipe: activation_label(recipe.model))
    seeds = [{recipe.seed for recipe in label_recipes} for label_recipes in by_label.values()]
    return max((len(first & second) for first, second in combinations(seeds, 2)), default=0)


class PrecisionReferences:
    """Finds an existing run of the same kind for each task, so that a resumed study keeps its original precision."""

    def __init__(self, graph: Graph):
        self._by_kind: dict[tuple[str, FollowUp | None], Run] = {}
        for node in graph.nodes:
            if node.is_waiting:
                continue
            model = _precision_key(node)
            self._offer(node.run, (model, None))
            for follow_up in node.follow_ups if node.run.is_finished else ():
                for run in graph.follow_up_runs(node, follow_up):
                    self._offer(run, (model, follow_up))

    def _offer(self, run: Run, kind: tuple[str, FollowUp | None]) -> None:
        """Remembers the first finished run of each kind or, failing that, the first run that has started."""
        earlier = self._by_kind.get(kind)
        if earlier is None or (run.is_finished and not earlier.is_finished):
            with suppress(BadInput):  # the run has not started
                if "hardware" in run.info:
                    self._by_kind[kind] = run

    def added_to(self, task: Task, node: Node) -> Task:
        """Returns the node's task with `partner` set to the run whose precision it must match, if there is one."""
        partner = self._by_kind.get((_precision_key(node), task.follow_up))
        return replace(task, partner=partner.id) if partner else task


def _precision_key(node: Node) -> str:
    """Returns the model's name, joined with the recipe settings that determine its precision on a given machine."""
    recipe = node.plan.recipe
    return f"{recipe.name} {recipe.model.d_model} {recipe.budget} {recipe.hardware}"


def _plans(graph: Graph) -> list[Plan | Sketch]:
    plans = [node.plan for node in graph.nodes]
    return [plan for plan in plans if isinstance(plan, Plan | Sketch)]
