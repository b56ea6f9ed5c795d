"""Selects the subset of a study that `--only` names: some of its activations, models or tasks."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import replace

from actbench.config.placement import named_in, short_name
from actbench.errors import BadInput, Problem, nearest
from actbench.study.follow_ups import FinetuneFollowUp, FollowUp, ZeroShotFollowUp
from actbench.study.graph import Graph, Node


def select(graph: Graph, names: Collection[str]) -> Graph:
    """The runs of the named activations, models and tasks, with those they are compared with and their trials.

    If no activation is named, all are kept; likewise for models and tasks. Raises BadInput for a name that the study
    lacks, and for names that have no run in common.
    """
    if not names:
        return graph
    nodes = [node for node in graph.nodes if node.run.id not in graph.trials]
    known = (set(map(_activation, nodes)), set(map(_model, nodes)), set().union(*map(_tasks, nodes)))
    wanted, all_names = set(map(short_name, names)), set().union(*known)
    if unknown := sorted(wanted - all_names):
        message = "not the name of an activation, a recipe or a follow-up's task in this study"
        raise BadInput([Problem(message, f"--only {name}", hint=nearest(name, all_names)) for name in unknown])
    activations, models, tasks = (wanted & of_kind for of_kind in known)
    if models:
        nodes = [node for node in nodes if _model(node) in models]
    if tasks:
        nodes = [replace(node, follow_ups=tuple(_on_tasks(node, tasks))) for node in nodes if _tasks(node) & tasks]
    if activations:
        models = {_model(node) for node in nodes if _activation(node) in activations}
        partners = [pair.against for pair in graph.study.comparisons if _name_in(pair.activation) in activations]
        activations.update(map(_name_in, (graph.study.baseline, *partners)))
        nodes = [node for node in nodes if _model(node) in models and _activation(node) in activations]
    if not nodes:
        raise BadInput(Problem(f"no run has {' and '.join(names)} together", "--only"))
    folders = {folder for node in nodes for folder in node.trials}
    trials = [node for node in graph.nodes if node.plan.folder in folders]
    return Graph(graph.study.model_copy(update={"approximation": None}), (*trials, *nodes), graph.runs)


def _name_in(label: str) -> str:
    return short_name(named_in(label))


def _activation(node: Node) -> str:
    return short_name(node.plans[0].recipe.model.activation.name)


def _model(node: Node) -> str:
    return node.plans[0].recipe.name


def _tasks(node: Node) -> set[str]:
    return {task for follow_up in node.follow_ups for task in _task_names(follow_up)}


def _task_names(follow_up: FollowUp) -> list[str]:
    return follow_up.task_names if isinstance(follow_up, FinetuneFollowUp | ZeroShotFollowUp) else []


def _on_tasks(node: Node, tasks: set[str]) -> Iterator[FollowUp]:
    """The node's follow-ups that have any of the tasks, without their other tasks."""
    for follow_up in node.follow_ups:
        if kept := [task for task in _task_names(follow_up) if task in tasks]:
            yield follow_up if kept == _task_names(follow_up) else follow_up.model_copy(update={"tasks": tuple(kept)})
