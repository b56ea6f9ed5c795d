"""Sees to it that the runs which a study still has to train can be paired with those that it has already.

A pair has one text, one device and one precision (`analysis.cohorts.setup`). A recipe alone fixes none of them: the
built-in text depends on the installed packages, and `auto` on the machine.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import combinations
from typing import Any, TypeVar

from actbench.analysis.cohorts import grouped
from actbench.analysis.labels import activation_label
from actbench.analysis.verdicts import ENOUGH_PAIRS
from actbench.config import Recipe
from actbench.data.corpus.builtin import how_to_restore
from actbench.errors import BadInput, Problem
from actbench.legacy.compat import listing_once
from actbench.messages import log
from actbench.report.numbers import plural
from actbench.store import Run
from actbench.study.follow_ups import FollowUp
from actbench.study.graph import Graph
from actbench.study.node import ExtrapolatedNode, Node, TunedNode
from actbench.study.selection import select
from actbench.study.tasks import Task
from actbench.training.plan import Plan

AnyNode = TypeVar("AnyNode", bound=Node)


def on_one_text(graph: Graph, only: Collection[str] = ()) -> Graph:
    """The study without its finished runs on another built-in text, where they would meet runs on this one.

    They stay if the part that `only` names has no others, so a finished study is found on any machine.
    """
    plans = [plan for plan in _plans(select(graph, only)) if plan.recipe.corpus.source == "builtin"]
    required = set()
    for text, on_text in grouped(plans, lambda plan: plan.tokens.hash).items():
        runs = [Run(plan.folder) for plan in on_text]
        texts = {run: run.info["data"]["hash"] if run.manifest else text for run in runs}
        if len(set(texts.values())) > 1:
            required.add(text)
            others = [run for run in runs if texts[run] != text]
            problem = f"{plural(len(others), 'finished run')}, such as {others[0].id}, had another built-in text"
            log.warning(f"{problem}: training again, since a pair needs one text ({how_to_restore(others[0])})")
    return _requiring(graph, frozenset(required)) if required else graph


@listing_once()
def _requiring(graph: Graph, texts: frozenset[str]) -> Graph:
    graph = replace(graph, required_texts=graph.required_texts | texts)
    moved = {plan.folder: graph.replanned(plan, plan.recipe) for node in graph.nodes for plan in node.plans}

    def with_moved_runs(node: AnyNode) -> AnyNode:
        changes: dict[str, Any] = {"plans": tuple(graph.replanned(plan, plan.recipe) for plan in node.plans)}
        if isinstance(node, TunedNode):
            tuning_runs = tuple(moved[folder].folder for folder in node.tuning_runs)
            changes |= {"grid": replace(node.grid, tuning_runs=tuning_runs), "at_vertex": None}
        if isinstance(node, ExtrapolatedNode):
            changes |= {"smaller": tuple(map(with_moved_runs, node.smaller)), "has_rate": False}
        return replace(node, **changes)

    return replace(graph, nodes=tuple(map(with_moved_runs, graph.nodes))).extended()


def check_device(graph: Graph) -> None:
    """Raises BadInput if this machine would train a model's missing runs on a device that its finished runs lack."""
    plans = [plan for plan in _plans(graph) if plan.recipe.hardware.device == "auto"]
    compared = [plan for plan in plans if plan.folder.name not in graph.tuning_ids]
    for (model, _), of_model in grouped(compared, lambda plan: (plan.recipe.name, plan.recipe.model.d_model)).items():
        runs = [Run(plan.folder) for plan in of_model]
        used = {run.info["hardware"]["device"] for run in runs if run.manifest}
        here = of_model[0].hardware.device
        if not used or here in used or all(run.manifest or run.diverged for run in runs):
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
    if n_pairs < ENOUGH_PAIRS:
        problem = f"that takes {ENOUGH_PAIRS} paired pre-training seeds, and the study has {n_pairs}"
        log.warning(f"too few seeds for any verdict: {problem} (list more under axes.seed)")


def _n_pairs(recipes: Sequence[Recipe]) -> int:
    """The most seeds that any two activations of a model have in common."""
    by_label = grouped(recipes, lambda recipe: activation_label(recipe.model))
    seeds = [{recipe.seed for recipe in of_label} for of_label in by_label.values()]
    return max((len(first & second) for first, second in combinations(seeds, 2)), default=0)


class Partners:
    """Gives each task a begun run of its kind, so that a study goes on in the precision that it began in."""

    def __init__(self, graph: Graph):
        self._by_kind: dict[tuple[str, FollowUp | None], Run] = {}
        for node in graph.nodes:
            if node.best is None:
                continue
            model = _deciding_precision(node)
            self._offer(node.run, (model, None))
            for follow_up in node.follow_ups if node.run.manifest else ():
                for run in graph.follow_up_runs(node, follow_up):
                    self._offer(run, (model, follow_up))

    def _offer(self, run: Run, kind: tuple[str, FollowUp | None]) -> None:
        """Takes the first run that is finished, or else the first that is begun."""
        earlier = self._by_kind.get(kind)
        if earlier is None or (run.manifest and not earlier.manifest):
            with suppress(BadInput):  # it is not begun
                if "hardware" in run.info:
                    self._by_kind[kind] = run

    def added_to(self, task: Task, node: Node) -> Task:
        """The node's task with its partner, if it has one."""
        partner = self._by_kind.get((_deciding_precision(node), task.follow_up))
        return replace(task, partner=partner.id) if partner else task


def _deciding_precision(node: Node) -> str:
    """The model's name, and the keys by which one machine would choose another precision for it."""
    recipe = node.plan.recipe
    return f"{recipe.name} {recipe.model.d_model} {recipe.budget} {recipe.hardware}"


def _plans(graph: Graph) -> list[Plan]:
    plans = [node.plan for node in graph.nodes]
    return [plan for plan in plans if isinstance(plan, Plan)]
